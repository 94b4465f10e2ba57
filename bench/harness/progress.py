"""The progress of a run, on standard error."""

import time

from .machine import say


class Progress:
    """Estimates the remaining time from the planned seconds of the steps."""

    def __init__(self) -> None:
        self.began = time.monotonic()
        self.planned = 0.0
        self.done = 0.0

    def plan(self, seconds: float) -> None:
        self.planned += seconds

    def step(self, seconds: float, text: str) -> None:
        self.done += seconds
        elapsed = time.monotonic() - self.began
        left = elapsed / max(self.done, 1e-9) * max(0, self.planned - self.done)
        share = min(100, 100 * self.done / self.planned) if self.planned else 100
        say(f"[{share:3.0f}%, {clock(left):>6} left] {text}")


def clock(seconds: float) -> str:
    return f"{int(seconds) // 60}m{int(seconds) % 60:02}s"
