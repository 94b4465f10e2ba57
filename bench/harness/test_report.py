"""Tests of the report and the tables, from stored results: figures, goals, pictures, and how a browser takes the page.

The browser is Chromium or Chrome, headless. Where there is none the page is parsed only, and the test says so.
"""

import copy
import html.parser
import json
import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

from . import compare, charts, grpc, report, runs, scenarios, stages, summary, tables
from .machine import Failure
from .scenarios import Goal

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
        page = Marks(report.page(stored()))
        self.assertEqual(page.open, [])
        self.assertEqual(page.fetched, ["data:,"])
        self.assertGreater(len(page.charts), 30)
        for name, marks in page.charts:
            self.assertTrue(any(large(tag, attributes) for tag, attributes in marks), name)
            for _, attributes in marks:
                drawn = " ".join(value for key, value in attributes.items() if key not in ("data-tip", "class"))
                self.assertNotRegex(drawn, "nan|inf|None", name)

    def test_the_kinds_of_pictures_are_all_there(self):
        names = [name for name, _ in Marks(report.page(stored())).charts]
        wanted = ["Latency: Durable puts, 512 in flight", "Throughput", "Server CPU for one call", "Calls per second"]
        wanted += ["p99 of each second", "Durable puts arriving on a schedule", "Resident memory", "Data directory"]
        wanted += ["Server CPU", "Memory on top", "Restart"]
        wanted += ["Without writes after the leader's kill -9", "Gaps after the leader's kill -9"]
        wanted += [f"{each.title}: {each.scenarios[0].name}: throughput" for each in scenarios.SWEEPS]
        for name in wanted:
            self.assertIn(name, names)
        # Memory and files both at rest and second by second.
        self.assertEqual([names.count(name) for name in ("Resident memory", "Data directory")], [2, 2])

    def test_a_browser_takes_it_without_a_complaint_and_draws_it(self):
        page = report.page(stored()).replace("</body>", PROBE + "</body>")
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
        results["machine"]["cpu"] = "<script>alert(1)</script>"
        self.assertNotIn("<script>alert", report.page(results))

    def test_results_with_holes_make_a_page(self):
        results = stored()
        for key in ("scenarios", "curves", "sweeps", "checks"):
            results[key] = []
        results.update(loaded={}, restarts={})
        results.pop("versions")
        results["failovers"] = {server: [] for server in results["failovers"]}
        self.assertIn("<h1>", report.page(results))
        self.assertNotIn("Failover", report.page(results))
        self.assertEqual(tables.failover_rows(results), [])
        self.assertIn("## Goals", tables.markdown(results))
        self.assertTrue(tables.terminal(results))

    def test_figures_of_an_older_load_generator_make_a_page(self):
        results = stored()
        for scenario in results["scenarios"]:
            for each in scenario["runs"].values():
                for run in each:
                    for key in ("latency", "series", "p999_us", "puts_rate", "bytes", "server_cpu_us"):
                        run.pop(key, None)
        names = [name for name, _ in Marks(report.page(results)).charts]
        self.assertIn("Latency: Durable puts, 512 in flight", names)
        self.assertNotIn("Calls per second", names)

    def test_it_says_when_the_figures_are_worth_nothing(self):
        results = stored()
        self.assertNotIn('class="warning"', report.page(results))
        results["settings"]["form"] = "quick"
        self.assertIn("smoke run", report.page(results))
        results["checks"].append({"check": "something", "holds": False})
        self.assertIn("1 checks failed", report.page(results))


def large(tag, attributes):
    """Whether a mark covers some of the picture."""
    if tag == "rect":
        return float(attributes["width"]) > 0 and float(attributes["height"]) > 0
    if tag == "circle":
        return float(attributes["r"]) > 0
    return len(set(attributes["points"].split())) > 1


class Figures(unittest.TestCase):
    def test_a_single_put_is_held_against_the_floor_of_its_own_run(self):
        first, later = json.loads(STORED.read_text()), json.loads(STORED.read_text())
        later["scenarios"] = [each for each in later["scenarios"] if each["name"] != "put-1"]
        later["machine"]["bare_server_us"] += 100
        self.assertEqual(summary.write_alone(summary.merged([first, later]))["floor_us"], 303)

    def test_disk_latency_prints_the_rows_that_are_read(self):
        source = (tables.ROOT / "bench/src/bin/disk_latency.rs").read_text()
        for row in compare.DISK_LATENCY_ROWS:
            self.assertIn(f'"{row}"', source)

    def test_a_single_put_may_take_1_3_times_the_floor(self):
        results = json.loads(STORED.read_text())
        put = summary.write_alone(results)["put_us"]
        for ratio, met in ((1.29, True), (1.31, False)):
            results["machine"]["bare_server_us"] = put / ratio
            self.assertEqual(summary.write_alone(results)["met"], met)

    def test_goals_go_by_the_ratio_in_their_direction(self):
        results = {"ours": "ringd", "references": ["etcd"]}
        for goal, ours, met in (
            (Goal("rate", at_least=12), 120, True),
            (Goal("rate", at_least=12), 119, False),
            (Goal("p99_us", at_most=1 / 4), 2.5, True),
            (Goal("p99_us", at_most=1 / 4), 2.6, False),
        ):
            found = {"ringd": {goal.metric: ours}, "etcd": {goal.metric: 10}}
            verdict = summary.verdict("name", "title", goal, found, results)
            self.assertEqual(verdict["against"]["etcd"]["met"], met, (goal, ours))
        self.assertEqual(summary.verdict("name", "title", goal, {}, results)["against"], {})

    def test_ringd_on_epoll_has_a_colour_and_goals_of_its_own(self):
        results = stored()
        ours, other = results["ours"], "ringd on epoll"
        results["also_ours"], results["servers"][other] = [other], results["servers"][ours]
        for scenario in results["scenarios"]:
            if scenario["runs"].get(ours):
                slower = [{**run, "rate": run["rate"] / 100} for run in scenario["runs"][ours]]
                scenario["runs"][other] = slower
        colours = [report.style(results, server) for server in summary.servers(results)]
        self.assertEqual(colours, list(range(len(colours))))
        judged = {goal["title"]: goal["against"] for goal in summary.goals(results)}
        reference = results["references"][0]
        with_ring, without = (judged[title][reference] for title in (scenarios.PUT.title, f"{scenarios.PUT.title}, {other}"))
        self.assertFalse(without["met"])
        self.assertGreater(with_ring["ratio"], 0)
        self.assertIn(other, report.page(results))

    def test_rounds_become_medians(self):
        runs_of = [{"rate": rate, "calls": 100, "latency": [[0.5, rate], [0.9, 9]]} for rate in (1, 30, 2)]
        found = summary.median(runs_of)
        self.assertEqual(found["rate"], 2)
        self.assertEqual(found["latency"], [[0.5, 2], [0.9, 9]])

    def test_what_goes_on_beside_has_figures_of_its_own(self):
        run = {"seconds": 2.0, "rate": 30, "drained_seconds": 1.5, "beside": {"lists": {"byte_rate": 5, "p99_us": 7}}}
        found = summary.derive(run)
        self.assertEqual((found["lists_byte_rate"], found["lists_p99_us"], found["drained_us"]), (5, 7, 1.5e6))
        text = tables.markdown(stored())
        self.assertIn("bytes per second of the lists beside", text)
        self.assertIn("until the last lease had expired", text)

    def test_events_and_bytes_become_rates(self):
        self.assertEqual(summary.derive({"seconds": 2.0, "rate": 30, "puts_rate": 3})["event_rate"], 30)
        self.assertEqual(summary.derive({"seconds": 2.0, "bytes": 40})["byte_rate"], 20)

    def test_of_kills_the_median_and_the_longest_are_judged(self):
        results = stored()

        def against():
            goals = [goal for goal in summary.goals(results) if goal["name"] == "failover"]
            return {goal["metric"]: goal["against"].get("etcd 3.5.1") for goal in goals}

        told = against()
        self.assertEqual(set(told), {"median of the kills", "longest of the kills"})
        self.assertAlmostEqual(told["median of the kills"]["ratio"], 1.025 / 1.3)
        self.assertAlmostEqual(told["longest of the kills"]["ratio"], 1.25 / 1.8)
        self.assertTrue(all(each["met"] for each in told.values()))
        # One long gap is enough.
        results["failovers"]["ringd"][0] = 1.81
        self.assertTrue(against()["median of the kills"]["met"])
        self.assertFalse(against()["longest of the kills"]["met"])
        results["failovers"] = {server: [] for server in results["failovers"]}
        self.assertEqual(list(against().values()), [None, None])

    def test_kills_are_told_with_their_spread_and_drawn_one_by_one(self):
        results = stored()
        self.assertIn(["ringd", "4", "0.99 s", "1.02 s", "1.25 s"], tables.failover_rows(results))
        for text in (tables.markdown(results), tables.terminal(results)):
            self.assertIn("1.25 s", text)
        charts_of = dict(Marks(report.page(results)).charts)
        marks = charts_of["Gaps after the leader's kill -9"]
        self.assertEqual(sum(tag == "circle" for tag, _ in marks), 12)
        tips = [attributes.get("data-tip") for tag, attributes in marks if tag == "circle"]
        self.assertIn("ringd: 1.25 s", tips)

    def test_ratios_read_as_multiples_or_parts(self):
        self.assertEqual(
            [summary.reached(value) for value in (12.34, 1, 0.25, 1234)], ["12.3 ×", "1 ×", "1/4", "1 234 ×"]
        )

    def test_tables_name_the_machine_the_goals_and_what_is_missing(self):
        text = tables.markdown(stored())
        for wanted in (
            "A machine that was made up",
            "| Durable puts, 512 in flight |",
            "≥ 12 ×",
            "not in this ringd-bench",
        ):
            self.assertIn(wanted, text)
        self.assertNotIn(str(runs.ROOT), text)

    def test_a_failed_check_is_in_the_tables(self):
        results = copy.deepcopy(stored())
        results["checks"].append({"check": "keys are there", "holds": False})
        self.assertIn("FAILED: keys are there", tables.markdown(results))

    def test_the_kinds_of_work_that_were_asked_for_are_there(self):
        """Those of etcd's benchmark and of Kubernetes; each in closed loop, and what has to carry a load in open loop."""
        every = [each for stage in scenarios.STAGES for each in stage.scenarios]
        wanted = "put get mixed txn-put txn-mixed stm range watch watch-latency watch-get lease-grant lease-keepalive"
        wanted += " lease-churn lease-flood heartbeats churn list-storm apiserver-restart"
        self.assertEqual(set(wanted.split()) - {each.command for each in every}, set())
        flags = {flag for each in every for flag in each.flags}
        wanted = {"--limit", "--prefix-digits", "--paginate", "--stream", "--consistency", "--compact-interval"}
        self.assertEqual(wanted - flags, set())
        self.assertEqual({each.command for each in every if each.share_of}, {"put", "heartbeats", "list-storm"})
        curves = {each.command for stage in scenarios.STAGES for each in stage.curves}
        self.assertEqual(curves, {"put", "get", "heartbeats"})
        self.assertEqual(len(scenarios.SWEEPS), len({each.name for each in scenarios.SWEEPS}), 6)

    def test_names_are_given_once(self):
        names = [each.name for stage in scenarios.STAGES for each in stage.scenarios]
        self.assertEqual(len(names), len(set(names)))
        metrics = {goal.metric for stage in scenarios.STAGES for each in stage.scenarios for goal in each.goals}
        self.assertLessEqual(metrics, set(scenarios.METRICS))


class Checks(unittest.TestCase):
    def test_a_run_counts_only_with_its_work_done(self):
        run = {"calls": 10, "failed": 0, "revision_rose": 12, "seconds": 1.0}
        self.assertTrue(runs.verify(run, 12)[0])
        self.assertFalse(runs.verify(run, 11)[0])
        self.assertFalse(runs.verify({**run, "failed": 1}, 12)[0])
        self.assertFalse(runs.verify({**run, "calls": 0}, 12)[0])

    def test_a_load_of_watches_has_to_have_put(self):
        run = {"calls": 10, "failed": 0, "puts_rate": 5.0, "seconds": 2.0}
        self.assertTrue(runs.verify(run, 10)[0])
        self.assertFalse(runs.verify(run, 9)[0])
        self.assertFalse(runs.verify({**run, "puts_rate": 0}, 0)[0])


class PerfMd(unittest.TestCase):
    """The regions of PERF.md, of results in a folder that stands for target/."""

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.target = pathlib.Path(folder.name)
        self.perf = self.target / "PERF.md"
        # The document itself, so that its marks are tested too.
        self.perf.write_text(tables.PERF.read_text())
        self.measurements = self.target / "measurements.md"
        self.measurements.write_text(tables.MEASUREMENTS.read_text())

    def keep(self, results, script="compare", **changes):
        """Puts results where the script would, with other settings; a run each day."""
        number = sum(1 for _ in self.target.glob("*/*"))
        results["machine"]["time"] = f"2026-01-{number + 1:02}T00:00:00+00:00"
        results["settings"].update(changes)
        folder = self.target / script / str(number)
        folder.mkdir(parents=True)
        (folder / "results.json").write_text(json.dumps(results))

    def written(self):
        tables.update_perf(self.perf, self.target, self.measurements)
        return self.perf.read_text()

    def supplement(self):
        self.written()
        return self.measurements.read_text()

    def test_a_row_to_a_work_and_a_column_to_a_server_between_text_that_stays(self):
        self.keep(stored())
        before, text = self.perf.read_text(), self.written()
        conditions = "### Puts, gets and transactions\n\n1 000 000 keys with values of 256 bytes.\n\n"
        self.assertIn(f"{conditions}| work | ringd | etcd 3.7.1 | ratio | ringd: p99 | etcd 3.7.1: p99 |", text)
        row = "| Durable puts, 512 in flight | 190 994/s | 19 386/s | 9.85 × | 5 064 µs | 70.1 ms | 4.1 µs | 47.2 µs |"
        self.assertIn(row, text)
        self.assertIn("| restart | 0.71 s | 5.2 s | 4.75 s |", text)
        self.assertIn("| no writes after the leader's kill -9, longest | 1.25 s | 1.8 s | 1.6 s |", text)
        self.assertIn("| `scripts/compare.sh --full` | 000000000000 | 2 of 3 s | 0.1 | 40 of 40 |", text)
        self.assertIn("| 10 000 000 | left out: ", text)
        region = re.compile(r"<!-- (\w+): .*?<!-- end of \1 -->", re.DOTALL)
        self.assertEqual(region.sub("", text), region.sub("", before))
        self.assertEqual(self.written(), text)

    def test_of_calls_at_a_fixed_rate_the_p99_is_compared(self):
        rows = {row[0]: row[3] for row in tables.work_rows(stored())}
        self.assertEqual(rows["Durable puts arriving near etcd's peak rate"], "1/26.2 (p99)")

    def test_parts_of_a_comparison_come_together_and_the_last_run_of_a_work_counts(self):
        whole, again = stored(), stored()
        points = [each for each in whole["scenarios"] if each["stage"] == "points"]
        self.keep({**stored(), "scenarios": points})
        others = [each for each in again["scenarios"] if each["stage"] != "points"]
        get = next(each for each in again["scenarios"] if each["name"] == "get")
        for run in (run for every in get["runs"].values() for run in every):
            run["rate"] = 77
        failed = {"name": "put", "title": "Puts", "stage": "points", "status": "failed", "reason": "no", "runs": {}}
        self.keep({**again, "scenarios": [*others, get, failed], "loaded": {}, "restarts": {}})
        text = self.written()
        self.assertIn("| Durable puts, 512 in flight | 190 994/s", text)
        self.assertIn("| Linearizable gets, 512 in flight | 77/s", text)
        self.assertIn("| Leases granted | ", text)
        self.assertIn("| restart | 0.71 s |", text)

    def test_only_whole_runs_of_release_builds_of_the_last_commit_count(self):
        old = stored()
        old["machine"]["commit"] = "1" * 40
        self.keep(old, command="old")
        self.keep(stored(), command="last")
        self.keep(stored(), command="smoke", form="quick")
        self.keep(stored(), command="slow", debug=True)
        self.keep({**stored(), "unfinished": True}, command="broken off")
        base = {"machine": dict(old["machine"]), "settings": dict(old["settings"]), "ours": "ringd", "references": []}
        self.keep({**base, "found": {}}, "backup", command="of another commit")
        self.assertEqual(tables.update_perf(self.perf, self.target, self.measurements), ["last", "of another commit"])
        self.assertIn("| `of another commit` | 111111111111 |", self.measurements.read_text())
        self.assertNotIn("of another commit", self.perf.read_text())
        self.assertNotIn("`last`", self.measurements.read_text())

    def test_tls_overload_stages_and_executors_have_tables_of_their_own(self):
        self.keep(stored())
        self.keep(stored(), tls=True)
        point = {"share": 5.0, "rate": 900, "renewals_p99_us": 20_000}
        found = {"ringd": {"most": 1000, "points": [point]}, "etcd": {"most": 100, "points": [{**point, "share": 0.9}]}}
        base = {"machine": stored()["machine"], "settings": stored()["settings"]}
        self.keep({**base, "ours": "ringd", "references": ["etcd"], "found": {"puts": found}}, "overload")
        self.keep({**base, "found": {"put": [stages.shares("9% [.] ringd::mvcc::index::get"), 1.0]}}, "stages")
        ran = {"Durable writes": {"ringd": {"rate": 5000}}}
        self.keep({**base, "found": ran, "missing": {}}, "executors")
        text = self.supplement()
        self.assertIn("### Calls with TLS", text)
        self.assertIn("| puts: with 5 × the peak offered | 900/s | broke down above 0.9 × |", text)
        self.assertIn("| puts: p99 of keep-alives meanwhile | 20 ms | – |", text)
        self.assertIn("| index | 1.00 |", text)
        self.assertIn("| Durable writes | ringd | 5 000/s |", text)

    def test_a_run_on_one_core_changes_no_other_table(self):
        self.keep(stored())
        shared = stored()
        shared["scenarios"][0]["title"] = "Only on one core"
        self.keep(shared, one_core=True)
        self.assertNotIn("Only on one core", self.written())
        self.assertIn("| Only on one core | etcd 3.5.1 |", self.supplement())

    def test_missed_goals_repeat_no_figure(self):
        self.keep(stored())
        missed = self.written().split("### Goals missed")[1]
        self.assertIn("| Durable puts, 512 in flight | calls per second | ≥ 20 × |\n", missed)

    def test_a_table_that_was_not_measured_again_stays_with_its_command(self):
        self.keep(stored())
        found = {"put": [stages.shares("9% [.] ringd::mvcc::index::get"), 1.0]}
        self.keep({**stored(), "found": found}, "stages", command="scripts/stages --keys 7")
        self.written()
        next(self.target.glob("stages/*/results.json")).unlink()
        text = self.supplement()
        self.assertIn("| index | 1.00 |", text)
        self.assertEqual(re.findall(r"^\| `(scripts/stages.*)`", text, re.MULTILINE), ["scripts/stages --keys 7"])

    def test_a_kept_table_keeps_its_conditions(self):
        table = "### Overload\n\n100 keys,\nsmall ones.\n\n|  | ringd |\n|---|---|\n| puts | 1 |"
        self.assertEqual(tables.not_measured_again(f"{table}\n\n### Other\n\n| a |\n", "")[1], [table])

    def test_nothing_measured_and_no_region_are_told(self):
        with self.assertRaisesRegex(Failure, "run scripts/compare.sh first"):
            self.written()
        self.keep(stored())
        self.perf.write_text("# Performance\n")
        with self.assertRaisesRegex(Failure, "no region"):
            self.written()


class Axes(unittest.TestCase):
    def test_ticks_lie_within_the_axis(self):
        for kind, values in (
            ("linear", (0, 7)),
            ("log", (3, 4e5)),
            ("bytes", (64, 1 << 20)),
            ("quantile", (0, 0.9999)),
        ):
            axis = charts.Axis("", kind, str)
            low, high = charts.bounds(axis, values)
            ticks = axis.ticks(low, high)
            self.assertGreater(len(ticks), 2, kind)
            for tick in ticks:
                self.assertTrue(low - 1e-6 <= axis.position(tick) <= high + 1e-6, (kind, tick))

    def test_values_without_a_place_are_left_out(self):
        axis = charts.Axis("", "log", str)
        line = charts.Line(0, "ringd", [(1, 1), (2, 0), (3, None), (10, 5)], {3: "last"})
        kept = charts.clean(line, axis, axis)
        self.assertEqual((kept.points, kept.tips), ([(1, 1), (10, 5)], {1: "last"}))


class Calls(unittest.TestCase):
    def test_messages_come_back_as_they_were(self):
        packed = grpc.message(f1=b"key", f3=300, f9=True, f4=0, f5=b"")
        self.assertEqual(grpc.fields(packed), {1: b"key", 3: 300, 9: 1})

    def test_nobody_there_is_a_failed_call(self):
        with self.assertRaises(grpc.CallFailed):
            grpc.status("127.0.0.1:1")


if __name__ == "__main__":
    unittest.main()
