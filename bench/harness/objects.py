"""The tables of Kubernetes-sized objects: their workloads and their rows as text. Pure functions."""

import dataclasses
from dataclasses import dataclass

from . import figures
from .figures import OURS_ON_EPOLL, SCALES, Figure, Table
from .figures import Json as Json

NAME = "objects"
TITLE = "Kubernetes-sized objects"
CLOUD_TITLE = "As in a cloud"


@dataclass(frozen=True)
class Workload:
    name: str
    title: str
    figures: tuple[Figure, ...]
    keys: int = 30_000
    value_bytes: int = 10_000
    flags: tuple[str, ...] = ()
    # Whether it runs without `--full` or its name.
    is_default: bool = True


UPDATES = Figure("updates", "rate", "/s")
UPDATE_P50, UPDATE_P99 = Figure("update p50", "p50_us", "ms"), Figure("update p99", "p99_us", "ms")
HEARTBEAT_P99 = Figure("heartbeat p99", "heartbeats.p99_us", "ms")
CPU = Figure("CPU per update", "server_cpu_us", "µs")
LOAD_BUSY = Figure("load generator's CPU, of one core", "client_busy", "%")
FULL_LOAD = (
    UPDATES,
    UPDATE_P99,
    Figure("event delay p99", "event_delay.p99_us", "ms"),
    HEARTBEAT_P99,
    Figure("watches cancelled", "watches_cancelled", ""),
)
STORE_BYTES = Figure("on disk, without the WAL", "store_bytes", "MiB")
RESIDENT = Figure("resident memory after reads", "rss_bytes", "MiB")
FIRST_READ = Figure("startup to first read: ringd imports, etcd restarts", "start_seconds", "s")
# Of the apiserver benchmark's case `get`, which runs on the members in the cloud before the pods are loaded.
CLOUD_READS = (
    Figure("read p50", "apiserver.read_p50_us", "ms"),
    Figure("read p90", "apiserver.read_p90_us", "ms"),
    Figure("update p50", "apiserver.update_p50_us", "ms"),
    Figure("update p90", "apiserver.update_p90_us", "ms"),
)

ONE_MEMBER = "One member, {keys} pods of {size}"
CLUSTER = Workload(
    "objects-cluster",
    "Three members, mutual TLS, {keys} pods of {size}, full load",
    (*FULL_LOAD, CPU, LOAD_BUSY),
    keys=10_000,
)
CLUSTER_INCOMPRESSIBLE = dataclasses.replace(
    CLUSTER, name="objects-cluster-incompressible", flags=("--incompressible", "1")
)
CLOUD = Workload(
    "objects-cloud", "{keys} pods of {size}, full load", (UPDATES, UPDATE_P99, HEARTBEAT_P99), keys=CLUSTER.keys
)
REPLICATED_BYTES = (
    Figure("sent between members per update", "peer_bytes_per_call", "B"),
    Figure("written to the three disks per update", "disk_written_bytes_per_call", "B"),
    Figure("the same, counted at the device", "device_written_bytes_per_call", "B"),
)
FOLLOWER = Workload(
    "objects-follower",
    "Three members, {keys} pods of {size} through a follower, full load",
    (UPDATES, CPU, *REPLICATED_BYTES),
    keys=CLUSTER.keys,
    flags=("--heartbeat-rate", "0"),
)
# They have no heartbeats, so that every byte is due to a pod.
THROUGH_A_FOLLOWER = (
    FOLLOWER,
    dataclasses.replace(
        FOLLOWER,
        name="objects-follower-paced",
        title="Three members, {keys} pods of {size} through a follower, 200 updates/s offered",
        flags=(*FOLLOWER.flags, "--rate", "200"),
    ),
    dataclasses.replace(
        FOLLOWER,
        name="objects-follower-incompressible",
        title="Three members, {keys} incompressible pods of {size} through a follower, full load",
        flags=(*FOLLOWER.flags, "--incompressible", "1"),
        is_default=False,
    ),
)
FULL = Workload("objects-full", f"{ONE_MEMBER}, full load", (*FULL_LOAD, CPU, LOAD_BUSY))
PACED = Workload(
    "objects-paced",
    f"{ONE_MEMBER}, 1 000 updates/s offered",
    (
        UPDATES,
        UPDATE_P50,
        UPDATE_P99,
        CPU,
        Figure("written to disk per update", "disk_written_bytes_per_call", "B"),
        Figure("the same, counted at the device", "device_written_bytes_per_call", "B"),
        Figure("read from disk per update", "disk_read_bytes_per_call", "B"),
    ),
    flags=("--rate", "1000"),
)
FLOOR = Workload(
    "objects-floor", "The floor: the same bytes only received, written and sent", (UPDATES, CPU), is_default=False
)
PACED_FLOOR = Workload(
    "objects-paced-floor", "The floor at 1 000 updates/s", (CPU,), flags=PACED.flags, is_default=False
)
# Each floor, by name, with the workload that is compared with it.
FLOORS = {FLOOR.name: FULL.name, PACED_FLOOR.name: PACED.name}
STORE = Workload(
    "objects-store",
    ONE_MEMBER,
    (
        STORE_BYTES,
        RESIDENT,
        Figure("restart to first read", "start_seconds", "s"),
        Figure("first list after a restart, in pages of 500", "list.seconds", "s"),
        Figure("random gets of a quarter as many pods after a restart", "get.seconds", "s"),
    ),
    keys=100_000,
)
IMPORT = Workload("objects-import", "etcd's data directory with {keys} pods of {size}", (FIRST_READ,), keys=STORE.keys)
WORKLOADS = (
    CLUSTER,
    CLOUD,
    *THROUGH_A_FOLLOWER,
    FULL,
    FLOOR,
    Workload(
        "objects-1.37",
        f"{ONE_MEMBER}, full load in the shape of Kubernetes 1.37",
        (*FULL_LOAD, CPU),
        flags=("--kubernetes", "1.37"),
    ),
    Workload(
        "objects-incompressible",
        "One member, {keys} incompressible pods of {size}, full load",
        FULL_LOAD,
        flags=("--incompressible", "1"),
    ),
    Workload("objects-20k", FULL.title, FULL_LOAD, keys=20_000, value_bytes=20_000, is_default=False),
    Workload("objects-6k", FULL.title, FULL_LOAD, value_bytes=6_000, is_default=False),
    PACED,
    PACED_FLOOR,
    STORE,
    IMPORT,
)
NAMES = {NAME, *(workload.name for workload in WORKLOADS)}


def selected(only: tuple[str, ...], form: str) -> list[Workload]:
    has_group = not only or NAME in only
    return [each for each in WORKLOADS if each.name in only or has_group and (each.is_default or form != "default")]


def without_epoll(servers: list[str]) -> list[str]:
    return [name for name in servers if name != OURS_ON_EPOLL]


def shown(value: float | None, unit: str) -> str:
    return figures.median_and_range([] if value is None else [value * SCALES.get(unit, 1)], unit)


def title_of(workload: Workload, about: Json) -> str:
    return workload.title.format(keys=shown(about["keys"], ""), size=f"{workload.value_bytes // 1000} KB")


def rows(group: Json, workload: Workload) -> list[list[str]]:
    about, servers = group["workloads"][workload.name], group["servers"]
    title, found = title_of(workload, about), []
    if any(about["runs"].values()):
        is_floor = workload.name in FLOORS
        found = (
            floor_rows(group, workload) if is_floor else figures.rows(title, workload.figures, about["runs"], servers)
        )
    if any("apiserver" in run for runs in about["runs"].values() for run in runs):
        found += figures.rows("Consistent GET through the watch cache", CLOUD_READS, about["runs"], servers)
    return found + figures.problem_rows(title, about["problems"], servers)


def floor_rows(group: Json, workload: Workload) -> list[list[str]]:
    """The floor's figures, and each server's on the same load as a multiple of them."""
    floor = group["workloads"][workload.name]["runs"]["floor"]
    measured = group["workloads"].get(FLOORS[workload.name], {}).get("runs", {})
    found = []
    for figure in workload.figures:
        multiples = [figures.ratio(measured.get(server, []), floor, figure.path) for server in group["servers"]]
        cells = [times if times == "–" else f"{times} the floor" for times in multiples]
        found.append([workload.title, f"{figure.title}: {figures.cell(floor, figure)}", *cells, "–"])
    return found


def table(group: Json, title: str, workloads: list[Workload]) -> Table:
    measured = [group["workloads"][workload.name] for workload in workloads]
    method = f"{figures.extent(measured)}."
    for warm_up, interval in sorted({(each["warm_up"], each["interval"]) for each in measured if "warm_up" in each}):
        method += f" Loads run on fresh servers after {warm_up:.3g} s of warm-up, and compact every {interval:.3g} s."
    if STORE in workloads or IMPORT in workloads:
        method += " For sizes and startup times, each server is loaded once and restarted in every round."
    found = [row for workload in workloads for row in rows(group, workload)]
    return Table(title, method, figures.headings(group["servers"]), found)


def tables(group: Json) -> list[Table]:
    """Of `results["objects"]`, with the rows in the order of `WORKLOADS`."""
    local = [each for each in WORKLOADS if each.name in group["workloads"] and each is not CLOUD]
    found = [table(group, TITLE, local)] if local else []
    if about := group["workloads"].get(CLOUD.name):
        cloud = table(group, CLOUD_TITLE, [CLOUD])
        found.append(dataclasses.replace(cloud, method=f"{about.get('conditions', '')} {cloud.method}".strip()))
    return found
