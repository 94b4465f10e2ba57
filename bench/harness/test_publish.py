"""Tests of `--update-perf`, on copies of the documents and on results in a folder that stands for target/."""

import json
import pathlib
import re
import tempfile
import unittest

from . import network, publish, scenarios, stages
from .figures import Json
from .machine import ROOT, Failure

STORED = pathlib.Path(__file__).resolve().parent / "testdata/results.json"
REGION = "<!-- {0}: written by scripts/compare.sh --update-perf -->\n<!-- end of {0} -->\n"
DOCUMENTS = {
    "README.md": f"# ringd\n{REGION.format('reads')}Text between.\n{REGION.format('load')}{REGION.format('faults')}",
    **{name: (ROOT / name).read_text() for name in ("PERF.md", "docs/internals/measurements.md")},
}
SERVERS = ["ringd", "ringd on epoll", "etcd 3.7.5"]


def results(**parts: object) -> Json:
    stored = json.loads(STORED.read_text())
    machine = stored["machine"] | {"network": network.ISOLATED}
    empty = {"scenarios": [], "sweeps": [], "checks": [], "references": SERVERS[-1:], "ours": "ringd"}
    return {"machine": machine, "settings": stored["settings"], **empty, **parts}


def pods(*rates: float, name: str = "objects-cluster", seconds: float = 10, problems: tuple[str, ...] = ()) -> Json:
    runs = {server: [{"rate": rate / slower} for rate in rates] for slower, server in enumerate(SERVERS, 1)}
    about = {"keys": 10_000, "seconds": seconds, "runs": runs, "problems": problems}
    return results(objects={"servers": SERVERS, "workloads": {name: about}})


def small(name: str = "put", stage: str = "points", offered: int | None = None, **run: float) -> Json:
    runs = [{"rate": 100 * number, "seconds": 9.99, **run} for number in (1, 2, 3)]
    scenario = next(each for group in scenarios.STAGES for each in group.scenarios if each.name == name)
    about = {"name": name, "title": scenario.title, "stage": stage, "status": "measured", "seconds": 10}
    about |= {"keys": 1000, "value_bytes": 256, "offered": offered, "command": " --rate 1" if offered else ""}
    return results(scenarios=[about | {"runs": {"ringd": runs, SERVERS[-1]: runs}}])


class Documents(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.root = pathlib.Path(folder.name)
        (self.root / "docs").mkdir()
        for name, text in DOCUMENTS.items():
            (self.root / name).write_text(text)

    def keep(self, found: Json, script: str = "compare", commit: str = "0", **settings: object) -> None:
        """Stores results where the script would, one run a day."""
        number = len(list(self.root.glob("target/*/*")))
        found["machine"].update(time=f"2026-01-{number + 1:02}T00:00:00+00:00", commit=commit * 40)
        found["settings"].update(settings)
        folder = self.root / "target" / script / str(number)
        folder.mkdir(parents=True)
        (folder / "results.json").write_text(json.dumps(found))

    def written(self, name: str = "PERF.md") -> str:
        publish.update(self.root, self.root / "target")
        return (self.root / name).read_text()

    def test_regions_get_medians_with_ranges_and_the_text_around_them_stays(self) -> None:
        self.keep(pods(3000, 6000, 9000))
        cells = "| 6 000/s (3 000–9 000) | 3 000/s (1 500–4 500) | 2 000/s (1 000–3 000) |"
        self.assertIn(f"| updates {cells} 3× |", self.written())
        self.assertIn(f"three members with mutual TLS {cells}\n", self.written("README.md"))
        region = re.compile(r"<!-- (\w+): .*?<!-- end of \1 -->", re.DOTALL)
        for name in DOCUMENTS:
            text = self.written(name)
            self.assertEqual(region.sub("", text), region.sub("", DOCUMENTS[name]))
            self.assertEqual(self.written(name), text)

    def test_results_below_the_standard_are_refused_with_the_reason(self) -> None:
        on_host = pods(1, 2, 3)
        on_host["machine"]["network"] = "the host's loopback"
        for reason, found, settings in (
            ("2 of at least 3 rounds", pods(1, 2), {}),
            ("rounds of 9 s", pods(1, 2, 3, seconds=9), {}),
            ("rounds of 2 s", small(seconds=2), {}),
            ("failed on ringd", pods(1, 2, 3, problems=("failed on ringd",)), {}),
            ("a check of the group points failed", small() | {"failed_stages": ["points"]}, {}),
            ("network namespace", on_host, {}),
            ("a smoke test", pods(1, 2, 3), {"form": "quick", "command": "quick"}),
            ("`debug`: a smoke test or a debug build", pods(1, 2, 3), {"debug": True, "command": "debug"}),
        ):
            self.keep(found, **settings)
            with self.subTest(reason), self.assertRaisesRegex(Failure, reason):
                self.written()
        self.assertEqual((self.root / "PERF.md").read_text(), DOCUMENTS["PERF.md"])

    def test_parts_of_several_commits_merge_and_only_their_sources_are_listed(self) -> None:
        self.keep(pods(1, 1, 1), command="superseded")
        self.keep(pods(77, 77, 77), commit="a", command="pods")
        self.keep(small() | {"unfinished": True}, commit="b", command="interrupted")
        self.keep(pods(5), command="too short")
        text = self.written()
        self.assertIn("| updates | 77/s", text)
        self.assertIn("| Durable puts, 512 in flight | calls | 200/s (100–300) | 200/s (100–300) | 1× |", text)
        sources = re.findall(r"^\| `(.*)` \| (\w+) \| 3 rounds of 10 s ", text, re.MULTILINE)
        self.assertEqual(sources, [("pods", "a" * 12), ("interrupted", "b" * 12)])
        self.assertNotIn("### Lists", text)

    def test_results_against_an_older_reference_are_dropped(self) -> None:
        self.keep(small() | {"references": ["etcd 3.7.4"]})
        self.keep(pods(1, 2, 3))
        self.assertNotIn("| Durable puts, 512 in flight |", self.written())

    def test_labels_match_their_figures(self) -> None:
        self.keep(small("watch-get", "watches", puts_rate=1))
        self.keep(small("put-same-load", offered=7480))
        self.keep(small(rss_bytes=2**30, revision_rose=5000))
        text = self.written()
        self.assertRegex(text, r"beside serializable gets \| events delivered \| 200/s .*\n\|  \| get p50 ")
        self.assertIn("| Durable puts at a fixed rate, 7 480/s offered | call p50 |", text)
        self.assertRegex(text, r"resident memory \| 1 024 MiB .*\n\|  \| puts completed, none compacted \| 5 000 ")

    def test_sweeps_and_kills_are_published_with_ranges(self) -> None:
        runs = small()["scenarios"][0]["runs"]
        row = {"value": 64, "servers": {server: {"runs": {"put": each}} for server, each in runs.items()}}
        sweep = {"name": "value", "title": "Size of a value", "unit": "bytes", "rows": [row]}
        self.keep(results(sweeps=[sweep], failovers=dict.fromkeys(runs, [1, 3, 2])), seconds=10)
        text = self.written()
        self.assertIn("| 64 bytes: put | calls | 200/s (100–300) |", text)
        self.assertIn("| time without writes | 2 s (1–3) |", text)

    def test_tls_and_other_scripts_go_into_the_supplement_only(self) -> None:
        self.keep(pods(1, 2, 3))
        self.keep(small(), tls=True)
        point = {"share": 5.0, "rate": 900, "renewals_p99_us": 20_000}
        found = {"ringd": {"most": 1000, "points": [point]}, SERVERS[-1]: {"most": 100, "points": []}}
        self.keep(results(found={"puts": found}), "overload")
        self.assertNotIn("| Durable puts, 512 in flight |", self.written())
        text = self.written("docs/internals/measurements.md")
        self.assertRegex(text, r"### Calls with TLS\n\n.*\n\n.*\n.*\n\| Durable puts, 512 in flight \|")
        self.assertIn("| puts: with 5 × the peak offered | 900/s | broke down above 0 × |", text)

    def test_supplementary_table_that_was_not_measured_again_stays_with_its_command(self) -> None:
        self.keep(pods(1, 2, 3))
        found = {"put": [stages.shares("9% [.] ringd::mvcc::index::get"), 1.0]}
        self.keep(results(found=found), "stages", command="scripts/stages --keys 7")
        self.written()
        next(self.root.glob("target/stages/*/results.json")).unlink()
        text = self.written("docs/internals/measurements.md")
        self.assertIn("| index | 1.00 |", text)
        self.assertEqual(re.findall(r"^\| `(scripts/stages.*)`", text, re.MULTILINE), ["scripts/stages --keys 7"])

    def test_kept_table_keeps_its_conditions(self) -> None:
        table = "### Overload\n\n100 keys,\nsmall ones.\n\n|  | ringd |\n|---|---|\n| puts | 1 |"
        self.assertEqual(publish.not_measured_again(f"{table}\n\n### Other\n\n| a |\n", "")[1], [table])

    def test_missing_region_fails_before_any_document_changes(self) -> None:
        self.keep(pods(1, 2, 3))
        (self.root / "README.md").write_text("# ringd\n")
        with self.assertRaisesRegex(Failure, "no region"):
            self.written()
        self.assertEqual((self.root / "PERF.md").read_text(), DOCUMENTS["PERF.md"])
