"""Whether a load saturates a server. Its latencies would then measure a queue, and not the cost of a call."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait

from ..figures import Json
from ..process import Process

# Of the one core that the members share.
BUSY_MAX = 0.7
SAMPLE_SECONDS = 0.1


def is_saturated(run: Json) -> bool:
    """Of a round, which may have the runs of several workloads as its fields.

    A server that waits for a slow disk uses little CPU, so a workload also reports whether the server `is_behind`."""
    parts = (part for part in run.values() if isinstance(part, dict))
    return run.get("server_busy", 0) > BUSY_MAX or run.get("is_behind", False) or any(map(is_saturated, parts))


def with_server_busy(members: Sequence[Process], seconds: float, load: Callable[[], Json]) -> Json:
    """Adds the members' CPU use in the load's last `seconds`, for a load generator that does not report it."""

    def sample() -> tuple[float, float]:
        return time.monotonic(), sum(member.cpu_seconds() for member in members)

    samples = [sample()]
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(load)
        while wait([future], SAMPLE_SECONDS).not_done:
            samples.append(sample())
    run = future.result()
    ended, used = sample()
    began, used_before = min(samples, key=lambda each: abs(ended - seconds - each[0]))
    return run | {"server_busy": (used - used_before) / (ended - began)}
