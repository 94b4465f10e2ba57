"""Decides which cells are flagged. `runs` has the results of `measure`, by `Cell.run_name`."""

from dataclasses import replace

from ..figures import OURS, Json
from .plan import USUAL, Cell

ETCD = "etcd"
# A cost may grow this many times faster than the work, since larger structures miss the CPU's caches more often.
GROWTH_TOLERANCE = 1.5
# One checkpoint more or less makes this difference, which says nothing about growth.
NOISE_CPU_SECONDS, NOISE_BYTES = 0.1, 16 << 20


def succeeded(runs: Json, cell: Cell, server: str) -> Json | None:
    run: Json | None = runs.get(cell.run_name(server))
    return run if run and "failure" not in run else None


def ratio(runs: Json, cell: Cell, figure: str) -> float | None:
    ours = succeeded(runs, cell, OURS)
    theirs = succeeded(runs, cell, ETCD)
    return ours[figure] / theirs[figure] if ours and theirs else None


def added_bytes(run: Json) -> int:
    """The budget leaves out what the idle process takes."""
    return int(run["peak_bytes"] - run["start_bytes"])


def flags(runs: Json, cell: Cell) -> list[str]:
    if not (ours := runs.get(cell.run_name(OURS))):
        return []
    found = {
        "fails": "failure" in ours and "failure" not in runs.get(cell.run_name(ETCD), {}),
        "more CPU": (ratio(runs, cell, "cpu_seconds") or 0) > 1,
        "more memory": (ratio(runs, cell, "peak_bytes") or 0) > 1,
        "over budget": added_bytes(ours) > ours["budget_bytes"],
    }
    usual = succeeded(runs, replace(cell, scale=USUAL), OURS)
    if usual and "failure" not in ours:
        work = cell.scale if cell.shape.is_proportional else 1
        found["CPU growth"] = ours["cpu_seconds"] > GROWTH_TOLERANCE * work * usual["cpu_seconds"] + NOISE_CPU_SECONDS
        found["memory growth"] = added_bytes(ours) > GROWTH_TOLERANCE * cell.scale * added_bytes(usual) + NOISE_BYTES
    return [flag for flag, holds in found.items() if holds]
