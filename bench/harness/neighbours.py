"""What a quiet flow notices of a flood on another resource. Each is a process of `ringd-bench flow`.

Both use the same member, without TLS. The flood is an open loop at five times the server's own peak, which a closed
loop measures just before. A call that is due while all streams are in use counts as not sent. No call is repeated, and
errors are figures, not failed checks. Nothing is compacted, so rounds of a minute can reach the quota.
"""

import contextlib
import json
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass

from . import figures, gateway
from .cluster import Cluster
from .figures import Json
from .machine import Failure, memory_bytes
from .process import running
from .runner import Runner, Settings
from .server import settle
from .workloads import Workload

PODS, WIDGETS = "/registry/pods/", "/registry/example.com/widgets/"
KEYS = {WIDGETS: 5_000, PODS: 10_000}
NAMESPACES = 10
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


@dataclass(frozen=True)
class Flood:
    """`calls` is the generator's name for it. The streams are per connection."""

    calls: str
    peak_streams: int = 0
    streams: int = 0
    flags: tuple[str, ...] = ()


NO_FLOOD = Flood("none")
WRITES = Flood("writes", peak_streams=2, streams=64)


class Store:
    """The running members, of which both flows use `entry`."""

    def __init__(self, cluster: Cluster, settings: Settings) -> None:
        self.members, self.entry, self.settings = cluster.members, cluster.follower, settings
        self.killed_at_bytes = 0

    def keys(self, prefix: str) -> int:
        return max(1, self.settings.pods(KEYS[prefix]) // NAMESPACES) * NAMESPACES

    def died(self) -> int:
        return sum(member.has_ended() for member in self.members)

    def memory(self, figure: str) -> int:
        total = 0
        for member in self.members:
            # A member that has died has no memory.
            with contextlib.suppress(OSError, KeyError):
                total += member.memory()[figure]
        return total

    def flow(self, prefix: str, calls: str, *flags: object) -> AbstractContextManager[subprocess.Popen[str]]:
        """Starts a generator. One for the widgets runs only while no other process wants its core."""
        command: list[object] = ["chrt", "--idle", "0"] if prefix == WIDGETS else []
        command += [self.entry.loader, "flow", "--address", self.entry.address, "--prefix", prefix]
        command += ["--keys", self.keys(prefix), "--calls", calls, *flags]
        return running(*command, cores=self.entry.load_core, stderr=subprocess.PIPE)

    def report(self, process: subprocess.Popen[str], seconds: float) -> Json:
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
            raise Failure(errors.partition("\n")[0])
        return dict(json.loads(output.splitlines()[-1]))

    def create(self) -> None:
        for prefix in KEYS:
            with self.flow(prefix, "create", "--connections", 3, "--deadline", PATIENT_SECONDS) as process:
                self.report(process, CREATE_SECONDS_MAX)
            if (found := gateway.count(self.entry.address, prefix.encode())["keys"]) != self.keys(prefix):
                raise Failure(f"{found} of {self.keys(prefix)} objects were created under {prefix}")

    def scaled(self, seconds: float) -> float:
        """Shorter for short rounds."""
        return max(0.1, seconds * min(1.0, self.settings.seconds / figures.SECONDS_MIN))

    def peak_rate(self, flood: Flood) -> float:
        """The flood's calls per second in a closed loop, alone."""
        seconds = self.scaled(PEAK_SECONDS)
        flags = ("--connections", FLOOD_CONNECTIONS, "--streams", flood.peak_streams, "--deadline", PATIENT_SECONDS)
        with self.flow(WIDGETS, flood.calls, *flood.flags, *flags, "--seconds", seconds) as process:
            return float(self.report(process, seconds)["rate"])

    def measure(self, flood: Flood, settle_seconds: float) -> Json:
        """The quiet flow's report, with the flood's in `flood`."""
        found: Json = {}
        if flood is not NO_FLOOD:
            settle(self.members, settle_seconds)
            found["peak"] = self.peak_rate(flood)
            found["offered"] = min(max(FLOOD_FACTOR * found["peak"], RATE_MIN), RATE_MAX)
        if self.died():
            raise Failure(f"a member died before the flood began; {self.entry.log_end()}")
        settle(self.members, settle_seconds)
        for member in self.members:
            member.forget_peak()
        warm_up, seconds = self.scaled(WARM_UP_SECONDS), self.settings.seconds
        period = ("--warm-up", warm_up, "--seconds", seconds, "--deadline", DEADLINE_SECONDS)
        streams = 2 * QUIET_RATE * DEADLINE_SECONDS
        with self.flow(PODS, "quiet", "--rate", 2 * QUIET_RATE, "--streams", streams, *period) as quiet:
            # It has read its pods' revisions when it prints its first line.
            if quiet.stdout and quiet.stdout.readline() and flood is not NO_FLOOD:
                flags = ("--connections", FLOOD_CONNECTIONS, "--streams", flood.streams, "--rate", found["offered"])
                with self.flow(WIDGETS, flood.calls, *flood.flags, *flags, *period) as process:
                    found["flood"] = self.report(process, warm_up + seconds)
            found |= self.report(quiet, warm_up + seconds)
        return found | {"peak_bytes": self.killed_at_bytes or self.memory("peak_bytes"), "died": self.died()}

    def is_healthy(self) -> bool:
        """Whether another case can run: all members answer, and the entry of three is still a follower."""
        try:
            leaders = [member for member in self.members if gateway.leads(member.address)]
        except gateway.CallFailed:
            return False
        return len(leaders) == 1 and (len(self.members) == 1 or leaders[0] is not self.entry)


@dataclass(frozen=True)
class Case(Workload[Store]):
    flood: Flood
    # Otherwise a member's death is a failure, not a figure.
    may_die: bool = True

    @contextlib.contextmanager
    def setup(self, runner: Runner, name: str) -> Iterator[Store]:
        with runner.cluster(name, size=self.members) as cluster:
            store = Store(cluster, runner.settings)
            store.create()
            yield store

    def can_reuse(self, store: Store) -> bool:
        return store.is_healthy()

    def measure(self, runner: Runner, store: Store) -> Json:
        run = store.measure(self.flood, runner.settings.settle_seconds)
        if run["died"] and not self.may_die:
            raise Failure(f"a member died; {store.entry.log_end()}")
        return run
