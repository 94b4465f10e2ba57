"""SVG: lines over two axes, grouped bars. Colours are classes (`s0`, `s1`, ...), so that the page's theme decides."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from html import escape

from .figures import digits

WIDTH, HEIGHT = 560, 320
LEFT, RIGHT, TOP, BOTTOM = 62, 36, 30, 46
TICKS_WANTED = 5
BAR, GAP, GROUP_GAP, NAME_LINE = 13, 3, 14, 18
# An image has no page whose theme could colour it.
COLOURS = ("#0b62d6", "#d9660a", "#7d55c7", "#2c8c6b", "#cc79a7", "#56b4e9", "#5b6673")
GREY = len(COLOURS) - 1
MARGIN, HEADER = 20, 68
IMAGE_STYLE = (
    "text{font:12px Helvetica,Arial,sans-serif;fill:#1b2129}.title,.caption{font-weight:bold;font-size:14px}"
    ".title{font-size:17px}.label,.name,.tick{fill:#57606a}.grid{stroke:#e0e4e9}.axis{stroke:#5b6673}"
    ".page{fill:#fff}.shade{fill:#f3f3f3}.event{fill:#c2331f}.dot{r:2px}"
    + "".join(f".s{style}{{fill:{colour}}}.line.s{style}{{stroke:{colour}}}" for style, colour in enumerate(COLOURS))
    + ".line{fill:none;stroke-width:1.3;stroke-linejoin:round}"
)
Span = tuple[float, float]
# x, y and a tip. A point with a tip gets a dot.
Point = tuple[float, float | None, str]


@dataclass(frozen=True)
class Axis:
    """`kind` is linear or log; `show` makes a tick's text."""

    label: str
    kind: str = "linear"
    show: Callable[[float], str] = digits

    def position(self, value):
        """Where a value lies before scaling; None where the axis has no place for it."""
        if value is None or not math.isfinite(value):
            return None
        if self.kind == "log":
            return math.log10(value) if value > 0 else None
        return value

    def ticks(self, low, high):
        """Values to mark between two positions."""
        if self.kind == "log":
            return log_ticks(low, high)
        return linear_ticks(low, high)


def linear_ticks(low, high):
    step = nice((high - low) / TICKS_WANTED or 1)
    first = math.ceil(low / step - 1e-9)
    return [number * step for number in range(first, math.floor(high / step + 1e-9) + 1)]


def nice(step):
    """The step rounded up to 1, 2 or 5 times a power of ten."""
    power = 10 ** math.floor(math.log10(step))
    return next(factor * power for factor in (1, 2, 5, 10) if factor * power >= step * (1 - 1e-9))


def log_ticks(low, high):
    decades = range(math.floor(low), math.ceil(high) + 1)
    factors = (1, 2, 5) if high - low <= 2 else (1,)
    if high - low > 6:
        decades = [decade for decade in decades if decade % 2 == 0]
    values = [factor * 10.0**decade for decade in decades for factor in factors]
    return [value for value in values if low - 1e-9 <= math.log10(value) <= high + 1e-9]


def bounds(axis, values):
    """The positions an axis runs from and to: some room, zero for linear ones, whole decades or halves for log ones."""
    placed = [axis.position(value) for value in values]
    low, high = min(placed), max(placed)
    if axis.kind == "log":
        low, high = math.floor(low * 3 - 0.2) / 3, math.ceil(high * 3 + 0.2) / 3
        return (low, high) if high - low >= 1 else (low, low + 1)
    high = high or 1
    return min(0, low), high + 0.06 * abs(high)


@dataclass(frozen=True)
class Line:
    style: int
    name: str
    points: Sequence[Point]
    is_joined: bool = True


@dataclass(frozen=True)
class Bar:
    style: int
    name: str
    value: float | None
    text: str


@dataclass(frozen=True)
class Chart:
    """For a card of a page or a panel of an image. It is false if there was nothing to draw."""

    title: str
    about: str
    # The style of each name.
    legend: dict[str, int]
    size: Span
    marks: str

    def __bool__(self) -> bool:
        return bool(self.marks)


def element(tag: str, kind: str, contents: str = "", **attributes: float | str) -> str:
    values = {name: escape(value) if isinstance(value, str) else f"{value:.1f}" for name, value in attributes.items()}
    listed = "".join(f' {name.replace("_", "-")}="{value}"' for name, value in values.items() if value)
    return f'<{tag} class="{kind}"{listed}>{escape(contents)}</{tag}>'


def lines(
    title: str, about: str, x_axis: Axis, y_axis: Axis, drawn: Sequence[Line],
    shaded: Sequence[Span] = (), events: Sequence[Span] = (), size: Span = (WIDTH, HEIGHT),
) -> Chart:
    """The spans of `events` are marked below the x axis."""
    drawn = [kept for line in drawn if (kept := clean(line, x_axis, y_axis)).points]
    if not drawn:
        return Chart(title, about, {}, size, "")
    base = size[1] - BOTTOM
    xs = bounds(x_axis, [x for line in drawn for x, _, _ in line.points] + [end for _, end in shaded])
    ys = bounds(y_axis, [y for line in drawn for _, y, _ in line.points])
    across, up = scale(x_axis, xs, LEFT, size[0] - RIGHT), scale(y_axis, ys, base, TOP)
    parts = [
        element("rect", kind, x=across(begin), y=y, width=across(end) - across(begin), height=height)
        for kind, spans, y, height in (("shade", shaded, TOP, base - TOP), ("event", events, base + 2, 3))
        for begin, end in spans
    ]
    parts += frame(x_axis, y_axis, xs, ys, across, up, size)
    # The first line is drawn last, on top.
    for line in reversed(drawn):
        is_joined = line.is_joined and len(line.points) > 1
        if is_joined:
            path = " ".join(f"{across(x):.1f},{up(y):.1f}" for x, y, _ in line.points)
            parts.append(element("polyline", f"line s{line.style}", points=path))
        for x, y, tip in line.points:
            if tip or not is_joined:
                tip = tip and f"{line.name}: {tip}"
                parts.append(element("circle", f"dot s{line.style}", cx=across(x), cy=up(y), r=3, data_tip=tip))
    return Chart(title, about, {line.name: line.style for line in drawn}, size, "".join(parts))


def clean(line, x_axis, y_axis):
    """Without the points that an axis has no place for."""
    kept = [(x, y, tip) for x, y, tip in line.points if None not in (x_axis.position(x), y_axis.position(y))]
    return replace(line, points=kept)


def scale(axis, positions, first, last):
    low, high = positions
    return lambda value: first + (axis.position(value) - low) / (high - low) * (last - first)


def frame(x_axis, y_axis, xs, ys, across, up, size):
    """Grid, ticks and the axes' names."""
    right, base = size[0] - RIGHT, size[1] - BOTTOM
    for value in x_axis.ticks(*xs):
        yield element("line", "grid", x1=across(value), x2=across(value), y1=TOP, y2=base)
        yield element("text", "tick", x_axis.show(value), x=across(value), y=base + 18, text_anchor="middle")
    for value in y_axis.ticks(*ys):
        yield element("line", "grid", x1=LEFT, x2=right, y1=up(value), y2=up(value))
        yield element("text", "tick", y_axis.show(value), x=LEFT - 8, y=up(value) + 4, text_anchor="end")
    yield element("line", "axis", x1=LEFT, x2=right, y1=base, y2=base)
    yield element("text", "label", x_axis.label, x=(LEFT + right) / 2, y=size[1] - 8, text_anchor="middle")
    yield element("text", "label", y_axis.label, y=12)


def bars(title: str, about: str, groups: dict[str, list[Bar]], own_scale: bool = False, width: int = WIDTH) -> Chart:
    """Grouped bars that lie, all on one scale or each group on its own."""
    groups = {name: kept for name, each in groups.items() if (kept := [bar for bar in each if bar.value is not None])}
    every = [bar for each in groups.values() for bar in each]
    top, parts = 0, []
    for name, each in groups.items():
        parts.append(element("text", "name", name, y=top + 12))
        top += NAME_LINE
        largest = max(bar.value for bar in (each if own_scale else every)) or 1
        for bar in each:
            length, tip = max(1.5, bar.value / largest * (width - 110)), f"{bar.name}: {name}: {bar.text}"
            parts.append(element("rect", f"bar s{bar.style}", y=top, width=length, height=BAR, rx=2, data_tip=tip))
            parts.append(element("text", "value", bar.text, x=length + 6, y=top + BAR - 2))
            top += BAR + GAP
        top += GROUP_GAP
    return Chart(title, about, {bar.name: bar.style for bar in every}, (width, top - GROUP_GAP + 4), "".join(parts))


def image(title: str, about: str, charts: Sequence[Chart], columns: int = 1) -> str:
    """A file of charts that have one size."""
    parts = [element("text", "title", title, x=MARGIN, y=28), element("text", "label", about, x=MARGIN, y=47)]
    width, height = WIDTH, HEADER
    for index, chart in enumerate(filter(None, charts)):
        row, column = divmod(index, columns)
        caption = NAME_LINE * (2 if chart.legend else 1)
        left = MARGIN + column * (chart.size[0] + MARGIN)
        top = HEADER + caption + row * (caption + chart.size[1] + MARGIN)
        parts += [f'<g transform="translate({left} {top})">', element("text", "caption", chart.title, y=12 - caption)]
        x = 0
        for name, style in chart.legend.items():
            parts.append(element("rect", f"s{style}", x=x, y=-12, width=16, height=4))
            parts.append(element("text", "value", name, x=x + 21, y=-6))
            x += 44 + 6.4 * len(name)
        parts += [chart.marks, "</g>"]
        width, height = max(width, left + chart.size[0] + MARGIN), top + chart.size[1] + MARGIN
    head = f'<svg xmlns="http://www.w3.org/2000/svg" role="img" width="{width}" viewBox="0 0 {width} {height}">'
    head += f"<title>{escape(title)}</title><style>{IMAGE_STYLE}</style>"
    return "\n".join([head, element("rect", "page", width=width, height=height), *parts, "</svg>\n"])
