"""What a published figure is: the median of enough rounds, with its range."""

import statistics
from collections.abc import Sequence

ROUNDS_MIN, SECONDS_MIN = 3, 10.0


def digits(value: float) -> str:
    """Three significant digits, or all before the decimal point."""
    return f"{value:,.0f}".replace(",", " ") if value >= 100 else f"{value:.3g}"


def median_and_range(rounds: Sequence[float], unit: str = "") -> str:
    """`1.2 ms (1.1–1.4)` or `9 000/s (8 500–9 100)`, of values that are in `unit`. One round has no range."""
    if not rounds:
        return "–"
    median = digits(statistics.median(rounds)) + (unit if unit[:1] in ("", "/", "×") else f" {unit}")
    return median if len(rounds) == 1 else f"{median} ({digits(min(rounds))}–{digits(max(rounds))})"
