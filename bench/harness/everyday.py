"""The table of pod updates at everyday rates, on the three members of `objects-cluster`. Pure functions."""

import dataclasses

from . import objects
from .figures import Figure, Json, Table
from .objects import Workload

NAME = "everyday"
TITLE = "Everyday rates"
FIGURES = (
    objects.UPDATE_P50,
    objects.UPDATE_P99,
    objects.HEARTBEAT_P99,
    Figure("watches cancelled", "watches_cancelled", ""),
    objects.CPU,
    objects.UPDATES,
)
WORKLOADS = tuple(
    Workload(
        f"{NAME}-{rate}",
        f"{{keys}} pods of {{size}}, {objects.shown(rate, '')} updates/s offered",
        FIGURES,
        keys=3_000,
        flags=("--rate", str(rate)),
    )
    for rate in (100, 500, 1000)
)
NAMES = {NAME, *(workload.name for workload in WORKLOADS)}


def selected(only: tuple[str, ...], form: str) -> list[Workload]:
    has_group = NAME in only or not only and form != "quick"
    return [each for each in WORKLOADS if has_group or each.name in only]


def tables(group: Json) -> list[Table]:
    measured = [each for each in WORKLOADS if each.name in group["workloads"]]
    if not measured:
        return []
    table = objects.table(group | {"servers": objects.without_epoll(group["servers"])}, TITLE, measured)
    conditions = "Three members with mutual TLS, three watches of all pods, and 200 heartbeats a second."
    return [dataclasses.replace(table, method=f"{conditions} {table.method}")]
