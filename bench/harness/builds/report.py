"""The tables and the verdict, from the runs by row and server. Pure functions."""

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from .. import figures
from ..figures import OURS, Figure, Runs, markdown_table
from ..repeatable import paired_ratios

OLD, ETCD = "old", "etcd"
# Each row's title and figures, by its name.
Layout = Mapping[str, tuple[str, Sequence[Figure]]]


@dataclass(frozen=True)
class Judged(Figure):
    """A figure in which the new build must not be worse."""

    is_higher_better: bool = False
    noise_factor: float = 1


def is_worse(runs: Runs, figure: Figure, percent: float, agreement: float) -> bool:
    """Whether the median round is worse by more than `percent`, and the share `agreement` of the rounds is worse."""
    ratios = paired_ratios(runs.get(OURS, []), runs.get(OLD, []), figure.path)
    if not ratios or not isinstance(figure, Judged):
        return False
    losses = [1 - ratio if figure.is_higher_better else ratio - 1 for ratio in ratios]
    is_large = 100 * statistics.median(losses) > percent * figure.noise_factor
    return is_large and sum(loss > 0 for loss in losses) / len(losses) >= agreement


def losses(layout: Layout, runs: Mapping[str, Runs], percent: float, agreement: float) -> list[str]:
    return [
        f"{name}: {figure.title}"
        for name, (_, shown) in layout.items()
        for figure in shown
        if is_worse(runs[name], figure, percent, agreement)
    ]


def ratio(above: Runs, ours: str, below: Runs, theirs: str, path: str) -> str:
    return figures.median_and_range(paired_ratios(above.get(ours, []), below.get(theirs, []), path), "×")


def table(layout: Layout, runs: Mapping[str, Runs], servers: list[str], percent: float, agreement: float) -> str:
    pairs = [(OURS, OLD), *([(OURS, ETCD), (OLD, ETCD)] if ETCD in servers else [])]
    rows = []
    for name, (title, shown) in layout.items():
        found = runs[name]
        for figure in (each for each in shown if figures.values(found.get(OURS, []), each.path)):
            cells = [figures.cell(found.get(server, []), figure) for server in servers]
            ratios = [ratio(found, ours, found, theirs, figure.path) for ours, theirs in pairs]
            ratios[0] += " **worse**" if is_worse(found, figure, percent, agreement) else ""
            rows.append([title, figure.title, *cells, *ratios])
    return markdown_table(["workload", "figure", *servers, *map(" / ".join, pairs)], rows)


def variants_table(runs: Mapping[str, Runs], servers: list[str]) -> str:
    """What heartbeats and epoll cost each build. Empty without those rows."""
    ratios = {"with heartbeats / without": ("pods", "pods-alone"), "on epoll / on io_uring": ("pods-epoll", "pods")}
    builds = [name for name in servers if name != ETCD]
    rows = [
        [title, *(ratio(runs[above], name, runs[below], name, "rate") for name in builds)]
        for title, (above, below) in ratios.items()
        if above in runs and below in runs
    ]
    return markdown_table(["pod updates", *builds], rows) if rows else ""
