"""What makes a headline repeatable: enough long rounds, each server's best concurrency, and little steal time."""

import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from .figures import Json, digits, values
from .machine import Failure, say
from .object_runs import Pods
from .options import Option, at_least
from .runner import Runner
from .workloads import Round

ROUNDS, SECONDS = 5, 20.0
STEAL_MAX = 0.02
PROBE_SECONDS = 4.0
# Multiples of a workload's usual concurrency. Another must beat the usual one by the margin, since probes are noisy.
PROBE_FACTORS, PROBE_MARGIN = (1, 0.25, 4), 1.05
# The defaults of `ringd-bench objects`.
CONNECTIONS, STREAMS = 3, 64

NO_PROBES = Option("--no-probes", False, "keeps the usual requests in flight, instead of each server's best")
STEAL_RETRIES = Option("--steal-retries", 2, "of a round with over 2 % steal time", type=at_least(0))


def stolen_seconds_by_cpu() -> list[float]:
    lines = [line.split() for line in Path("/proc/stat").read_text().splitlines()[1:] if line.startswith("cpu")]
    return [int(words[8]) / os.sysconf("SC_CLK_TCK") for words in lines]


def with_steal(measure: Callable[[], Json]) -> Json:
    """Adds the steal time of the CPU that lost most. A mean would hide a loss on the one core of the servers."""
    before, began = stolen_seconds_by_cpu(), time.monotonic()
    run = measure()
    stolen = max(after - earlier for earlier, after in zip(before, stolen_seconds_by_cpu(), strict=True))
    return run | {"steal": stolen / max(time.monotonic() - began, 1e-9)}


def is_disturbed(run: Json) -> bool:
    return bool(run.get("steal", 0) > STEAL_MAX)


@dataclass
class StealGuard:
    """Repeats disturbed rounds. On a host that is never calm, a whole run has only about half as many rounds more."""

    retries: int
    rounds: int = 0
    repeated: int = 0

    def measure(self, title: str, measure: Callable[[], Json]) -> Json:
        """The attempt with the least steal time, whatever its figures are."""
        self.rounds += 1
        attempts = [with_steal(measure)]
        while is_disturbed(attempts[-1]):
            can_repeat = len(attempts) <= self.retries and self.repeated < self.retries + self.rounds // 2
            action = "repeating the round" if can_repeat else "keeping the calmest attempt"
            say(f"{title}: {attempts[-1]['steal']:.1%} steal time; {action}")
            if not can_repeat:
                break
            self.repeated += 1
            attempts.append(with_steal(measure))
        return min(attempts, key=lambda run: run["steal"])


def steal_note(runs: dict[str, list[Json]]) -> str:
    """Names the titles that kept disturbed rounds. Empty if there are none."""
    shares = {title: [run["steal"] for run in each if is_disturbed(run)] for title, each in runs.items()}
    parts = [
        f"{title} ({len(each)} of {len(runs[title])}, up to {100 * max(each):.1f} %)"
        for title, each in shares.items()
        if each
    ]
    return f"rounds that stayed above {100 * STEAL_MAX:g} % steal time: {', '.join(parts)}" if parts else ""


def with_streams[AnyPods: Pods[Any]](workload: AnyPods, streams: int) -> AnyPods:
    return replace(workload, flags=(*workload.flags, "--streams", streams))


def probe_streams(runner: Runner, name: str, workload: Pods[Any], usual: int = STREAMS) -> Json:
    """Tries each concurrency on fresh members. Returns the best `streams` per connection, and the `rates` of all."""
    settings = replace(runner.settings, seconds=min(PROBE_SECONDS, runner.settings.seconds))
    rates: dict[int, float] = {}
    for streams in (round(usual * factor) for factor in PROBE_FACTORS):
        try:
            with Round(replace(runner, settings=settings), name) as turn:
                run = turn.measure(with_streams(workload, streams))
        except Failure:
            if streams == usual:
                raise
            run = {"rate": 0}
        # A server that drops its watches does less work for each update.
        rates[streams] = 0 if run.get("watches_cancelled") else run["rate"]
    best = max(rates, key=lambda streams: rates[streams] * (PROBE_MARGIN if streams == usual else 1))
    tried = ", ".join(f"{CONNECTIONS * streams}: {digits(rate)}/s" for streams, rate in sorted(rates.items()))
    say(f"{workload.name} on {name}: {CONNECTIONS * best} in flight suit it best ({tried})")
    return {"streams": best, "rates": rates}


def paired_ratios(above: list[Json], below: list[Json], path: str) -> list[float]:
    """The ratio in each round. Servers take turns, so a slow minute of the machine affects both sides of one."""
    pairs = list(zip(values(above, path), values(below, path), strict=False))
    return [first / second for first, second in pairs] if all(min(pair) > 0 for pair in pairs) else []
