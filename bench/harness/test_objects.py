"""Tests of the table of Kubernetes-sized objects. `scripts/compare.sh --quick` runs it against real servers."""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest
from unittest import mock

from . import grpc, objects, report, server, tables
from .certificates import mutual_tls
from .machine import Failure
from .object_runs import Extent, ObjectRuns
from .objects import Json

STORED = pathlib.Path(__file__).resolve().parent / "testdata/results.json"


def run(rate: float, delay_us: float = 5000, cancelled: int = 0) -> Json:
    return {
        "rate": rate,
        "server_cpu_us": 1e6 / rate,
        "event_delay": {"p99_us": delay_us},
        "watches_cancelled": cancelled,
    }


def table(**workloads: Json) -> Json:
    about = {f"objects-{name}": {"keys": 30_000, "runs": runs, "problems": []} for name, runs in workloads.items()}
    return {"ours": "ringd", "reference": "etcd", "workloads": about, "seconds": 16, "warm_up": 10, "rounds": 1}


def cells(found: Json) -> dict[str, list[str]]:
    return {row[1]: row[2:] for row in objects.rows(found)}


class Rows(unittest.TestCase):
    def test_aims_are_judged_on_medians(self) -> None:
        ours = [run(rate, 150_000, 3) for rate in (1, 18_000, 20_000)]
        found = cells(table(full={"ringd": ours, "etcd": [run(2000)]}))
        self.assertEqual(found["updates"], ["18 000/s", "2 000/s", "9×", "≥ 8×: met"])
        self.assertEqual(found["event delay p99"], ["150 ms", "5 ms", "30×", "≤ 100 ms: MISSED"])
        self.assertEqual(found["watches cancelled"], ["3", "0", "–", "0: MISSED"])

    def test_upper_bound_on_a_ratio(self) -> None:
        for rate, verdict in ((4000, "met"), (2000, "MISSED")):
            found = cells(table(paced={"ringd": [run(rate)], "etcd": [run(1000)]}))
            self.assertEqual(found["CPU per update"][3], f"≤ 1/3: {verdict}")

    def test_missing_figure_is_not_judged(self) -> None:
        found = cells(table(full={"ringd": [run(9000)]}))
        self.assertEqual(found["updates"], ["9 000/s", "–", "–", "≥ 8×"])
        self.assertEqual(found["heartbeat p99"], ["–", "–", "–", "≤ 100 ms"])

    def test_floor_is_compared_with_full_load(self) -> None:
        found = cells(table(full={"ringd": [run(10_000)]}, floor={"floor": [run(20_000)]}))
        self.assertEqual(found["CPU per update: 50 µs"][:2], ["2× the floor", "–"])

    def test_later_comparison_replaces_only_its_workloads(self) -> None:
        first = table(full={"ringd": [run(1)]}, paced={"ringd": [run(2)]})
        merged = objects.merged([{"objects": first}, {}, {"objects": table(full={"ringd": [run(3)]})}])
        assert merged is not None
        self.assertEqual([each["runs"]["ringd"][0]["rate"] for each in merged["workloads"].values()], [3, 2])

    def test_table_comes_first_in_every_output(self) -> None:
        results = json.loads(STORED.read_text()) | {"objects": table(full={"ringd": [run(9000)]})}
        self.assertTrue(tables.figures_part([results]).startswith(f"### {objects.TITLE}\n"))
        self.assertTrue(tables.markdown(results).split("## ")[1].startswith(objects.TITLE))
        self.assertTrue(report.page(results).split("<h2>")[1].startswith(objects.TITLE))
        conditions, first_table = tables.terminal(results).split("\n\n")[1:3]
        self.assertIn("on fresh servers", conditions)
        self.assertTrue(first_table.startswith("| work | figure | ringd | etcd |"))

    def test_objects_alone_replace_only_their_table_in_perf_md(self) -> None:
        def updated(text: str, rate: float) -> str:
            results = json.loads(STORED.read_text()) | {"scenarios": [], "sweeps": []}
            results["settings"]["command"] = "scripts/compare.sh --only objects"
            return tables.with_objects_table(text, [results | {"objects": table(full={"ringd": [run(rate)]})}])

        before = tables.PERF.read_text()
        text = updated(updated(before, 9001), 9002)
        self.assertEqual(text, updated(before, 9002))
        self.assertIn("| updates | 9 002/s |", text)
        self.assertEqual(text.count("| `scripts/compare.sh --only objects` |"), 1)
        following = "### Puts, gets and transactions\n"
        self.assertEqual(text.split(following)[1], before.split(following)[1])
        mixed = "| `scripts/compare.sh --only objects-full --only points` | c0ffee | 1 | 0.0 | – |\n"
        self.assertIn(mixed, updated(before + mixed, 9002))


class Runs(unittest.TestCase):
    def test_selection(self) -> None:
        self.assertEqual(objects.selected(()), list(objects.WORKLOADS))
        self.assertEqual(objects.selected(("objects",)), list(objects.WORKLOADS))
        self.assertEqual(objects.selected(("put", "objects-store")), [objects.STORE])
        self.assertEqual(objects.selected(("put",)), [])

    def test_command_line_shortens_the_runs(self) -> None:
        extent = Extent.of("default", 4, None, 50_000)
        self.assertEqual((extent.warm_up, extent.rounds), (4.5, 1))
        self.assertEqual((extent.keys(objects.FULL), extent.keys(objects.STORE)), (30_000, 50_000))

    def test_servers_alternate_and_a_failure_does_not_stop_the_rest(self) -> None:
        comparison = mock.MagicMock(loader="ringd-bench")
        comparison.directory.return_value.__exit__.return_value = False
        comparison.results = {"ours": "ringd", "references": ["etcd"], "servers": {"etcd": {"version": "3.5.1"}}}
        outcomes = [run(1), Failure("lost an event"), run(3), run(4)]
        with mock.patch.object(ObjectRuns, "measure_server", side_effect=outcomes) as measure:
            ObjectRuns(comparison, Extent.of("quick", None, 2, None)).run([objects.FULL, objects.CLUSTER])
        self.assertEqual([call.args[1] for call in measure.call_args_list], ["etcd", "ringd"] * 2)
        comparison.check.assert_called_once_with("objects-full on ringd: lost an event", False)
        found = cells(comparison.results["objects"])
        self.assertIn("failed on ringd: lost an event", found)
        self.assertTrue(any(figure.startswith("not measured") for figure in found))

    @unittest.skipUnless(shutil.which("openssl"), "openssl is not installed")
    def test_mutual_tls_covers_clients_and_peers_and_restores_the_environment(self) -> None:
        before = dict(os.environ)
        with tempfile.TemporaryDirectory() as directory, mutual_tls(pathlib.Path(directory)):
            self.assertLessEqual({"--client-cert-auth", "--peer-client-cert-auth"}, set(server.tls_flags()))
            verify = ["openssl", "verify", "-CAfile", os.environ[grpc.CA], "-purpose", "sslclient"]
            subprocess.run([*verify, os.environ[grpc.CERT]], check=True, capture_output=True)
        self.assertEqual(dict(os.environ), before)
