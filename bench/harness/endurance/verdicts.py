"""From a run's journal to its verdicts."""

import collections
import math
import statistics
from dataclasses import dataclass

from .deployment import MEMBERS
from .faults import SURVIVOR
from .journal import Record

MIB = 1 << 20
PROCESSES = (*MEMBERS, "standby", "backup", "replicator")
COPIES = (*MEMBERS, "standby", "restored")
WARM_UP_SECONDS, JUDGED_SECONDS_MIN = 600, 1500
GROWTH_MAX = 0.10
# Growth that is allowed on top of that, because small amounts vary by more.
SLACK = {"memory": 4 * MIB, "disk": 4 * MIB, "descriptors": 2}
# As in the load. A call is counted in the window in which it ends.
WINDOW_SECONDS, CALL_TIMEOUT_SECONDS = 10, 5
SLOW_P99_SECONDS = 1
# These faults leave a member's client connection open, so the client's round robin keeps choosing that member.
SILENT_FAULTS = ("freeze", "partition")
SILENT, CALM = "with a member frozen or cut off", "between faults"

Span = tuple[float, float]


@dataclass(frozen=True)
class Trend:
    process: str
    resource: str
    # Means, or NaN without samples.
    early: float
    late: float

    @property
    def is_flat(self) -> bool:
        return self.late <= self.early * (1 + GROWTH_MAX) + SLACK[self.resource]

    def __str__(self) -> str:
        if self.resource == "descriptors":
            return f"{self.early:.0f} → {self.late:.0f}"
        return f"{self.early / MIB:.0f} → {self.late / MIB:.0f} MiB"


class Results:
    """The records of a run that has started. Spans and series are in seconds since then."""

    def __init__(self, records: list[Record]) -> None:
        self.records = records
        self.start = self.of("start")[0]
        self.seconds = self.offset((self.of("end") or records)[-1])
        self.is_long_enough = self.seconds >= JUDGED_SECONDS_MIN
        warm_up = WARM_UP_SECONDS if self.is_long_enough else 0
        third = (self.seconds - warm_up) / 3
        self.spans: list[Span] = [(warm_up, warm_up + third), (self.seconds - third, self.seconds)]
        self.faults: list[Span] = [(self.offset(fault, "began"), self.offset(fault)) for fault in self.of("fault")]
        self.fault_names: list[str] = [fault["name"] for fault in self.of("fault")]

    def of(self, kind: str) -> list[Record]:
        return [record for record in self.records if record["kind"] == kind]

    def offset(self, record: Record, field: str = "time") -> float:
        return float(record[field] - self.start["time"])

    def series(self, process: str, resource: str) -> list[tuple[float, float]]:
        samples = (sample for sample in self.of("sample") if process in sample["processes"])
        return [(self.offset(sample), sample["processes"][process][resource]) for sample in samples]

    def trend(self, process: str, resource: str) -> Trend:
        series = self.series(process, resource)
        parts = ([value for at, value in series if begin <= at <= end] for begin, end in self.spans)
        early, late = (statistics.fmean(part or [math.nan]) for part in parts)
        return Trend(process, resource, early, late)

    def growing(self) -> list[Trend]:
        trends = (self.trend(process, resource) for process in PROCESSES for resource in SLACK)
        return [trend for trend in trends if self.is_long_enough and not trend.is_flat]

    def circumstance(self, window: Record) -> str:
        """Names the fault, with its recovery, that the window's calls can have overlapped."""
        last = self.offset(window)
        first = last - WINDOW_SECONDS - CALL_TIMEOUT_SECONDS
        faults = zip(self.fault_names, self.faults, strict=True)
        names = [name for name, (begin, end) in faults if begin < last and first < end]
        if any(name in SILENT_FAULTS for name in names):
            return SILENT
        return f"with the fault `{names[-1]}`" if names else CALM

    def is_calm(self, window: Record) -> bool:
        return self.circumstance(window) == CALM

    def slow_windows(self) -> str:
        windows = self.of("window")
        slow = [window for window in windows if window["p99_us"] > SLOW_P99_SECONDS * 1e6]
        if not slow:
            return f"No {WINDOW_SECONDS}-second window had a p99 above {SLOW_P99_SECONDS} s."
        counts = collections.Counter(map(self.circumstance, slow))
        causes = ", ".join(f"{'all' if count == len(slow) else count} {cause}" for cause, count in counts.most_common())
        text = (
            f"In {len(slow)} of {len(windows)} windows it was above {SLOW_P99_SECONDS} s, and up to "
            f"{max(window['p99_us'] for window in slow) / 1e6:.1f} s: {causes}."
        )
        if SILENT in counts:
            text += (
                " Such a member's connection stays open, so etcd's client keeps sending it every third call, which "
                f"waits for its return or the {CALL_TIMEOUT_SECONDS}-second deadline."
            )
        return text

    def p99(self, with_faults: bool) -> str:
        windows = [window for window in self.of("window") if with_faults or self.is_calm(window)]
        parts = ([each for each in windows if begin <= self.offset(each) <= end] for begin, end in self.spans)
        return " → ".join(f"{p99_milliseconds(part):g}" if part else "?" for part in parts) + " ms"

    def total(self, kind: str, field: str) -> int:
        return sum(record[field] for record in self.of(kind))

    def differences(self) -> list[str]:
        copies = {copy["name"]: copy for copy in self.of("copy") if copy["keys"] > 0}
        found = [f"the data of {name} is missing" for name in COPIES if name not in copies]
        reference = copies.get(SURVIVOR, {})
        for name, copy in copies.items():
            # HashKV covers the history, which the other copies may have compacted at another revision.
            history = ("hash", "compact_revision") if name in MEMBERS else ()
            if fields := [field for field in ("keys", "sha256", *history) if copy[field] != reference.get(field)]:
                found.append(f"{name} differs from {SURVIVOR} in {', '.join(fields)}")
        return found

    def failures(self) -> list[str]:
        """All that fails a run, apart from growth."""
        found = [failure["message"] for failure in self.of("failure")]
        if not self.of("end") or self.total("verified", "acknowledged") == 0:
            found.append("the run has not ended with the load's verification")
        if len({pid for _, pid in self.series(SURVIVOR, "pid")}) > 1:
            found.append(f"{SURVIVOR} was restarted")
        return found + self.differences()


def p99_milliseconds(windows: list[Record]) -> float:
    counts: collections.Counter[int] = collections.Counter()
    for window in windows:
        counts.update({int(latency): count for latency, count in window["histogram_us"].items()})
    latencies = sorted(counts.elements())
    return latencies[len(latencies) * 99 // 100] / 1000


def report(results: Results) -> str:
    spans = " → ".join(f"{begin / 60:.0f} to {end / 60:.0f}" for begin, end in results.spans)
    rows = [["process", *SLACK], *([name, *(str(results.trend(name, each)) for each in SLACK)] for name in PROCESSES)]
    calm_failed = sum(window["failed"] for window in results.of("window") if results.is_calm(window))
    lines = [
        f"means of minutes {spans}" + ("" if results.is_long_enough else "; too short to judge flatness"),
        *("".join(f"{cell:18}" for cell in row).rstrip() for row in rows),
        f"p99: {results.p99(False)} between faults, {results.p99(True)} with them",
        results.slow_windows(),
        f"faults: {len(results.faults)}",
        f"calls: {results.total('window', 'calls')}",
        f"failed calls: {results.total('window', 'failed')}, of which {calm_failed} between faults",
        *(f"{outcome} writes: {results.total('verified', outcome)}" for outcome in ("acknowledged", "unknown")),
        *(f"warning: {warning['message']}" for warning in results.of("warning")),
    ]
    failures = results.failures() + [f"{each.resource} of {each.process} grew: {each}" for each in results.growing()]
    passed = "passed: no acknowledged write is lost, and the members, the standby cluster and the backup are equal"
    return "\n".join(lines + ([f"FAILED: {failure}" for failure in failures] or [passed]))
