"""The search for the largest size that a server sustains in a long run. Pure functions of the trials so far.

Sizes are rungs of a ladder, and the starting size is rung 0. Short probes climb until one fails, or descend until one
passes with a margin. The long run takes the highest rung with that margin, and the next lower one if it fails. A trial
is a report of `ringd-bench control-plane` with its `rung` and `is_long`.
"""

import statistics
from dataclasses import dataclass

from ..figures import Json
from ..large_cluster import NODES_MAX, NODES_MIN, P99_LIMIT_US, by_size, is_sustained, p99_us

FACTOR = 1.5
PROBES_MAX, LONG_RUNS_MAX = 7, 6
PROBE_P99_MAX_US = 0.75 * P99_LIMIT_US
# One stall of the machine decides a probe's p99. A probe whose median second is this fast gets a second chance.
CALM_P99_US = 0.4 * P99_LIMIT_US


@dataclass(frozen=True)
class Choice:
    rung: int
    is_long: bool = False


def nodes_at(first_nodes: int, rung: int) -> int:
    """Rounded to two digits."""
    return min(max(round(float(f"{first_nodes * FACTOR**rung:.2g}")), NODES_MIN), NODES_MAX)


def has_margin(trial: Json) -> bool:
    return is_sustained(trial) and p99_us(trial) < PROBE_P99_MAX_US


def is_mostly_calm(trial: Json) -> bool:
    seconds = [point["heartbeat_p99_us"] or P99_LIMIT_US for point in trial["series"]]
    return bool(seconds) and statistics.median(seconds) < CALM_P99_US


def choose(trials: list[Json], probes_max: int = PROBES_MAX) -> Choice | None:
    """The next trial, or None if the search has ended."""
    if not trials:
        return Choice(0)
    last = trials[-1]
    if last["is_long"]:
        has_ended = is_sustained(last) or sum(trial["is_long"] for trial in trials) >= LONG_RUNS_MAX
        return None if has_ended else Choice(last["rung"] - 1, is_long=True)
    rungs = [trial["rung"] for trial in trials]
    safe = [trial["rung"] for trial in trials if has_margin(trial)]
    if len(trials) < probes_max:
        if not has_margin(last) and is_mostly_calm(last) and rungs.count(last["rung"]) == 1:
            return Choice(last["rung"])
        if any(is_sustained(trial) for trial in trials if trial["rung"] == max(rungs)):
            return Choice(max(rungs) + 1)
        if not safe:
            return Choice(min(rungs) - 1)
    return Choice(max(safe, default=min(rungs) - 1), is_long=True)


def sustained(trials: list[Json]) -> Json | None:
    """The long run that passed. A probe never counts."""
    return next((trial for trial in trials if trial["is_long"] and is_sustained(trial)), None)


def smallest_failure(trials: list[Json]) -> Json | None:
    """The last trial of the smallest size, above the sustained one, that failed its long run or all its probes."""
    passed = sustained(trials)
    for nodes, runs in by_size(trials).items():
        deciding = [run for run in runs if run["is_long"]] or runs
        if (not passed or nodes > passed["node_count"]) and not any(map(is_sustained, deciding)):
            return deciding[-1]
    return None
