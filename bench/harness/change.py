"""Estimates the relative difference between two variants from the ratios of paired rounds."""

import dataclasses
import math
import statistics

ROUNDS_MIN = 5


@dataclasses.dataclass(frozen=True)
class Change:
    """A relative change and the ends of its 95 % confidence interval."""

    mean: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{100 * self.mean:+.1f} % ({100 * self.low:+.1f} to {100 * self.high:+.1f})"


def estimate_change(ratios: list[float]) -> Change:
    """The geometric mean of at least ROUNDS_MIN ratios, minus one."""
    logarithms = [math.log(ratio) for ratio in ratios]
    freedom = len(ratios) - 1
    # The 97.5 % quantile of Student's t, within 0.01 from 4 degrees of freedom.
    quantile = 1.96 + 2.37 / freedom + 3.6 / freedom**2
    mean, margin = statistics.fmean(logarithms), quantile * statistics.stdev(logarithms) / math.sqrt(len(ratios))
    return Change(math.expm1(mean), math.expm1(mean - margin), math.expm1(mean + margin))
