"""The headline figures as SVG: a panel for each, with two bars on a linear scale from zero."""

from html import escape

from ..figures import Json, median_and_range
from . import report

COLUMNS, PANEL_WIDTH, PANEL_HEIGHT = 2, 430, 94
MARGIN, HEADER_HEIGHT = 20, 68
LABEL_WIDTH, BAR_WIDTH, BAR_HEIGHT = 40, 280, 15
BARS = (("ringd", "#1565c0"), ("etcd", "#9aa4af"))
BOLD, MUTED = 'font-size="14" font-weight="bold"', 'fill="#57606a"'


def text(x: float, y: float, contents: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(contents)}</text>'


def panel(headline: report.Headline, values: list[float]) -> list[str]:
    direction = "higher" if headline.is_higher_better else "lower"
    parts = [
        text(0, 12, headline.figure.title, BOLD),
        text(0, 29, f"{headline.condition}; {direction} is better", MUTED),
    ]
    for row, (value, (name, colour)) in enumerate(zip(values, BARS, strict=True)):
        y = 37 + row * (BAR_HEIGHT + 4)
        width = BAR_WIDTH * value / (max(values) or 1)
        parts += [
            text(0, y + 12, name),
            f'<rect x="{LABEL_WIDTH}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT}" fill="{colour}"/>',
            text(LABEL_WIDTH + width + 6, y + 12, median_and_range([value], headline.figure.unit)),
        ]
    return parts


def svg(results: Json) -> str:
    medians = report.medians(results)
    width = 2 * MARGIN + COLUMNS * PANEL_WIDTH
    height = HEADER_HEIGHT + (len(medians) + COLUMNS - 1) // COLUMNS * PANEL_HEIGHT
    title = f"{' and '.join(report.servers(results))} on one machine with {results['machine']['cores']} cores"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" '
        'role="img" font-family="Helvetica, Arial, sans-serif" font-size="12" fill="#1f2328">',
        f"<title>{escape(title)}</title>",
        '<rect width="100%" height="100%" fill="white"/>',
        text(MARGIN, 28, title, 'font-size="17" font-weight="bold"'),
        text(
            MARGIN, 47, "Medians of three rounds unless stated. Each panel has its own linear scale from zero.", MUTED
        ),
    ]
    for index, (headline, values) in enumerate(medians.items()):
        row, column = divmod(index, COLUMNS)
        position = f"{MARGIN + column * PANEL_WIDTH} {HEADER_HEIGHT + row * PANEL_HEIGHT}"
        parts += [f'<g transform="translate({position})">', *panel(headline, values), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
