"""`scripts/compare.sh --only zones`: three members as they run in three zones, with the clients at a follower.

The members share one core and have no TLS. Only the rows that name a distance have a proxy, which adds that round trip
between members. Wakeups are the voluntary context switches of all threads of all members.
"""

import contextlib
import os
import pathlib
import re
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from . import cloud, figures, grpc, leader_faults, neighbours, object_runs, objects, tables
from .cluster import NAMES, Cluster
from .figures import OURS, Figure, Json, Runs
from .runs import Settings, TemporaryDirectory
from .server import Place, Server, free_ports, settle

NAME = "zones"
NEAR_US, FAR_US = 1_000, 40_000
PODS, SMALL_KEYS, LOAD_SECONDS_MAX = 10_000, 100_000, 900
RATES = (20, 200)
# The 64 readers are spread over serve cores, each of which has read rounds of its own.
SEVERAL_CORES = ("--cores=4", "--connection-placement=spread")
# A median that the network decides needs only this part of a round.
DISTANT_PART = 0.2
ONE = ("--connections", 1, "--streams", 1)
# The title, whether the call goes to a follower, and the load.
CALLS = (
    ("get at a follower", True, ("get", *ONE)),
    ("get at a follower, 64 readers", True, ("get", "--connections", 64, "--streams", 1)),
    ("lease grant at the leader", False, ("lease-grant", *ONE)),
    ("lease grant at a follower", True, ("lease-grant", *ONE)),
    ("put at a follower", True, ("put", *ONE)),
)
LATENCIES = (objects.UPDATE_P50, Figure("update p90", "p90_us", "ms"), objects.UPDATE_P99)
COSTS = (Figure("CPU per update", "cpu_us", "µs"), Figure("wakeups per update", "wakeups", ""))
LOG_CORE = Figure("the leader's log core per update", "log_core_us", "µs")
NEAR, FAR, IDLE = "1 ms apart, median", "40 ms apart, median in round trips", "Idle"
FULL, MIXED = "Pods at full load", "Half gets, half puts of 256 bytes, full load"
FLOOD, SIGTERM = "One member, 200 pods/s beside a flood of writes", "The leader gets SIGTERM"
PACED = {rate: f"Pods, {rate} updates/s offered" for rate in RATES}
ROWS: dict[str, tuple[Figure, ...]] = {
    FAR: tuple(Figure(title, f"{title}.round_trips", "") for title, _, _ in CALLS),
    NEAR: tuple(Figure(title, f"{title}.p50_us", "ms") for title, _, _ in CALLS),
    IDLE: (Figure("CPU per second", "cpu_us", "ms"), Figure("wakeups", "wakeups", "/s")),
    **dict.fromkeys(PACED.values(), (*COSTS, *LATENCIES)),
    FULL: (objects.UPDATES, *COSTS, LOG_CORE),
    MIXED: (Figure("calls", "rate", "/s"), Figure("p99", "p99_us", "ms")),
    FLOOD: (*neighbours.QUIET_FIGURES[:2], neighbours.FLOOD_FIGURES[1]),
    SIGTERM: (leader_faults.FAILED, leader_faults.SLOWEST),
}

Rows = Iterator[tuple[str, Json]]


def thread_totals(cluster: Cluster) -> dict[tuple[str, str], float]:
    """By figure and thread. The scheduler's clock is used because ticks are too coarse for an idle member."""
    totals: dict[tuple[str, str], float] = {}
    for member in cluster.members:
        for thread in pathlib.Path(f"/proc/{member.process.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                status, cpu_us = (
                    (thread / "status").read_text(),
                    int((thread / "schedstat").read_text().split()[0]) / 1e3,
                )
                totals["cpu_us", thread.name] = cpu_us
                totals["wakeups", thread.name] = int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)[0])
                if member is cluster.leader and status.startswith("Name:\tlog\n"):
                    totals["log_core_us", thread.name] = cpu_us
    return totals


def costs(cluster: Cluster, seconds: float) -> Json:
    """What all members use for each of the next revisions, or for each second if there are none."""
    revision, before = grpc.revision(cluster.address), thread_totals(cluster)
    time.sleep(seconds)
    after, units = thread_totals(cluster), grpc.revision(cluster.address) - revision or seconds
    found: Json = {}
    for (figure, thread), total in after.items():
        found[figure] = found.get(figure, 0) + (total - before.get((figure, thread), 0)) / units
    return found


@dataclass(frozen=True)
class Zones:
    settings: Settings
    programs: dict[str, pathlib.Path]
    loader: pathlib.Path
    work: pathlib.Path
    steady_client: pathlib.Path

    @property
    def extent(self) -> object_runs.Extent:
        settings = self.settings
        return object_runs.Extent(settings.seconds, settings.rounds, settings.keys, settings.form == "quick")

    @property
    def pod_count(self) -> int:
        return min(PODS, self.extent.keys(objects.FOLLOWER))

    def run(self) -> Json:
        """The runs by workload and server. Only one cluster runs at a time."""
        rows: dict[str, Runs] = {}
        for _ in range(self.settings.rounds):
            for measure in (self.distant, self.pods, self.small, self.flood):
                for name in self.programs:
                    for title, run in measure(name):
                        rows.setdefault(title, {}).setdefault(name, []).append(run)
                        cells = ", ".join(figures.cell([run], figure) for figure in ROWS[title])
                        print(f"{title}: {name}: {cells}", file=sys.stderr, flush=True)
        return {"servers": list(self.programs), "scale": self.pod_count / PODS, "rows": rows}

    @contextlib.contextmanager
    def cluster(self, name: str, round_trip_us: int = 0, size: int = len(NAMES)) -> Iterator[Cluster]:
        ports = iter(free_ports(3 * size))
        peers = {member: next(ports) for member in NAMES[:size]}
        flags = SEVERAL_CORES if round_trip_us == FAR_US and name == OURS else ()
        program, proxy, members = self.programs[name], self.loader.with_name("delay_proxy"), []
        # A WAL write would wait for the writeback of other files.
        os.sync()
        with TemporaryDirectory(self.work) as directory, contextlib.ExitStack() as stack:
            for member, peer in peers.items():
                place = Place(member, next(ports), peers, next(ports) if round_trip_us else None)
                if round_trip_us:
                    stack.enter_context(cloud.delayed(proxy, peer, place.listen, round_trip_us))
                members.append(Server(f"{name} {member}", program, directory, self.loader, place=place, flags=flags))
                stack.callback(members[-1].stop, signal.SIGKILL)
            cluster = Cluster(name, program, directory, self.loader, members=members)
            cluster.await_ready()
            yield cluster

    def distant(self, name: str) -> Rows:
        flags = ("--keys", 64, "--seconds", max(DISTANT_PART * self.settings.seconds, 1))
        for row, round_trip_us in ((FAR, FAR_US), (NEAR, NEAR_US)):
            with self.cluster(name, round_trip_us) as cluster:
                cluster.load("fill", *flags[:2], seconds_max=LOAD_SECONDS_MAX)
                found = {}
                for title, follower, load in CALLS:
                    median = cluster.load(*load, *flags, seconds_max=LOAD_SECONDS_MAX, follower=follower)["p50_us"]
                    found[title] = {"p50_us": median, "round_trips": median / round_trip_us}
                yield row, found

    def pods(self, name: str) -> Rows:
        extent = self.extent
        with self.cluster(name) as cluster:
            settle(cluster.members, self.settings.settle_seconds)
            time.sleep(extent.seconds / 5)
            yield IDLE, costs(cluster, extent.seconds / 2)
            # Few pods, so that the work after their creation is soon done.
            few = min(self.pod_count, PODS // 10)
            for rate, title in PACED.items():
                yield title, self.updates(cluster, few, extent.warm_up / 2, 0, "--rate", rate)
            yield FULL, self.updates(cluster, self.pod_count, extent.warm_up, extent.compact_interval)

    def updates(self, cluster: Cluster, pods: int, warm_up: float, compact_interval: float, *more: object) -> Json:
        flags = ["--keys", pods, "--streams", min(64, pods // 5), "--heartbeat-rate", 0, *more]
        flags += ["--warm-up", warm_up, "--seconds", self.settings.seconds, "--compact-interval", compact_interval]
        loaded = grpc.revision(cluster.address) + pods - grpc.count(cluster.address, object_runs.PODS)["keys"]
        with ThreadPoolExecutor(1) as pool:
            load = pool.submit(cluster.load, "objects", *flags, seconds_max=LOAD_SECONDS_MAX, follower=True)
            while grpc.revision(cluster.address) <= loaded and not load.done():
                time.sleep(0.1)
            time.sleep(warm_up)
            # It ends before the load does.
            found = costs(cluster, 0.9 * self.settings.seconds)
            return dict(load.result()) | found

    def small(self, name: str) -> Rows:
        keys = ("--keys", SMALL_KEYS * self.pod_count // PODS)
        with self.cluster(name) as cluster:
            cluster.load("fill", *keys, seconds_max=LOAD_SECONDS_MAX)
            flags = (*keys, "--seconds", self.settings.seconds)
            yield MIXED, cluster.load("mixed", *flags, seconds_max=LOAD_SECONDS_MAX, follower=True)
        with self.cluster(name) as cluster:
            fault = next(each for each in leader_faults.FAULTS if each.inject is leader_faults.terminate)
            yield SIGTERM, leader_faults.measure(self.steady_client, cluster, fault, 3 * leader_faults.LEAD_SECONDS)[0]

    def flood(self, name: str) -> Rows:
        with self.cluster(name, size=1) as cluster:
            store = neighbours.Store(cluster.members, cluster.leader, self.extent)
            store.create()
            flood = next(each for each in neighbours.FLOODS if each.calls == "writes")
            yield FLOOD, store.measure(flood, self.settings.settle_seconds)


def markdown(found: Json) -> str:
    """The table of what `Zones.run` has returned."""
    servers = found["servers"]
    rows = [row for title, runs in found["rows"].items() for row in figures.rows(title, ROWS[title], runs, servers)]
    return str(tables.markdown_table(figures.headings(servers), rows))
