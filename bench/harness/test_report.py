"""Tests of the report of `scripts/bench hosts`, from stored results: its pictures, and how a browser takes the page.

The browser is Chromium or Chrome, headless. Where there is none the page is parsed only, and the test says so.
"""

import html.parser
import json
import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

from . import charts
from .hosts import plan
from .hosts.page import html as page_of

STORED = pathlib.Path(__file__).resolve().parent / "testdata/results.json"
BROWSERS = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
BROWSER_SECONDS = 120
# Run in the browser after the page: what of it is drawn.
PROBE = """<script>
addEventListener("load", () => {
  const size = (mark) => { const box = mark.getBBox(); return box.width + box.height; };
  const inks = (chart) => {
    const card = getComputedStyle(chart.closest("figure")).backgroundColor;
    const ink = (mark) => getComputedStyle(mark)[mark.tagName === "polyline" ? "stroke" : "fill"];
    const shown = (mark) => size(mark) > 0 && ![card, "none", "rgba(0, 0, 0, 0)"].includes(ink(mark));
    const marks = [...chart.querySelectorAll("polyline, rect.bar, circle.dot")];
    return { marks: marks.length, shown: marks.filter(shown).length, inks: new Set(marks.map(ink)).size };
  };
  const look = () => [...document.querySelectorAll("svg.chart")].map((chart) => ({
    name: chart.getAttribute("aria-label"),
    width: chart.getBoundingClientRect().width,
    height: chart.getBoundingClientRect().height,
    servers: chart.closest("figure").querySelectorAll(".legend span").length,
    ...inks(chart),
  }));
  let charts = look();
  document.getElementById("theme").click();
  charts = [...charts, ...look()];
  const found = document.createElement("pre");
  found.id = "probe";
  found.textContent = JSON.stringify({
    charts, theme: document.documentElement.dataset.theme || null,
    tooWide: document.documentElement.scrollWidth > document.documentElement.clientWidth,
  });
  document.body.append(found);
});
</script>"""


def stored():
    return json.loads(STORED.read_text())


def browse(page, width=1280):
    """Opens a page; the document it became and what was said on the console. None without a browser."""
    program = next((found for found in map(shutil.which, BROWSERS) if found), None)
    if program is None:
        return None
    with tempfile.TemporaryDirectory() as folder:
        path = pathlib.Path(folder) / "page.html"
        path.write_text(page)
        command = [program, "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]
        command += [f"--user-data-dir={folder}/profile", f"--window-size={width},1000"]
        command += ["--enable-logging=stderr", "--dump-dom", path.as_uri()]
        run = subprocess.run(command, capture_output=True, text=True, timeout=BROWSER_SECONDS)
    console = [line for line in run.stderr.splitlines() if "CONSOLE" in line]
    return run.stdout, console


class Marks(html.parser.HTMLParser):
    """The charts of a page, each with its marks, and what the page would fetch."""

    def __init__(self, page):
        super().__init__()
        self.charts, self.fetched, self.open = [], [], []
        self.feed(page)

    def handle_starttag(self, tag, attributes):
        attributes = dict(attributes)
        self.fetched += [attributes[key] for key in ("src", "href") if key in attributes]
        if tag == "svg" and attributes.get("class") == "chart":
            self.charts.append((attributes["aria-label"], []))
        elif tag in ("polyline", "rect", "circle") and self.charts:
            self.charts[-1][1].append((tag, attributes))
        if tag not in ("meta", "link", "br"):
            self.open.append(tag)

    def handle_startendtag(self, tag, attributes):
        self.handle_starttag(tag, attributes)
        self.open.pop()

    def handle_endtag(self, tag):
        assert self.open.pop() == tag, f"</{tag}> closes something else"


class Report(unittest.TestCase):
    def test_every_chart_has_marks_of_some_size_and_nothing_is_fetched(self):
        page = Marks(page_of(stored()))
        self.assertEqual(page.open, [])
        self.assertEqual(page.fetched, ["data:,"])
        self.assertGreater(len(page.charts), 5)
        for name, marks in page.charts:
            self.assertTrue(any(large(tag, attributes) for tag, attributes in marks), name)
            for _, attributes in marks:
                drawn = " ".join(value for key, value in attributes.items() if key not in ("data-tip", "class"))
                self.assertNotRegex(drawn, "nan|inf|None", name)

    def test_the_kinds_of_pictures_are_all_there(self):
        names = [name for name, _ in Marks(page_of(stored())).charts]
        scaled = [load.title for load in plan.SCALED]
        self.assertEqual(names, ["Throughput", plan.CPU.title, "p50", "p90", "p99", *scaled])

    def test_a_browser_takes_it_without_a_complaint_and_draws_it(self):
        page = page_of(stored()).replace("</body>", PROBE + "</body>")
        for width in (1280, 500):
            seen = browse(page, width)
            if seen is None:
                self.skipTest("no Chromium or Chrome here: the page was parsed (above), not opened")
            document, console = seen
            self.assertEqual(console, [])
            found = json.loads(html.unescape(re.search('<pre id="probe">(.*?)</pre>', document).group(1)))
            # In the light and in the dark.
            self.assertEqual(len(found["charts"]), 2 * len(Marks(page).charts))
            for chart in found["charts"]:
                self.assertGreater(chart["marks"], 0, chart)
                self.assertEqual(chart["shown"], chart["marks"], chart)
                self.assertEqual(chart["inks"], chart["servers"], chart)
                self.assertGreater(chart["width"], 200, chart)
                self.assertGreater(chart["height"], 20, chart)
            self.assertIn(found["theme"], ("dark", "light"))
            self.assertFalse(found["tooWide"], f"at {width} the page scrolls sideways")

    def test_a_page_with_a_mistake_is_told(self):
        seen = browse("<!doctype html><body><script>document.nothing.more</script></body>")
        if seen is None:
            self.skipTest("no Chromium or Chrome here")
        self.assertEqual(len(seen[1]), 1)

    def test_what_people_name_is_escaped(self):
        results = stored()
        next(iter(results["hosts"].values()))["cpu"] = "<script>alert(1)</script>"
        self.assertNotIn("<script>alert", page_of(results))

    def test_results_with_holes_make_a_page(self):
        results = stored()
        for group in ("headlines", "latency", "cores"):
            del results[group]
        self.assertIn("<h1>", page_of(results))
        self.assertEqual(Marks(page_of(results)).charts, [])

    def test_it_says_when_the_figures_are_worth_nothing(self):
        results = stored()
        self.assertNotIn('class="warning"', page_of(results))
        results["settings"]["form"] = "quick"
        self.assertIn("smoke run", page_of(results))
        results["checks"].append({"check": "something", "holds": False})
        self.assertIn("1 checks failed", page_of(results))


def large(tag, attributes):
    """Whether a mark covers some of the picture."""
    if tag == "rect":
        return float(attributes["width"]) > 0 and float(attributes["height"]) > 0
    if tag == "circle":
        return float(attributes["r"]) > 0
    return len(set(attributes["points"].split())) > 1


class Axes(unittest.TestCase):
    def test_ticks_lie_within_the_axis(self):
        for kind, values in (
            ("linear", (0, 7)),
            ("log", (3, 4e5)),
        ):
            axis = charts.Axis("", kind, str)
            low, high = charts.bounds(axis, values)
            ticks = axis.ticks(low, high)
            self.assertGreater(len(ticks), 2, kind)
            for tick in ticks:
                self.assertTrue(low - 1e-6 <= axis.position(tick) <= high + 1e-6, (kind, tick))

    def test_values_without_a_place_are_left_out(self):
        axis = charts.Axis("", "log", str)
        line = charts.Line(0, "ringd", [(1, 1, ""), (2, 0, ""), (3, None, ""), (10, 5, "last")])
        self.assertEqual(charts.clean(line, axis, axis).points, [(1, 1, ""), (10, 5, "last")])


if __name__ == "__main__":
    unittest.main()
