"""The table of Kubernetes-sized objects: its workloads, its aims, and its rows as text. Pure functions."""

import statistics
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]

NAME = "objects"
TITLE = "Kubernetes-sized objects"
MIB = 2**20


@dataclass(frozen=True)
class Figure:
    """One row of the table. `path` is a dotted path into a run; the aim is a ratio to etcd or a limit for ringd."""

    title: str
    path: str
    unit: str
    ratio_min: float | None = None
    ratio_max: float | None = None
    limit: float | None = None


@dataclass(frozen=True)
class Workload:
    name: str
    title: str
    figures: tuple[Figure, ...]
    keys: int = 30_000
    value_bytes: int = 10_000
    flags: tuple[str, ...] = ()


def full_load(ratio_min: float | None = None, has_limits: bool = True) -> tuple[Figure, ...]:
    limit_us = 100_000 if has_limits else None
    return (
        Figure("updates", "rate", "/s", ratio_min=ratio_min),
        Figure("update p99", "p99_us", "ms"),
        Figure("event delay p99", "event_delay.p99_us", "ms", limit=limit_us),
        Figure("heartbeat p99", "heartbeats.p99_us", "ms", limit=limit_us),
        Figure("watches cancelled", "watches_cancelled", "", limit=0),
    )


CPU = Figure("CPU per update", "server_cpu_us", "µs")
LOAD_BUSY = Figure("load generator's core busy", "client_busy", "%")
FULL = Workload("objects-full", "{keys} pods of {size}, full load", (*full_load(8), CPU, LOAD_BUSY))
FLOOR = Workload("objects-floor", "The floor: the same bytes only received, written and sent", ())
PACED_FLOOR = Workload("objects-paced-floor", "The floor at 1 000 updates/s", (), flags=("--rate", "1000"))
# Each floor, by name, with the workload and the figures that are compared with it.
FLOORS = {FLOOR.name: (FULL.name, (FULL.figures[0], CPU)), PACED_FLOOR.name: ("objects-paced", (CPU,))}
STORE = Workload(
    "objects-store",
    "{keys} pods of {size}",
    (
        Figure("store on disk, without the WAL", "store_bytes", "MiB", ratio_max=1 / 4),
        Figure("resident after reads", "rss_bytes", "MiB", ratio_max=1 / 2),
        Figure("pages of 500 just after a restart", "list.rate", "/s", ratio_min=4),
        Figure("random gets just after a restart", "get.rate", "/s", ratio_min=8),
    ),
    keys=200_000,
)
IMPORT = Workload(
    "objects-import",
    "etcd's directory with {keys} pods of {size}",
    (Figure("from start to first read, with ringd's import", "start_seconds", "s", ratio_max=2),),
    keys=200_000,
)
CLUSTER = Workload(
    "objects-cluster", "Three members, mutual TLS, {keys} pods of {size}, full load", full_load(has_limits=False)
)
WORKLOADS = (
    FULL,
    FLOOR,
    Workload(
        "objects-incompressible",
        "{keys} incompressible pods of {size}, full load",
        full_load(5),
        flags=("--incompressible", "1"),
    ),
    Workload("objects-20k", "{keys} pods of {size}, full load", full_load(6), keys=20_000, value_bytes=20_000),
    Workload("objects-6k", "{keys} pods of {size}, full load", full_load(), value_bytes=6_000),
    Workload(
        "objects-paced",
        "{keys} pods of {size}, 1 000 updates/s",
        (
            Figure("updates", "rate", "/s"),
            Figure("update p50", "p50_us", "ms"),
            Figure("update p99", "p99_us", "ms"),
            Figure("CPU per update", "server_cpu_us", "µs", ratio_max=1 / 3),
            Figure("written to disk per update", "disk_written_bytes_per_call", "B", ratio_max=1 / 2),
            Figure("the same, counted at the device", "device_written_bytes_per_call", "B", ratio_max=1 / 2),
            # "About nothing": a hundredth of a pod.
            Figure("read from disk per update", "disk_read_bytes_per_call", "B", limit=100),
        ),
        flags=("--rate", "1000"),
    ),
    PACED_FLOOR,
    STORE,
    IMPORT,
    CLUSTER,
)
NAMES = {NAME, *(workload.name for workload in WORKLOADS)}
SCALES = {"ms": 1e-3, "MiB": 1 / MIB, "%": 100}


def selected(only: tuple[str, ...]) -> list[Workload]:
    return [workload for workload in WORKLOADS if not only or NAME in only or workload.name in only]


def is_alone(results: Json) -> bool:
    """Whether a comparison has this table and no other."""
    return NAME in results and not results["scenarios"] and not results["sweeps"]


def median(runs: list[Json], path: str) -> float | None:
    """The median of a figure over the rounds; None unless every round has it."""
    values: list[Any] = list(runs)
    for key in path.split("."):
        values = [(value or {}).get(key) for value in values]
    return statistics.median(values) if values and None not in values else None


def shown(value: float | None, unit: str) -> str:
    if value is None:
        return "–"
    value *= SCALES.get(unit, 1)
    digits = f"{value:,.0f}".replace(",", " ") if value >= 100 else f"{value:.3g}"
    return f"{digits}{'' if unit in ('', '/s', '×') else ' '}{unit}"


def ratio(ours: float | None, theirs: float | None) -> float | None:
    return ours / theirs if ours is not None and theirs else None


def aim(figure: Figure, ours: float | None, theirs: float | None) -> str:
    """The aim of a row, and whether ringd meets it."""
    times = ratio(ours, theirs)
    if figure.ratio_min is not None:
        text, met = f"≥ {figure.ratio_min:g}×", None if times is None else times >= figure.ratio_min
    elif figure.ratio_max is not None:
        text = f"≤ {figure.ratio_max:g}×" if figure.ratio_max > 1 else f"≤ 1/{1 / figure.ratio_max:g}"
        met = None if times is None else times <= figure.ratio_max
    elif figure.limit is not None:
        text = f"≤ {shown(figure.limit, figure.unit)}" if figure.limit else "0"
        met = None if ours is None else ours <= figure.limit
    else:
        return ""
    return text if met is None else f"{text}: {'met' if met else 'MISSED'}"


def headings(table: Json) -> list[str]:
    return ["work", "figure", table["ours"], table["reference"], "ratio", "aim"]


def rows(table: Json) -> list[list[str]]:
    """The rows of `results["objects"]`, in the order of `WORKLOADS`."""
    found = []
    for workload in WORKLOADS:
        about = table["workloads"].get(workload.name)
        if about is None:
            continue
        title = workload.title.format(keys=shown(about["keys"], ""), size=f"{workload.value_bytes // 1000} KB")
        if workload.name in FLOORS and about["runs"]:
            found += floor_rows(table, workload, about["runs"]["floor"])
        for figure in workload.figures if about["runs"] else ():
            servers = (table["ours"], table["reference"])
            ours, theirs = (median(about["runs"].get(server, []), figure.path) for server in servers)
            times = None if figure.unit in ("", "%") else ratio(ours, theirs)
            cells = [shown(ours, figure.unit), shown(theirs, figure.unit), shown(times, "×")]
            verdict = "" if table.get("quick") else aim(figure, ours, theirs)
            found.append([title, figure.title, *cells, verdict])
        for problem in about["problems"]:
            found.append([title, problem.splitlines()[0].replace("|", "/"), "–", "–", "–", ""])
    return found


def floor_rows(table: Json, workload: Workload, runs: list[Json]) -> list[list[str]]:
    """The floor's figures, and each server's on the same load as a multiple of them."""
    compared, figures = FLOORS[workload.name]
    measured = table["workloads"].get(compared, {}).get("runs", {})
    found = []
    for figure in figures:
        floor = median(runs, figure.path)
        servers = (table["ours"], table["reference"])
        multiples = [ratio(median(measured.get(server, []), figure.path), floor) for server in servers]
        cells = ["–" if times is None else f"{shown(times, '×')} the floor" for times in multiples]
        found.append([workload.title, f"{figure.title}: {shown(floor, figure.unit)}", *cells, "–", ""])
    return found


def method(table: Json) -> str:
    rounds = "1 round" if table["rounds"] == 1 else f"Medians of {table['rounds']} rounds"
    return f"{rounds} on fresh servers; {table['seconds']:g} s measured after {table['warm_up']:.3g} s of warm-up."


def merged(runs: list[Json]) -> Json | None:
    """The tables of several comparisons as one, oldest first: a workload counts as it was measured last."""
    tables = [results[NAME] for results in runs if NAME in results]
    if not tables:
        return None
    same = [table for table in tables if table["reference"] == tables[-1]["reference"]]
    return {**tables[-1], "workloads": {name: each for table in same for name, each in table["workloads"].items()}}
