"""The results as Markdown. Pure functions."""

import statistics
from dataclasses import dataclass, replace
from decimal import ROUND_DOWN, Context

from .. import charts, figures, peer_loads, tables
from ..figures import OURS, OURS_ON_EPOLL, SCALES, Figure, Json, digits, markdown_table
from ..peers import PEERS
from ..repeatable import CONNECTIONS, paired_ratios, steal_note
from . import ladder, plan
from .saturation import is_saturated


@dataclass(frozen=True)
class Group:
    """The rows of one workload. In the title, `{load}` stands for the load that the step has chosen."""

    step: str
    title: str
    figures: tuple[Figure, ...]
    ours: str = OURS


@dataclass(frozen=True)
class Headline:
    """A row of the README and a panel of the chart. The condition may have `{load}`, like a group's title."""

    step: str
    figure: Figure
    condition: str
    is_higher_better: bool = False


def fault_figures(client: str) -> tuple[Figure, ...]:
    return Figure("failed writes", f"{client}.failed_puts", ""), Figure("slowest call", f"{client}.slowest_us", "ms")


def percentiles(prefix: str = "") -> tuple[Figure, ...]:
    return tuple(Figure(name, f"{prefix}{name}_us", "ms") for name in ("p50", "p99"))


def read_figures(case: str) -> tuple[Figure, ...]:
    return Figure("p50", f"{case}.read_p50_us", "ms"), Figure("CPU", f"{case}.server_busy", "%")


RATE = Figure("updates", "rate", "/s")
STORED = f"{digits(plan.STORED_PODS)} pods"
# By the name of their region in PERF.md.
GROUPS = {
    "load": (
        Group("reads", "Consistent GET, one quiet resource, {load}", read_figures("get")),
        Group("reads", "With 50 resources, three apiservers", read_figures("many")),
        Group("pods", f"{digits(plan.PODS)} pods, full load", (RATE,)),
        Group("pods", "With ringd on epoll", (RATE,), OURS_ON_EPOLL),
        Group("incompressible", "With incompressible pods", (RATE,)),
        Group("mixed", "One get per update, full load", (RATE, Figure("gets", "get_rate", "/s"))),
        Group("watches", f"{plan.WATCHES} watches, full load", (Figure("events", "event_rate", "/s"),)),
        Group("everyday", "Pods at {load}", (*percentiles(), Figure("CPU", "server_busy", "%"))),
    ),
    "faults": (
        Group("killed", "Leader killed, a follower's client", fault_figures("follower")),
        Group("killed", f"Its own client, restart after {plan.DOWN_SECONDS} s", fault_figures("own")),
        Group("frozen", "Leader frozen, a follower's client", fault_figures("follower")),
        Group("rolling", "Rolling restart, three endpoints", fault_figures("all")),
    ),
    "member": (
        Group(
            "flood", "Quiet client's updates, alone", (*percentiles("none."), Figure("CPU", "none.server_busy", "%"))
        ),
        Group("flood", "Beside a flood of writes", percentiles("writes.")),
        Group(
            "store",
            STORED,
            (
                Figure("RSS after restart and reads", "rss_bytes", "MiB"),
                Figure("disk without WAL", "store_bytes", "MiB"),
                Figure("restart", "start_seconds", "s"),
                Figure("first start on etcd's data", "import.start_seconds", "s"),
            ),
        ),
    ),
}
LARGE_FIGURES = (
    Figure("nodes sustained", "node_count", ""),
    Figure("heartbeat p99", "heartbeats.p99_us", "ms"),
    Figure("event delay p99", "event_delay.p99_us", "ms"),
    Figure("CPU", "server_busy", "%"),
    Figure("peak RSS", "rss_bytes", "MiB"),
    Figure("peak disk", "data_bytes", "MiB"),
    Figure("steal time", "stolen", "%"),
)
LEAD = "ringd's lead"
WITH_TLS = "three members on one core, mutual TLS"
NODES = Figure(f"Simulated nodes of {plan.THREE.pods_per_node} pods of 10 KB", "node_count", "")
POD_UPDATES = Figure("Updates of 10 KB pods", "rate", "/s")
HEADLINES = (
    Headline("three", NODES, "three members and their clients share two cores, mutual TLS", True),
    Headline("pods", POD_UPDATES, WITH_TLS, True),
    Headline("peers-pods", POD_UPDATES, "one member on one core", True),
    Headline("peers-gets", Figure("Gets of pods", "rate", "/s"), "one member on one core", True),
    Headline("peers-pages", Figure("Pages of 500 pods", "rate", "/s"), "one member on one core", True),
    Headline("peers-lone", Figure("Small write, p50", "p50_us", "ms"), "one member, one write at a time"),
    Headline("everyday", Figure("Pod update, p50", "p50_us", "ms"), "three members, {load}"),
    Headline("reads", Figure("Consistent GET, p50", "many.read_p50_us", "ms"), "{load}, 50 resources"),
    Headline("killed", Figure("Slowest call, leader killed", "follower.slowest_us", "ms"), "a follower's client"),
    Headline("store", Figure("Resident memory", "rss_bytes", "MiB"), f"one member, {STORED}, restarted and read"),
)


def servers(results: Json) -> list[str]:
    return [OURS, results["references"][-1]]


def counted_runs(results: Json, step: str, server: str) -> list[Json]:
    """The rounds of a finished step, or the largest trial that was sustained."""
    runs: list[Json] = results["steps"].get(step, {}).get(server, [])
    if step == plan.THREE.name:
        passed = ladder.sustained(runs)
        return [passed] if passed else []
    return runs if step in results["finished"] else []


def with_load(results: Json, step: str, text: str) -> str:
    return text.format(load=results.get("loads", {}).get(step, "unknown load"))


def saturated_steps(results: Json) -> list[str]:
    """The finished steps whose latencies are not known to be those of unsaturated servers."""
    names = [step.name for step in plan.STEPS if isinstance(step, plan.Short) and step.load]
    return [
        name
        for name in names
        if (runs := [run for server in servers(results) for run in counted_runs(results, name, server)])
        and (name not in results.get("loads", {}) or any(map(is_saturated, runs)))
    ]


def headline_runs(results: Json, headline: Headline, server: str) -> list[Json]:
    return [] if headline.step in saturated_steps(results) else counted_runs(results, headline.step, server)


def medians(results: Json) -> dict[Headline, list[float]]:
    """Each server's median in the figure's unit, for the headlines that both servers have."""
    found = {}
    for each in HEADLINES:
        values = [figures.values(headline_runs(results, each, name), each.figure.path) for name in servers(results)]
        if all(values):
            filled = replace(each, condition=with_load(results, each.step, each.condition))
            found[filled] = [statistics.median(rounds) * SCALES.get(each.figure.unit, 1) for rounds in values]
    return found


def lead_cell(runs: list[list[Json]], figure: Figure) -> str:
    """The range of ringd's lead in the rounds, which is below 1 where it loses. A single run has none."""
    ours, theirs = runs
    # Only rates are better when they are higher.
    ratios = paired_ratios(*((ours, theirs) if figure.unit == "/s" else (theirs, ours)), figure.path)
    return f"{cut(min(ratios))}–{cut(max(ratios))}×" if len(ratios) > 1 else "–"


def cut(ratio: float) -> str:
    """Two significant digits, never rounded up."""
    return digits(float(Context(prec=2, rounding=ROUND_DOWN).create_decimal(f"{ratio:.6g}")))


def peer_lead_cell(results: Json, headline: Headline) -> str:
    """The lead over the peer with the best median. There is none unless all peers were measured."""
    runs = {name: headline_runs(results, headline, name) for name in (OURS, *PEERS)}
    best = peer_loads.best(runs, list(PEERS), headline.figure)
    return f"{lead_cell([runs[OURS], runs[best]], headline.figure)} ({best})" if best else "–"


def headline_table(results: Json) -> str:
    rows = []
    for each, values in medians(results).items():
        cells = [figures.median_and_range([value], each.figure.unit) for value in values]
        runs = [headline_runs(results, each, name) for name in servers(results)]
        leads = [lead_cell(runs, each.figure), peer_lead_cell(results, each)]
        rows.append([each.figure.title, each.condition, *cells, *leads])
    return markdown_table(["figure", "condition", *servers(results), "lead over etcd", "over the best peer"], rows)


def headline_image(results: Json) -> str:
    panels = []
    for headline, values in medians(results).items():
        about = f"{headline.condition}; {'higher' if headline.is_higher_better else 'lower'} is better"
        drawn = [
            charts.Bar(style, name, value, f"{name}: {figures.median_and_range([value], headline.figure.unit)}")
            for style, (name, value) in enumerate(zip((OURS, "etcd"), values, strict=True))
        ]
        panels.append(replace(charts.bars(headline.figure.title, "", {about: drawn}, width=420), legend={}))
    title = f"{' and '.join(servers(results))} on one machine with {results['machine']['cores']} cores"
    about = "Node counts are single runs, the rest medians of rounds. "
    about += "Members share one core, or two with the clients for the nodes."
    return charts.image(title, about, panels, columns=2)


def group_table(results: Json, groups: tuple[Group, ...]) -> str:
    rows = []
    for group in groups:
        runs = [counted_runs(results, group.step, name) for name in (group.ours, servers(results)[-1])]
        title = with_load(results, group.step, group.title)
        for figure in group.figures if all(runs) else ():
            rows.append([title, figure.title, *(figures.cell(each, figure) for each in runs), lead_cell(runs, figure)])
    return markdown_table(["workload", "figure", *servers(results), LEAD], rows)


def failure_cell(trials: list[Json]) -> str:
    failed = ladder.smallest_failure(trials)
    if not failed:
        return "none tried"
    extent = f"tried {failed['seconds']:.0f} s" if failed["seconds"] >= 1 else "failed at once"
    return f"{digits(failed['node_count'])} ({extent})"


def large_table(results: Json) -> str:
    names, step = servers(results), plan.THREE.name
    rows = [
        [figure.title, *(figures.cell(counted_runs(results, step, name), figure) for name in names)]
        for figure in LARGE_FIGURES
    ]
    failures = [failure_cell(results["steps"].get(step, {}).get(name, [])) for name in names]
    return markdown_table(["figure", *names], [*rows, ["smallest not sustained", *failures]])


def peer_tables(results: Json) -> str:
    """Empty if no step with the peers has begun."""
    begun = [step.name for step in plan.PEER_STEPS if step.name in results["steps"]]
    measured = {name: results["steps"][name] for name in begun if name in results["finished"]}
    parts = []
    for table in peer_loads.tables(results, measured, "without TLS"):
        parts += [table.method, markdown_table(table.headings, table.rows)]
    errors = [each for each in results["failures"] if each["title"].partition(" ")[0] in begun]
    parts.append("\n".join(f"* {each['title']}: {each['error'].partition('\n')[0]}" for each in errors))
    if unfinished := [name for name in begun if name not in measured]:
        parts.append(f"unfinished steps with the peers: {', '.join(unfinished)}")
    return "\n\n".join(filter(None, parts))


def disturbed_rounds(results: Json) -> str:
    return steal_note({step: sum(runs.values(), []) for step, runs in results["steps"].items()})


def machine_list(results: Json) -> str:
    machine = results["machine"]
    run = f"{machine['time'][:10]}, {results['version']}, {tables.commit_of(results)}"
    lines = [*tables.hardware_lines(results), run]
    if driver := results.get("io_driver"):
        lines.append(f"ringd's I/O driver: {driver}")
    for step, found in results.get("probes", {}).items():
        chosen = ", ".join(f"{name} {CONNECTIONS * each['streams']}" for name, each in found.items())
        lines.append(f"requests in flight for {step}, chosen by probes: {chosen}")
    if saturated := saturated_steps(results):
        lines.append(f"latencies of a saturated server: {', '.join(saturated)}")
    published = [step for step in plan.STEPS if step not in plan.PEER_STEPS]
    if unfinished := [step.name for step in published if step.name not in results["finished"]]:
        lines.append(f"unfinished steps: {', '.join(unfinished)}")
    if results["failures"]:
        lines.append(f"attempts that ended in an error: {', '.join(each['title'] for each in results['failures'])}")
    return "\n".join(f"* {line}" for line in lines)


def perf_regions(results: Json) -> dict[str, str]:
    return {
        "machine": machine_list(results),
        **{name: group_table(results, groups) for name, groups in GROUPS.items()},
        "peers": peer_tables(results),
        "large": large_table(results),
    }
