"""The parts of an HTML page that needs nothing else, with light and dark colours."""

import pathlib
from collections.abc import Callable, Iterable
from html import escape
from typing import Any

from .charts import Axis, Chart, Line, Point
from .figures import Json

HERE = pathlib.Path(__file__).resolve().parent


def document(title, header, sections, command):
    """A page of sections, made by a command."""
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f'<link rel="icon" href="data:,">\n<title>{escape(title)}</title>\n'
        f"<style>\n{(HERE / 'report.css').read_text()}</style>\n</head>\n<body>\n"
        f'<header><div class="bar-top"><h1>{escape(title)}</h1>'
        f'<button id="theme" type="button">Light or dark</button></div>{header}</header>\n<main>'
        + "\n".join(section for section in sections if section)
        + f"\n</main>\n<footer>Made by <code>{escape(command)}</code>. Figures belong to the machine and the commit "
        "named above; ratios carry over better than absolute figures do.</footer>\n"
        f'<div id="tip" role="status"></div>\n<script>\n{(HERE / "report.js").read_text()}</script>\n</body>\n</html>\n'
    )


def servers(results: Json) -> list[str]:
    return [results["ours"], *results["references"]]


def style(results, server):
    """The colour of a server: 0 is ringd's."""
    return servers(results).index(server) % 4


def ordered(results, found):
    """A workload's servers, ringd first."""
    return [(server, found[server]) for server in servers(results) if server in found]


def drawn(results: Json, found: Json, points: Callable[[Any], Iterable[Point]]) -> list[Line]:
    """A line for each server in `found`, from what that has of it."""
    return [Line(style(results, server), server, list(points(each))) for server, each in ordered(results, found)]


def card(chart: Chart) -> str:
    keys = "".join(f'<span><i class="s{style}"></i>{escape(name)}</span>' for name, style in chart.legend.items())
    return (
        f"<figure><figcaption>{escape(chart.title)}<small>{escape(chart.about)}</small></figcaption>"
        f'<div class="legend">{keys}</div><svg class="chart" viewBox="0 0 {chart.size[0]} {chart.size[1]}" '
        f'role="img" aria-label="{escape(chart.title)}">{chart.marks}</svg></figure>'
    )


def heading(title: str, about: str) -> str:
    return f'<h2>{escape(title)}</h2>\n<p class="soft">{escape(about)}</p>\n'


def section(title, about, charts):
    cards = "\n".join(card(chart) for chart in charts if chart)
    return cards and f'{heading(title, about)}<div class="cards">{cards}</div>'


def details(title: str, texts: list[str]) -> str:
    listed = "".join(f"<li>{escape(text)}</li>" for text in texts)
    return listed and f"<details><summary>{title}</summary><ul>{listed}</ul></details>"


def microseconds(value):
    for by, unit in ((1e6, "s"), (1e3, "ms")):
        if value >= by:
            return f"{value / by:g} {unit}"
    return f"{value:g} µs"


def short(value):
    """A count on an axis."""
    for by, unit in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if abs(value) >= by:
            return f"{value / by:g}{unit}"
    return f"{value:g}"


def size(value):
    for by, unit in ((2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB")):
        if value >= by:
            return f"{value / by:.3g} {unit}"
    return f"{value:g} B"


LATENCY = Axis("latency", "log", microseconds)




def sheet(results, table):
    headings, texts = table.headings, table.texts
    head = "".join(f"<th{' class=text' if at < texts else ''}>{escape(text)}</th>" for at, text in enumerate(headings))
    body, before = "", None
    everyone = servers(results)
    for row in table.rows:
        cells = ""
        for at, text in enumerate(row):
            key = f'<i class="key s{style(results, text)}"></i>' if text in everyone else ""
            shown = "" if at == 0 and text == before and text not in everyone else escape(text)
            cells += f"<td{' class=text' if at < texts else ''}>{key}{shown}</td>"
        before = row[0]
        body += f"<tr>{cells}</tr>"
    return f'{heading(table.title, table.method)}<div class="sheet"><table><tr>{head}</tr>{body}</table></div>'
