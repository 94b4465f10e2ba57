"""What a quiet flow notices of a flood on another resource. Each is a process of `ringd-bench flow`.

Both use the same member, without TLS. The flood is an open loop at five times the server's own peak, which a closed
loop measures just before. A call that is due while all streams are in use counts as not sent. No call is repeated, and
errors are figures, not failed checks. Nothing is compacted, so rounds of a minute can reach the quota.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

from . import figures, grpc, objects
from .cluster import Cluster
from .figures import OURS, Figure, Json, Table
from .machine import Failure, memory_bytes
from .object_runs import Extent
from .runs import Comparison
from .server import NotAvailable, Server, settle

NAME = "neighbours"
TITLE = "Beside a flood"
PODS, WIDGETS = "/registry/pods/", "/registry/example.com/widgets/"
# The pods are created last, and push the widgets' events out of ringd's event window.
KEYS = {WIDGETS: 5_000, PODS: 10_000}
NAMESPACES, QUICK_KEYS = 10, 200
QUIET_RATE, FLOOD_FACTOR, FLOOD_CONNECTIONS = 200, 5, 100
DEADLINE_SECONDS, PEAK_SECONDS, WARM_UP_SECONDS = 5, 2.0, 2.0
# The deadline of the calls that measure the peak or create objects, which must not be given up.
PATIENT_SECONDS = 30
# How much longer than planned a generator may run.
OVERRUN_SECONDS_MAX = 2 * PATIENT_SECONDS
CREATE_SECONDS_MAX = 120
# Servers that together hold more of the machine's memory are killed.
MEMORY_SHARE_MAX, MEMORY_CHECK_SECONDS = 0.5, 0.2
RATE_MIN, RATE_MAX = 1, 1_000_000

UPDATE_P99 = Figure("quiet update p99", "p99_us", "ms")
QUIET_FIGURES = (
    Figure("quiet update p50", "p50_us", "ms"),
    UPDATE_P99,
    Figure("quiet get p99", "gets.p99_us", "ms"),
    Figure("quiet errors", "errors", ""),
)
FLOOD_FIGURES = (
    Figure("flood offered", "offered", "/s"),
    Figure("flood completed", "flood.rate", "/s"),
    Figure("flood refused", "flood.refused_share", "%"),
    Figure("flood timed out or failed", "flood.failed_share", "%"),
    Figure("flood not sent: no free stream", "flood.not_sent_share", "%"),
    Figure("peak resident memory", "peak_bytes", "MiB"),
)
DIED = Figure("members that died or were killed for their memory", "died", "")


@dataclass(frozen=True)
class Flood:
    """`calls` is the generator's name for it. The streams are per connection."""

    calls: str
    title: str
    peak_streams: int = 0
    streams: int = 0


NO_FLOOD = Flood("none", "no flood")
# Writes come last, because they leave a long history.
FLOODS = (
    NO_FLOOD,
    Flood("lists", "a flood of lists", 1, 4),
    Flood("watches", "a flood of watches from old revisions", 1, 4),
    Flood("writes", "a flood of writes", 2, 64),
)
TOPOLOGIES = {"one": "One member", "three": "Three members"}


@dataclass(frozen=True)
class Case:
    topology: str
    flood: Flood

    @property
    def name(self) -> str:
        return f"{NAME}-{self.topology}-{self.flood.calls}"

    @property
    def names(self) -> set[str]:
        """All that select it."""
        return {NAME, f"{NAME}-{self.topology}", self.name}


CASES = tuple(Case(topology, flood) for topology in TOPOLOGIES for flood in FLOODS)
NAMES = {name for case in CASES for name in case.names}


def selected(only: tuple[str, ...], form: str) -> list[Case]:
    return [case for case in CASES if case.names & set(only) or not only and form != "quick"]


class Store:
    """The running members, of which both flows use `entry`."""

    def __init__(self, members: list[Server], entry: Server, extent: Extent) -> None:
        self.members, self.entry, self.extent = members, entry, extent
        self.killed_at_bytes = 0

    def keys(self, prefix: str) -> int:
        wanted = min(KEYS[prefix], self.extent.keys_max or (QUICK_KEYS if self.extent.quick else KEYS[prefix]))
        return max(1, wanted // NAMESPACES) * NAMESPACES

    def died(self) -> int:
        return sum(member.has_ended() for member in self.members)

    def memory(self, figure: str) -> int:
        total = 0
        for member in self.members:
            # A member that has died has no memory.
            with contextlib.suppress(OSError, KeyError):
                total += member.memory()[figure]
        return total

    @contextlib.contextmanager
    def flow(self, prefix: str, calls: str, *flags: object) -> Iterator["subprocess.Popen[str]"]:
        """Starts a generator. One for the widgets runs only while no other process wants its core."""
        command = ["taskset", "-c", self.entry.load_core, *(("chrt", "--idle", "0") if prefix == WIDGETS else ())]
        command += [self.entry.loader, "flow", "--address", self.entry.address, "--prefix", prefix]
        command += ["--keys", self.keys(prefix), "--calls", calls, *flags]
        words = [str(word) for word in command]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def report(self, process: "subprocess.Popen[str]", seconds: float) -> Json:
        """Waits for a generator that should take `seconds`, and meanwhile protects the machine's memory."""
        deadline, bytes_max = time.monotonic() + seconds + OVERRUN_SECONDS_MAX, MEMORY_SHARE_MAX * memory_bytes()[0]
        while process.poll() is None:
            if time.monotonic() > deadline:
                raise Failure(f"the load generator has not ended {OVERRUN_SECONDS_MAX} s after its time")
            if self.memory("rss_anonymous_bytes") > bytes_max:
                self.killed_at_bytes = self.memory("peak_bytes")
                for member in self.members:
                    member.stop(signal.SIGKILL)
            time.sleep(MEMORY_CHECK_SECONDS)
        output, errors = process.communicate()
        if process.returncode != 0:
            raise (NotAvailable if process.returncode == 2 else Failure)(errors.partition("\n")[0])
        return dict(json.loads(output.splitlines()[-1]))

    def create(self) -> None:
        for prefix in KEYS:
            with self.flow(prefix, "create", "--connections", 3, "--deadline", PATIENT_SECONDS) as process:
                self.report(process, CREATE_SECONDS_MAX)
            if (found := grpc.count(self.entry.address, prefix.encode())["keys"]) != self.keys(prefix):
                raise Failure(f"{found} of {self.keys(prefix)} objects were created under {prefix}")

    def scaled(self, seconds: float) -> float:
        """Shorter for short rounds."""
        return max(0.1, seconds * min(1.0, self.extent.seconds / figures.SECONDS_MIN))

    def peak_rate(self, flood: Flood) -> float:
        """The flood's calls per second in a closed loop, alone."""
        seconds = self.scaled(PEAK_SECONDS)
        flags = ("--connections", FLOOD_CONNECTIONS, "--streams", flood.peak_streams, "--deadline", PATIENT_SECONDS)
        with self.flow(WIDGETS, flood.calls, *flags, "--seconds", seconds) as process:
            return float(self.report(process, seconds)["rate"])

    def measure(self, flood: Flood, settle_seconds: float) -> Json:
        """The quiet flow's report, with the flood's in `flood`."""
        found: Json = {}
        if flood is not NO_FLOOD:
            settle(self.members, settle_seconds)
            found["peak"] = self.peak_rate(flood)
            found["offered"] = min(max(FLOOD_FACTOR * found["peak"], RATE_MIN), RATE_MAX)
        if self.died():
            raise Failure(f"a member died before the flood began; the log ends with:\n{self.entry.log_end()}")
        settle(self.members, settle_seconds)
        for member in self.members:
            member.forget_peak()
        warm_up, seconds = self.scaled(WARM_UP_SECONDS), self.extent.seconds
        period = ("--warm-up", warm_up, "--seconds", seconds, "--deadline", DEADLINE_SECONDS)
        streams = 2 * QUIET_RATE * DEADLINE_SECONDS
        with self.flow(PODS, "quiet", "--rate", 2 * QUIET_RATE, "--streams", streams, *period) as quiet:
            # It has read its pods' revisions when it prints its first line.
            if quiet.stdout and quiet.stdout.readline() and flood is not NO_FLOOD:
                flags = ("--connections", FLOOD_CONNECTIONS, "--streams", flood.streams, "--rate", found["offered"])
                with self.flow(WIDGETS, flood.calls, *flags, *period) as process:
                    found["flood"] = self.report(process, warm_up + seconds)
            found |= self.report(quiet, warm_up + seconds)
        return found | {"peak_bytes": self.killed_at_bytes or self.memory("peak_bytes"), "died": self.died()}

    def is_healthy(self) -> bool:
        """Whether another case can run: all members answer, and the entry of three is still a follower."""
        try:
            leaders = [member for member in self.members if grpc.leads(member.address)]
        except grpc.CallFailed:
            return False
        return len(leaders) == 1 and (len(self.members) == 1 or leaders[0] is not self.entry)


@contextlib.contextmanager
def loaded_store(comparison: Comparison, name: str, topology: str, extent: Extent) -> Iterator[Store]:
    # Otherwise the file system would discard the last round's files during this one.
    os.sync()
    with comparison.directory() as directory:
        server = (Server if topology == "one" else Cluster)(
            name, comparison.programs[name], directory, comparison.loader
        )
        try:
            server.await_ready()
            if isinstance(server, Cluster):
                store = Store(server.members, server.follower, extent)
            else:
                store = Store([server], server, extent)
            store.create()
            yield store
        finally:
            server.stop(signal.SIGKILL)


def run_round(comparison: Comparison, name: str, cases: list[Case], extent: Extent) -> None:
    """The cases of one topology share their members, unless a flood leaves those unhealthy."""
    with contextlib.ExitStack() as stack:
        store = None
        for case in cases:
            about = comparison.results[NAME]["workloads"][case.name]
            try:
                if store is None or not store.is_healthy():
                    stack.close()
                    store = stack.enter_context(loaded_store(comparison, name, case.topology, extent))
                found = store.measure(case.flood, comparison.settings.settle_seconds)
            except (Failure, NotAvailable, grpc.CallFailed) as failure:
                about["problems"].append(f"not measured on {name}: {failure}")
                comparison.check(f"{case.name} on {name}: {failure}", isinstance(failure, NotAvailable))
                store = None
            else:
                about["runs"][name].append(found)
                said = f"update p99 {figures.cell([found], UPDATE_P99)}, {found['errors']} errors"
                print(f"{case.name}: {name}: {said}", file=sys.stderr, flush=True)
            comparison.save()


def run(comparison: Comparison, cases: list[Case], extent: Extent) -> None:
    """Measures into `comparison.results["neighbours"]`."""
    servers = [OURS, *comparison.results["references"][-1:]]
    workloads = {
        case.name: {"seconds": extent.seconds, "runs": {name: [] for name in servers}, "problems": []} for case in cases
    }
    comparison.results[NAME] = {"servers": servers, "workloads": workloads}
    for topology in TOPOLOGIES:
        for name in servers * extent.rounds:
            run_round(comparison, name, [case for case in cases if case.topology == topology], extent)


def tables(group: Json) -> list[Table]:
    servers, rows = objects.without_epoll(group["servers"]), []
    for case in CASES:
        if about := group["workloads"].get(case.name):
            title = f"{TOPOLOGIES[case.topology]}, {case.flood.title}"
            runs = [run for each in about["runs"].values() for run in each]
            shown = [*QUIET_FIGURES, *(() if case.flood is NO_FLOOD else FLOOD_FIGURES)]
            shown += [DIED] if any(run["died"] for run in runs) else []
            rows += figures.rows(title, shown, about["runs"], servers) if runs else []
            rows += figures.problem_rows(title, about["problems"], servers)
    method = (
        f"{figures.extent(list(group['workloads'].values()))}. The quiet flow makes {QUIET_RATE} updates of 10 KB and "
        f"{QUIET_RATE} linearizable gets a second. The flood, on another resource and {FLOOD_CONNECTIONS} connections, "
        f"is offered at {FLOOD_FACTOR} times the rate that the same server has just reached with those calls. A call "
        f"that fails, or is cancelled after {DEADLINE_SECONDS} s, is an error and counts as {DEADLINE_SECONDS} s."
    )
    return [Table(TITLE, method, figures.headings(servers), rows)] if rows else []
