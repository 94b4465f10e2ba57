"""A run as an SVG: memory, disk, file descriptors and p99 over time, with the faults."""

import math
from dataclasses import dataclass

from .faults import SURVIVOR
from .verdicts import MIB, PROCESSES, WINDOW_SECONDS, Results

WIDTH, HEIGHT = 880, 760
LEFT, RIGHT, TOP = 56, 860, 100
PANEL_HEIGHT, PANEL_PITCH = 120, 164
COLOURS = dict(zip(PROCESSES, ("#08306b", "#4292c6", "#9ecae1", "#009e73", "#e69f00", "#cc79a7"), strict=True))
LABELS = {SURVIVOR: f"{SURVIVOR} (never restarted)", "standby": "standby cluster"}
INK, GRID, PERIOD, FAULT = "#222", "#ddd", "#f3f3f3", "#d55e00"
RESOURCES = (
    ("memory", "Resident memory, MiB", MIB),
    ("disk", "Disk, MiB, without the corrupt files that repairs set aside", MIB),
    ("descriptors", "File descriptors", 1),
)


def text(x: float, y: float, content: str, anchor: str = "start", weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-weight="{weight}">{content}</text>'


def box(x: float, y: float, width: float, height: float, colour: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height}" fill="{colour}"/>'


def dot(x: float, y: float, colour: str) -> str:
    return f'<circle cx="{x:.1f}" cy="{y:.1f}" r="1.8" fill="{colour}"/>'


def linear_ticks(highest: float, steps_max: int) -> list[float]:
    """Round numbers from zero to at least `highest`."""
    steps = (digit * 10**power for power in range(12) for digit in (1, 2, 5))
    step = next(step for step in steps if step * steps_max >= highest)
    return [step * number for number in range(max(1, math.ceil(highest / step)) + 1)]


def x_of(results: Results, seconds: float) -> float:
    return LEFT + (RIGHT - LEFT) * min(seconds / max(results.seconds, 1), 1)


@dataclass(frozen=True)
class Panel:
    top: int
    ticks: list[float]
    is_logarithmic: bool = False

    def y(self, value: float) -> float:
        low, high = self.ticks[0], self.ticks[-1]
        share = math.log(max(value / low, 1), high / low) if self.is_logarithmic else value / high
        return self.top + PANEL_HEIGHT * (1 - min(share, 1))

    def frame(self, results: Results, title: str) -> list[str]:
        parts = [text(LEFT, self.top - 10, title, weight="bold")]
        for spans, y, height, colour in (
            (results.spans, self.top, PANEL_HEIGHT, PERIOD),
            (results.faults, self.top + PANEL_HEIGHT + 3, 4, FAULT),
        ):
            parts += [box(x_of(results, a), y, x_of(results, b) - x_of(results, a), height, colour) for a, b in spans]
        for tick in self.ticks:
            y_tick = self.y(tick)
            parts += [box(LEFT, y_tick, RIGHT - LEFT, 0.7, GRID), text(LEFT - 6, y_tick + 4, f"{tick:g}", "end")]
        return parts


def resource_panel(results: Results, top: int, resource: str, title: str, unit: int) -> list[str]:
    # The survivor is drawn last, on top.
    lines = {name: results.series(name, resource) for name in reversed(PROCESSES)}
    panel = Panel(top, linear_ticks(max((value / unit for line in lines.values() for _, value in line), default=1), 5))
    parts = panel.frame(results, title)
    for name, line in lines.items():
        points = " ".join(f"{x_of(results, at):.0f},{panel.y(value / unit):.1f}" for at, value in line)
        stroke = f'stroke="{COLOURS[name]}" stroke-width="{2 if name == SURVIVOR else 1}" stroke-linejoin="round"'
        parts.append(f'<polyline fill="none" {stroke} points="{points}"/>')
    return parts


def latency_panel(results: Results, top: int) -> list[str]:
    panel = Panel(top, [1, 10, 100, 1000, 10_000], is_logarithmic=True)
    parts = panel.frame(results, f"p99 of all calls in each {WINDOW_SECONDS} s, ms")
    for x, colour, label in ((RIGHT - 200, INK, "between faults"), (RIGHT - 85, FAULT, "with a fault")):
        parts += [dot(x, top - 14, colour), text(x + 7, top - 10, label)]
    for window in results.of("window"):
        colour = INK if results.is_calm(window) else FAULT
        parts.append(dot(x_of(results, results.offset(window)), panel.y(window["p99_us"] / 1000), colour))
    return parts


def legend() -> list[str]:
    entries = [*((LABELS.get(name, name), COLOURS[name]) for name in PROCESSES), ("fault and recovery", FAULT)]
    parts = []
    x = float(LEFT)
    for label, colour in entries:
        parts += [box(x, 48, 16, 4, colour), text(x + 21, 54, label)]
        x += 44 + 6.4 * len(label)
    return parts


def svg(results: Results) -> str:
    minutes = results.seconds / 60
    title = f"{minutes:.0f} minutes of Kubernetes traffic with {len(results.faults)} faults"
    parts = [f"<title>{title}</title>", box(0, 0, WIDTH, HEIGHT, "#fff")]
    parts += [f'<g font-size="16">{text(LEFT, 28, title, weight="bold")}</g>', *legend()]
    for number, resource in enumerate(RESOURCES):
        parts += resource_panel(results, TOP + number * PANEL_PITCH, *resource)
    top = TOP + len(RESOURCES) * PANEL_PITCH
    parts += latency_panel(results, top)
    y = top + PANEL_HEIGHT + 22
    ticks = (tick for tick in linear_ticks(minutes, 8) if tick <= minutes)
    parts += [text(x_of(results, 60 * tick), y, f"{tick:g}", "middle") for tick in ticks]
    parts.append(text(LEFT, y + 17, "minutes"))
    for label, span in zip(("early period", "late period"), results.spans, strict=True):
        parts.append(text(x_of(results, sum(span) / 2), y + 17, label, "middle"))
    style = f'viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}" font-family="sans-serif" font-size="12" fill="{INK}"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" role="img" {style}>', *parts, "</svg>\n"])
