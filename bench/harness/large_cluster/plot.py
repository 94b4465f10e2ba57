"""The results as one standalone SVG image: the search, and the latency, memory and disk of the phases over time."""

from html import escape
from statistics import median

from ..charts import HEIGHT, LEFT, WIDTH, Axis, Line, lines
from ..figures import digits
from ..objects import Json
from .parts import PHASES, RINGD
from .search import P99_LIMIT_US, by_size
from .store import GIB

LEGEND_HEIGHT, LEGEND_SPACING, MARGIN = 26, 130, 12
COLORS = ("#0b62d6", "#d9660a", "#7d55c7", "#5b6673")
LIMIT_STYLE = 3
STYLE = (
    "text{font:12px sans-serif;fill:#1b2129}.grid{stroke:#e8ebef}.axis,.mark{stroke:#5b6673}"
    ".mark,.line.s3{stroke-dasharray:3 4}.line{fill:none;stroke-width:1.5;stroke-linejoin:round}"
    + "".join(f".line.s{style}{{stroke:{color}}}.dot.s{style}{{fill:{color}}}" for style, color in enumerate(COLORS))
)
Point = tuple[float, float | None]
Panel = tuple[str | None, list[Line]]


def limit_line(drawn: list[Line]) -> Line:
    xs = [x for line in drawn for x, _ in line.points]
    points = [(x, P99_LIMIT_US / 1e3) for x in (min(xs), max(xs))] if xs else []
    return Line(LIMIT_STYLE, "limit", points, {}, dots=False)


def worst_p99_ms(run: Json) -> float:
    return float(max(run["heartbeats"]["p99_us"], run["event_delay"]["p99_us"])) / 1e3


def search_panel(searches: Json) -> Panel:
    drawn = []
    for style, (name, runs) in enumerate(searches.items()):
        points = [(nodes, median(map(worst_p99_ms, rounds))) for nodes, rounds in by_size(runs).items()]
        drawn.append(Line(style % LIMIT_STYLE, name, points, {}))
    drawn.append(limit_line(drawn))
    y_axis = Axis("p99 of heartbeats or event delay, whichever is higher, in ms", "log", digits)
    return lines("The search", Axis("nodes", "log", digits), y_axis, drawn), drawn


def timeline(runs: list[Json], field: str, unit: float) -> list[Point]:
    """A field of the rounds' time series, one round after the other, over minutes."""
    points: list[Point] = []
    start = 0.0
    for run in runs:
        points += [((start + at["t"]) / 60, None if at[field] is None else at[field] / unit) for at in run["series"]]
        start += run["seconds"]
    return points


def time_panels(results: Json) -> list[Panel]:
    phases = [phase for phase in PHASES if RINGD in results.get(phase, {})]
    runs = [run for phase in phases for run in results[phase][RINGD]]
    if not runs:
        return []
    starts = [sum(earlier["seconds"] for earlier in runs[:index]) / 60 for index in range(len(runs))]
    # The rounds are too short for labels of their own.
    marks = [(start, "") for start in starts[1:]]
    x_axis = Axis(f"minutes of {RINGD}'s rounds: {', then '.join(phases)}", "linear", digits)

    def drawn(unit: float, fields: dict[str, str]) -> list[Line]:
        named = enumerate(fields.items())
        return [Line(style, name, timeline(runs, field, unit), {}, dots=False) for style, (name, field) in named]

    latency = drawn(1e3, {"heartbeats": "heartbeat_p99_us", "event delay": "event_p99_us"})
    latency.append(limit_line(latency))
    size = drawn(GIB, {"RSS": "rss_bytes", "data directory": "data_bytes"})
    nodes = f"{digits(runs[0]['node_count'])} nodes"
    return [
        (lines("Latency", x_axis, Axis(f"{nodes}: p99 in ms", "log", digits), latency, marks), latency),
        (lines("Memory and disk", x_axis, Axis(f"{nodes}: GiB", "linear", digits), size, marks), size),
    ]


def legend(drawn: list[Line]) -> str:
    entries = []
    for index, line in enumerate(drawn):
        x, y = LEFT + index * LEGEND_SPACING, HEIGHT + 8
        entries.append(f'<line class="line s{line.style}" x1="{x}" x2="{x + 18}" y1="{y}" y2="{y}"/>')
        entries.append(f'<text x="{x + 24}" y="{y + 4}">{escape(line.name)}</text>')
    return "".join(entries)


def svg(results: Json) -> str | None:
    """The image, or None if the results have nothing to plot."""
    panels = [search_panel(results["search"])] if "search" in results else []
    panels += time_panels(results)
    groups: list[str] = []
    for chart, drawn in panels:
        if chart:
            sized = chart.replace("<svg ", f'<svg width="{WIDTH}" height="{HEIGHT}" ', 1)
            top = MARGIN + len(groups) * (HEIGHT + LEGEND_HEIGHT + MARGIN)
            groups.append(f'<g transform="translate({MARGIN} {top})">{sized}{legend(drawn)}</g>')
    if not groups:
        return None
    width, height = WIDTH + 2 * MARGIN, MARGIN + len(groups) * (HEIGHT + LEGEND_HEIGHT + MARGIN)
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">'
        f'<style>{STYLE}</style><rect width="{width}" height="{height}" fill="#fff"/>{"".join(groups)}</svg>\n'
    )
