"""The search for the largest size that a server sustains. Pure functions of the trials so far.

Sizes are rungs of a ladder, and the starting size is rung 0. The search climbs until a trial fails, or descends until
one is sustained. A trial is a report of `ringd-bench control-plane` with its `rung`.
"""

from operator import itemgetter

from ..figures import Json
from ..large_cluster import NODES_MAX, NODES_MIN, is_sustained

FACTOR = 1.5
TRIALS_MAX = 6
NODES = itemgetter("node_count")


def nodes_at(first_nodes: int, rung: int) -> int:
    """Rounded to two digits."""
    return min(max(round(float(f"{first_nodes * FACTOR**rung:.2g}")), NODES_MIN), NODES_MAX)


def next_rung(trials: list[Json], trials_max: int = TRIALS_MAX) -> int | None:
    """None if the search has ended."""
    if not trials:
        return 0
    if len(trials) >= trials_max or (sustained(trials) and smallest_failure(trials)):
        return None
    return int(trials[-1]["rung"]) + (1 if sustained(trials) else -1)


def sustained(trials: list[Json]) -> Json | None:
    """The largest trial that passed."""
    return max(filter(is_sustained, trials), key=NODES, default=None)


def smallest_failure(trials: list[Json]) -> Json | None:
    return min((trial for trial in trials if not is_sustained(trial)), key=NODES, default=None)
