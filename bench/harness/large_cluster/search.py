"""The search for the largest number of nodes that a server sustains."""

import math
from collections.abc import Callable, Iterator

from ..objects import Json

P99_LIMIT_US = 100_000
# The factor between steps until one has passed and one has failed, and the factor at which bisection stops.
GROWTH, RESOLUTION = 1.5, 1.12
NODES_MIN, NODES_MAX = 3, 3_000_000


def is_sustained(run: Json) -> bool:
    """Whether a run ended normally, kept its watches, and had both p99 latencies below the limit."""
    latencies = (run["heartbeats"], run["event_delay"])
    is_fast = all(latency["calls"] > 0 and latency["p99_us"] < P99_LIMIT_US for latency in latencies)
    return is_fast and not run["aborted"] and not run["watches_cancelled"]


def bracket(steps: list[Json]) -> tuple[int | None, int | None]:
    """The most nodes that were sustained, and the fewest that were not."""
    passed = [step["node_count"] for step in steps if is_sustained(step)]
    failed = [step["node_count"] for step in steps if not is_sustained(step)]
    return max(passed, default=None), min(failed, default=None)


def next_nodes(passed: int | None, failed: int | None) -> int | None:
    """The size of the next step, rounded to three digits; None if the search has ended."""
    if passed and failed:
        if failed / passed <= RESOLUTION:
            return None
        nodes = math.sqrt(passed * failed)
    else:
        nodes = passed * GROWTH if passed else (failed or 0) / GROWTH
    rounded = min(max(round(float(f"{nodes:.3g}")), NODES_MIN), NODES_MAX)
    return None if rounded in (passed, failed) else rounded


def search(measure: Callable[[int], Json], first_nodes: int, steps_max: int) -> Iterator[Json]:
    """Yields the run of each step."""
    steps: list[Json] = []
    nodes: int | None = first_nodes
    while nodes is not None and len(steps) < steps_max:
        steps.append(measure(nodes))
        yield steps[-1]
        nodes = next_nodes(*bracket(steps))
