"""The workloads of `scripts/bench builds`. All members share one core, and each round has fresh ones."""

import contextlib
import statistics
from collections.abc import Iterator
from concurrent.futures import wait
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from .. import gateway, neighbours, objects
from ..cluster import Cluster, endpoints
from ..figures import Figure, Json
from ..machine import Failure
from ..object_runs import Updates
from ..process import metrics
from ..release.plan import EVERYDAY_PODS, NO_HEARTBEATS, PODS, STORED_PODS
from ..repeatable import STREAMS
from ..runner import Runner
from ..server import settle
from ..workloads import DEEP, SHALLOW, VALUE_BYTES, Workload
from .report import Judged

SYNCS = "etcd_disk_wal_fsync_duration_seconds_count"
SMALL_KEYS = 200_000


def log_core_seconds(task: Path) -> float:
    """Zero for any other thread, including one that has just exited."""
    with contextlib.suppress(OSError):
        if (task / "comm").read_text().strip() == "log":
            return int((task / "schedstat").read_text().split()[0]) / 1e9
    return 0


@dataclass(frozen=True, kw_only=True)
class FullLoad(Updates):
    """Guarded updates: at a follower, or with TLS at every member, after the pods' creation was timed."""

    members: int = 3
    streams: int = STREAMS
    member_flags: tuple[str, ...] = ()
    # The row that this one varies. It has that row's concurrency, and etcd does not run.
    varies: str = ""

    def setup(self, runner: Runner, name: str) -> contextlib.AbstractContextManager[Cluster]:
        return runner.cluster(name, *self.member_flags, tls=self.tls)

    def counters(self, cluster: Cluster) -> tuple[float, float, float]:
        """The revision, a member's mean number of syncs, and the CPU time of the leader's log core."""
        syncs = 0 if self.tls else statistics.fmean(metrics(each.address)[SYNCS] for each in cluster.members)
        tasks = Path(f"/proc/{cluster.leader.process.pid}/task").iterdir()
        return gateway.revision(cluster.address), syncs, sum(map(log_core_seconds, tasks))

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        flags = ("--endpoints", endpoints(cluster.members)) if self.tls else ()
        creates = self.load(runner, cluster, "objects-load", *flags) if self.tls else None
        settle(cluster.members, runner.settings.settle_seconds)
        # The load adopts existing pods by creations that fail, which add no revision.
        created = 0 if creates else runner.settings.pods(self.keys)
        with cluster.leader.writing(lambda: self.update(runner, cluster, *flags, follower=True), created) as load:
            wait([load], runner.settings.warm_up)
            before = self.counters(cluster)
            run = load.result()
        writes, syncs, seconds = (after - first for first, after in zip(before, self.counters(cluster), strict=True))
        costs = {
            "sync_entries": writes / syncs if syncs else None,
            "log_core_us": 1e6 * seconds / max(1, writes) or None,
        }
        return run | costs | {"creates": creates}


class AtFollower(Updates):
    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        return self.update(runner, cluster, follower=True)


class Puts(Updates):
    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        flags = ("--value-bytes", VALUE_BYTES, "--seconds", runner.settings.seconds)
        return cluster.load("put", *self.flags, *flags, follower=True)


@dataclass(frozen=True)
class Small(Updates):
    """`flags` begins with the scenario of ringd-bench. The rows of a round share one filled member."""

    repeats: int = 1

    @contextlib.contextmanager
    def setup(self, runner: Runner, name: str) -> Iterator[Cluster]:
        with runner.cluster(name, size=1) as cluster:
            cluster.load("fill", "--keys", runner.settings.keys or SMALL_KEYS, *DEEP)
            yield cluster

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        flags = ("--keys", runner.settings.keys or SMALL_KEYS, "--seconds", runner.settings.seconds)
        runs = []
        for _ in range(self.repeats):
            settle(cluster.members, runner.settings.settle_seconds)
            runs.append(cluster.load(*self.flags, *flags))
        if not all(run[each.path] for run in runs for each in self.shown):
            raise Failure("a run was too short for the kernel to count its CPU time; raise --seconds")
        return {each.path: statistics.geometric_mean(run[each.path] for run in runs) for each in self.shown}


RATE = Judged("updates", "rate", "/s", is_higher_better=True)
P50, CPU = Judged("p50", "p50_us", "ms"), Judged("CPU per write", "server_cpu_us", "µs")
P99 = Judged("p99", "p99_us", "ms", noise_factor=3)
LOG_CORE = Figure("the leader's log core per write", "log_core_us", "µs")
IN_FLIGHT = Figure("in flight", "in_flight", "")
COSTS = (objects.CPU, LOG_CORE, Figure("entries per sync", "sync_entries", ""))
# The heartbeats' latency is not judged, because a cluster may trade it for throughput.
FULL = (RATE, IN_FLIGHT, objects.HEARTBEAT_P99, *COSTS, objects.CANCELLED)
WITH_TLS = (RATE, Figure("creates", "creates.rate", "/s"), LOG_CORE)
PACED = AtFollower("paced", "200 pod updates/s at a follower", (CPU, P50, P99), ("--rate", 200, *NO_HEARTBEATS))
PACED = replace(PACED, keys=EVERYDAY_PODS, members=3)
PODS_ROW = FullLoad("pods", "10 KB pods", FULL, keys=PODS)
LONE = (
    Puts("lone", "One put at a time at a follower", (P50,), SHALLOW, members=3),
    Puts("lone-single", "One member: one put at a time", (P50,), SHALLOW),
)
FLOOD = neighbours.Case("flood", "", (P99, Figure("the flood's writes", "flood.rate", "/s")), neighbours.WRITES)
RANDOM_FLOOD = replace(FLOOD, flood=replace(FLOOD.flood, flags=("--incompressible",)))
IMPORT = replace(objects.IMPORT, name="import", keys=STORED_PODS)
# Reads come first, while the stores have the same contents.
SMALL: dict[str, tuple[object, ...]] = {
    "gets, 512 in flight": ("get", *DEEP),
    "gets, 1 in flight": ("get", *SHALLOW),
    "lists of 500 keys": ("range", "--limit", 500, "--connections", 4, "--streams", 1),
    "puts, 1 in flight": ("put", *SHALLOW),
    "puts, 512 in flight": ("put", *DEEP),
    "half puts, half gets": ("mixed", *DEEP),
    "heartbeats": ("heartbeats", *DEEP, "--keys", 10_000),
    "churn with ten watches": ("churn", *DEEP),
}
PER_CALL = (replace(RATE, title="calls"), Figure("CPU per call", "server_cpu_us", "µs"))
SETS: dict[str, tuple[Workload[Any], ...]] = {
    "headlines": (
        PODS_ROW,
        replace(PODS_ROW, name="pods-alone", title="Pods without heartbeats", flags=NO_HEARTBEATS, varies="pods"),
        replace(PODS_ROW, name="pods-epoll", title="Pods on epoll", member_flags=("--io-driver=epoll",), varies="pods"),
        replace(PODS_ROW, name="pods-random", title="Incompressible pods", flags=objects.INCOMPRESSIBLE),
        replace(PODS_ROW, name="writers", title="Writers of 512 bytes", value_bytes=512, streams=100),
        PACED,
        *LONE,
        replace(IMPORT, shown=(Judged("to the first read", "start_seconds", "s"),)),
    ),
    "writes": (
        PACED,
        replace(PACED, name="paced-tls", title="200 pod updates/s with mutual TLS", tls=True),
        FullLoad("full", "Pods at full load, mutual TLS", WITH_TLS, keys=PODS, tls=True),
        FullLoad("incompressible", "Incompressible pods, mutual TLS", WITH_TLS, objects.INCOMPRESSIBLE, PODS, tls=True),
        *LONE,
        Puts("puts", "One member: 512 small puts in flight", (CPU,), (*DEEP, "--keys", 100_000)),
        replace(FLOOD, name="flood", title="One member: quiet client beside a flood"),
        replace(RANDOM_FLOOD, name="flood-random", title="Beside an incompressible flood"),
        replace(RANDOM_FLOOD, name="flood-three", title="Beside an incompressible flood at a follower", members=3),
    ),
    "small": tuple(Small(title, title, PER_CALL, flags, family="small") for title, flags in SMALL.items()),
}
ROWS = {row.name: row for rows in SETS.values() for row in rows}
