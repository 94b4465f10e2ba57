"""The report. Pure functions of results.json."""

import math
import statistics
from collections.abc import Iterator
from html import escape

from .. import figures, peer_loads, peers, report, tables
from ..charts import Axis, Bar, Chart, Point, bars, lines
from ..figures import OURS, SCALES, Figure, Json, Table, digits, median_and_range
from ..machine import IO_URING
from . import bottleneck, plan
from .bottleneck import RESOURCES, SATURATED

STOLEN_SHARE_MAX, SKEW_MAX = 0.02, 0.05
SATURATION_METHOD = (
    f"A resource counts as saturated from {SATURATED:.0%} on. If none is, the calls in flight wait for round trips and "
    "syncs. If a client is, the server might have done more."
)
USE_METHOD = (
    "The share of each resource, on the host where it was largest. A client's thread is its busiest load generator. "
    "The log core and the serve cores are threads of ringd. The disk is in use while a request is in flight, so an SSD "
    "may still take more in parallel. The network is measured against the rate of one TCP stream before the loads."
)


def workloads(results: Json, group: str) -> Json:
    return dict(results.get(group, {}).get("workloads", {}))


def all_runs(results: Json, *groups: str) -> Iterator[tuple[str, str, list[Json]]]:
    """The title, the server and the runs of everything that was measured."""
    for group in groups:
        for about in workloads(results, group).values():
            yield from ((about["title"], server, runs) for server, runs in about["runs"].items() if runs)


def cell(run: Json, figure: Figure) -> str:
    return figures.cell([run], figure)


def io_driver(results: Json) -> str:
    """One name if all of ringd's members agree."""
    drivers = results.get("io_drivers", {})
    if len({*drivers.values()}) > 1:
        return ", ".join(f"{driver} on member {member}" for member, driver in drivers.items())
    return str(next(iter(drivers.values()), "unknown"))


def io_driver_line(results: Json) -> str:
    return f"The I/O driver of {OURS} is {io_driver(results)}."


def peer_tables(results: Json) -> list[Table]:
    measured = {name: about["runs"] for name, about in workloads(results, peers.PART).items()}
    return peer_loads.tables(results, measured, "with mutual TLS")


def warnings(results: Json) -> list[str]:
    found = list(results["warnings"])
    if results["settings"]["form"] == "quick":
        found.insert(0, "This is a smoke run: it shows that the comparison works, and its figures mean nothing.")
    if any(driver != IO_URING for driver in results.get("io_drivers", {}).values()):
        found.append(f"{OURS} has fallen back to epoll, which is slower. docs/start/install.md says how to avoid that.")
    if results.get("unfinished"):
        found.append("The comparison did not come to its end.")
    if failed := sum(not check["holds"] for check in results["checks"]):
        found.append(f"{failed} checks failed; they are listed at the end.")
    runs = [run for _, _, each in all_runs(results, "headlines", "latency", "cores", peers.PART) for run in each]
    if stolen := sum(run["stolen_share"] > STOLEN_SHARE_MAX for run in runs):
        found.append(
            f"In {stolen} of {len(runs)} runs, a hypervisor took over {STOLEN_SHARE_MAX:.0%} of a host's CPUs."
        )
    for title, server, each in all_runs(results, "headlines", "cores"):
        if (skew := max(run["skew"] for run in each)) > SKEW_MAX:
            found.append(f"{title}: the rate of {server} may be {skew:.0%} too high, as its generators ended apart.")
    return found


def tiles(results: Json) -> Iterator[str]:
    """The ratio of the medians, and the range of the ratios of the rounds."""
    etcd = results["references"][-1]
    for load in plan.HEADLINES.workloads:
        runs = workloads(results, "headlines").get(load.name, {}).get("runs", {})
        figure = load.shown[0]
        ours, theirs = (figures.values(runs.get(server, []), figure.path) for server in (OURS, etcd))
        if ours and theirs and all(theirs):
            ratios = [above / below for above, below in zip(ours, theirs, strict=False)]
            spread = f" ({digits(min(ratios))}–{digits(max(ratios))})" if len(ratios) > 1 else ""
            text = f"{load.title}: {etcd}’s {'rate' if figure is plan.RATE else figure.title}{spread}"
            ratio = figures.ratio(runs[OURS], runs[etcd], figure.path)
            yield f'<div class="tile"><b>{ratio}</b><span>{escape(text)}</span></div>'


def opening(results: Json) -> str:
    about = (
        f"{results['machine']['time']}, harness at {tables.commit_of(results)}",
        f"{OURS} and {results['references'][-1]} take turns on the same hosts, and both sync every acknowledged write.",
        io_driver_line(results),
    )
    listed = "".join(f"<li>{escape(line)}</li>" for line in about)
    warned = "<br>".join(map(escape, warnings(results)))
    warned = warned and f'<div class="warning">{warned}</div>'
    return f'<ul class="about">{listed}</ul>{warned}<div class="tiles">{"".join(tiles(results))}</div>'


def hardware(results: Json) -> Table:
    rows = []
    for name, host in results["hosts"].items():
        cpus = sum(map(len, host["cpus"]))
        roles = [
            f"{role['name']} on {len(role['cpus'])} of {cpus} CPUs" for role in results["roles"] if role["host"] == name
        ]
        processor = f"{host['cpu']}, {len(host['cpus'])} cores, {host['architecture']}, Linux {host['kernel']}"
        disk = f"{host['disk']['file_system']} on {host['disk']['device']}"
        syncs = [figures.scaled(host.get("sync", {}).get(rank), "µs") for rank in ("p50_us", "p99_us")]
        rows.append([name, "; ".join(roles), processor, disk, report.size(host["memory_bytes"]), *syncs])
    headings = ["host", "roles", "processor", "disk", "memory", "sync p50", "sync p99"]
    method = "A sync is a write of 4 KiB and its fdatasync."
    if "network" in results["machine"]:
        method += f" The network is {results['machine']['network']}."
    return Table("Hardware", method, headings, rows, texts=4)


def links(results: Json) -> Table:
    rows = [
        [
            link["from"],
            link["to"],
            figures.scaled(link["round_trip_us"], "µs"),
            figures.scaled(link["byte_rate"], "B/s"),
        ]
        for link in results["links"]
    ]
    return Table("Network", "Measured before the loads.", ["from", "to", "round trip", "one TCP stream"], rows)


def saturation(results: Json) -> Table:
    runs = all_runs(results, "headlines", "cores", peers.PART)
    rows = [[title, server, bottleneck.verdict(bottleneck.medians(each))] for title, server, each in runs]
    return Table("What saturated", SATURATION_METHOD, ["workload", "server", "saturated"], rows, texts=3)


def use(results: Json) -> Table:
    rows = []
    for title, server, runs in all_runs(results, "headlines", "cores", peers.PART):
        found = bottleneck.medians(runs)
        shares = [f"{math.floor(100 * found[each]['share'])} %" if each in found else "–" for each in RESOURCES]
        rows.append([title, server, *shares])
    headings = ["workload", "server", *(heading for heading, _ in RESOURCES.values())]
    return Table("What was in use", USE_METHOD, headings, rows)


def headline_charts(results: Json) -> list[Chart]:
    def chart(title: str, about: str, figure: Figure) -> Chart:
        groups: dict[str, list[Bar]] = {}
        for workload, server, runs in all_runs(results, "headlines"):
            if values := [value * SCALES.get(figure.unit, 1) for value in figures.values(runs, figure.path)]:
                median = statistics.median(values)
                bar = Bar(report.style(results, server), server, median, median_and_range([median], figure.unit))
                groups.setdefault(workload, []).append(bar)
        return bars(title, about, groups, own_scale=True)

    return [
        chart("Throughput", "longer is better; each workload has its own scale", plan.RATE),
        chart(plan.CPU.title, "shorter is better", plan.CPU),
    ]


def paced_runs(results: Json) -> dict[str, list[Json]]:
    found: dict[str, list[Json]] = {}
    for _, server, runs in all_runs(results, "latency"):
        found.setdefault(server, []).extend(runs)
    return {server: sorted(runs, key=lambda run: run["offered"]) for server, runs in found.items()}


def latency_charts(results: Json) -> Iterator[Chart]:
    for figure in (plan.P50, plan.P90, plan.P99):

        def points(runs: list[Json], figure: Figure = figure) -> Iterator[Point]:
            for run in runs:
                tip = f"{digits(run['offered'])}/s offered, {cell(run, plan.RATE)} served, {cell(run, figure)}"
                yield run["offered"], run[figure.path], tip

        axes = Axis("pod updates offered per second", "log", report.short), report.LATENCY
        yield lines(figure.title, "", *axes, report.drawn(results, paced_runs(results), points))


def latency_table(results: Json) -> Table:
    shown = (plan.RATE, plan.P50, plan.P90, plan.P99)
    rows = [
        [server, bottleneck.verdict(run["shares"]), f"{digits(run['offered'])}/s", *(cell(run, each) for each in shown)]
        for server, runs in paced_runs(results).items()
        for run in runs
    ]
    return Table("Latency in figures", "", ["server", "saturated", "offered", "served", "p50", "p90", "p99"], rows)


def core_charts(results: Json) -> Iterator[Chart]:
    def points(measured: list[Json]) -> Iterator[Point]:
        for about in measured:
            for run in about["runs"][OURS]:
                tip = (
                    f"--cores={about['cores']}: {cell(run, plan.RATE)}; saturated: {bottleneck.verdict(run['shares'])}"
                )
                yield about["cores"], run["rate"], tip

    across = Axis("--cores of each member", show=lambda count: "" if count % 1 else f"{count:g}")
    up = Axis("calls per second", show=report.short)
    for load in plan.SCALED:
        measured = [about for name, about in workloads(results, "cores").items() if name.startswith(f"{load.name}-")]
        note = "a member has only one CPU here, so there is one point" if len(measured) == 1 else ""
        yield lines(load.title, note, across, up, report.drawn(results, {OURS: measured}, points))


def checks(results: Json) -> str:
    held = [check["check"] for check in results["checks"] if check["holds"]]
    failed = [check["check"] for check in results["checks"] if not check["holds"]]
    listed = "".join(f'<li class="failed-text">{escape(text)}</li>' for text in failed)
    about = (
        "The load generator fails if a call fails, if a watch loses or reorders an event, or if the revision does not "
        "rise by exactly its puts. Besides, every member is asked for its keys or its revision."
    )
    programs = [f"{name}: SHA-256 {digest}" for name, digest in results["programs"].items()]
    commands = [results["settings"]["command"], *(about["command"] for about in results["servers"].values())]
    return (
        f"{report.heading('That the work was done', about)}"
        f"<p>{len(held)} of {len(results['checks'])} checks hold.</p><ul>{listed}</ul>"
        f"{report.details('What was checked', held)}"
        f"{report.heading('Commands', 'The benchmark, the first member of each server, and the programs.')}"
        f"<pre>{escape(chr(10).join([*commands, *programs]))}</pre>"
    )


def html(results: Json) -> str:
    def sheet(table: Table) -> str:
        return str(report.sheet(results, table)) if table.rows else ""

    latency = (
        "Pod updates arrive on a schedule, at 100 a second and at shares of each server's own full load. Latency "
        "counts from when an update was due. To the right and low is better."
    )
    cores = "Each member of ringd is confined to as many CPUs as it has cores. Physical cores are taken first."
    sections = [
        sheet(hardware(results)),
        report.section("Throughput and what it costs", "Medians of the rounds.", headline_charts(results)),
        sheet(plan.HEADLINES.table(results)),
        report.section("Latency against offered load", latency, latency_charts(results)),
        report.section("Throughput against --cores", cores, core_charts(results)),
        *map(sheet, peer_tables(results)),
        sheet(saturation(results)),
        sheet(use(results)),
        sheet(latency_table(results)),
        sheet(links(results)),
        checks(results),
    ]
    title = f"{OURS} against {results['references'][-1]} on {', '.join(results['hosts'])}"
    return str(report.document(title, opening(results), sections, "scripts/bench hosts"))


def terminal(results: Json) -> str:
    shown = (plan.HEADLINES.table(results), latency_table(results), *peer_tables(results), saturation(results))
    notes = "\n".join([io_driver_line(results), *warnings(results)])
    return "\n\n".join([*(tables.text_table(table) for table in shown if table.rows), notes])
