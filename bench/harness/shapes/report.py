"""Shows the runs as a table, and as a picture."""

from collections.abc import Iterator, Sequence

from ..charts import Chart, element, image
from ..figures import OURS, Json, digits, markdown_table, scaled
from .plan import SCALES, SETTINGS, SHAPES, Cell
from .verdicts import ETCD, flags, ratio

PANELS = {"cpu_seconds": "CPU time of all members", "peak_bytes": "Peak memory of the largest member"}
NAMES_WIDTH, TOP, TILE_WIDTH, TILE_HEIGHT, SETTING_GAP, PANEL_GAP = 205, 64, 38, 19, 6, 14
SETTING_WIDTH = len(SCALES) * TILE_WIDTH + SETTING_GAP
PANEL_WIDTH = len(SETTINGS) * SETTING_WIDTH + PANEL_GAP
# The colour of the ratios up to each bound.
FILLS = ((0.1, "#7fb2f0"), (0.25, "#a6caf5"), (0.5, "#cbe0fa"), (1, "#ebf3fd"), (float("inf"), "#f6b98a"))
NO_RATIO_FILL, FLAG_STROKE = "#e0e4e9", "#c2331f"


def summary(run: Json | None) -> str:
    if not run:
        return "–"
    outcome = run["failure"].splitlines()[0] if "failure" in run else scaled(run["cpu_seconds"], "s")
    return f"{outcome}, {scaled(run['peak_bytes'], 'B')}"


def table(runs: Json, cells: Sequence[Cell]) -> str:
    rows = []
    for cell in cells:
        both = [summary(runs.get(cell.run_name(server))) for server in (OURS, ETCD)]
        rows.append([cell.shape.name, cell.setting.name, digits(cell.size), *both, ", ".join(flags(runs, cell))])
    return markdown_table(["shape", "setting", "size", OURS, ETCD, "flags"], rows)


def tile(runs: Json, cell: Cell, figure: str, x: float, y: float) -> Iterator[str]:
    if (value := ratio(runs, cell, figure)) is None:
        fill = NO_RATIO_FILL
        text = "fails" if "failure" in runs.get(cell.run_name(OURS), {}) else "–"
    else:
        fill = next(colour for bound, colour in FILLS if value <= bound)
        text = f"{max(value, 0.01):.2f}" if value < 10 else f"{value:.0f}"
    stroke = FLAG_STROKE if flags(runs, cell) else ""
    yield element("rect", "tile", x=x + 1, y=y, width=TILE_WIDTH - 2, height=TILE_HEIGHT - 2, fill=fill, stroke=stroke)
    yield element("text", "value", text, x=x + TILE_WIDTH / 2, y=y + 13, text_anchor="middle")


def panel(runs: Json, figure: str, left: float) -> Iterator[str]:
    yield element("text", "caption", PANELS[figure], x=left)
    for column, setting in enumerate(SETTINGS):
        start = left + column * SETTING_WIDTH
        place, *conditions = setting.name.split("-")
        for y, text in ((22, place), (37, ", ".join(conditions))):
            yield element("text", "value", text, x=start + TILE_WIDTH, y=y, text_anchor="middle")
        for at, scale in enumerate(SCALES):
            x = start + at * TILE_WIDTH
            yield element("text", "label", f"×{scale}", x=x + TILE_WIDTH / 2, y=TOP - 7, text_anchor="middle")
            for row, shape in enumerate(SHAPES):
                yield from tile(runs, Cell(shape, setting, scale), figure, x, TOP + row * TILE_HEIGHT)


def picture(runs: Json) -> str:
    marks = [element("text", "label", "usual size", x=NAMES_WIDTH - 8, y=TOP - 7, text_anchor="end")]
    for row, shape in enumerate(SHAPES):
        y = TOP + row * TILE_HEIGHT + 13
        marks.append(element("text", "value", shape.name.replace("-", " "), y=y))
        marks.append(element("text", "label", digits(shape.usual), x=NAMES_WIDTH - 8, y=y, text_anchor="end"))
    for at, figure in enumerate(PANELS):
        marks += panel(runs, figure, NAMES_WIDTH + at * PANEL_WIDTH)
    size = (NAMES_WIDTH + len(PANELS) * PANEL_WIDTH - PANEL_GAP, TOP + len(SHAPES) * TILE_HEIGHT)
    about = (
        "Blue is less than etcd, and orange is more. A red frame marks a flagged cell, and a dash one that etcd fails."
    )
    return image("ringd's cost divided by etcd's", about, [Chart("", "", {}, size, "".join(marks))])
