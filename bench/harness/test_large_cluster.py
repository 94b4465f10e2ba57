"""Tests of scripts/large-cluster: the search on a model of a server, the report, and a smoke run of every part."""

import json
import pathlib
import subprocess
import tempfile
import unittest
from xml.etree import ElementTree

from .large_cluster import report
from .large_cluster.search import RESOLUTION, bracket, is_sustained, search
from .machine import ROOT, TARGET, Failure
from .objects import Json


def model_run(nodes: int, capacity: int) -> Json:
    latency = {"calls": 1, "p99_us": 5_000 if nodes <= capacity else 500_000}
    return {"node_count": nodes, "heartbeats": latency, "event_delay": latency, "aborted": None, "watches_cancelled": 0}


def model_search(capacity: int, first_nodes: int, steps_max: int) -> list[Json]:
    return list(search(lambda nodes: model_run(nodes, capacity), first_nodes, steps_max))


class SearchTest(unittest.TestCase):
    def test_search_brackets_the_capacity_from_either_side(self) -> None:
        for capacity in (100_000, 256_000, 700_000):
            passed, failed = bracket(model_search(capacity, 256_000, 7))
            self.assertTrue(passed <= capacity < failed <= passed * RESOLUTION, (passed, capacity, failed))

    def test_search_ends_without_a_bracket(self) -> None:
        self.assertEqual(bracket(model_search(0, 10, 100)), (None, 3))
        self.assertEqual(bracket(model_search(10**9, 1000, 3)), (2250, None))

    def test_any_symptom_of_overload_fails_a_step(self) -> None:
        good = model_run(1, 1)
        self.assertTrue(is_sustained(good))
        for symptom in (
            {"aborted": "late"},
            {"watches_cancelled": 1},
            {"heartbeats": {"calls": 0, "p99_us": 0}},
            {"event_delay": {"calls": 1, "p99_us": 100_000}},
        ):
            self.assertFalse(is_sustained(good | symptom), symptom)


class ReportTest(unittest.TestCase):
    def test_only_the_marked_section_is_replaced(self) -> None:
        perf = f"before\n{report.BEGIN_MARK}\nold\n{report.END_MARK}\nafter\n"
        self.assertEqual(report.with_section(perf, "new \\1\n"), perf.replace("old", "\nnew \\1\n"))
        with self.assertRaisesRegex(Failure, "end of large-cluster"):
            report.with_section("no marks", "new")

    def test_merging_keeps_the_last_measurement_of_each_server(self) -> None:
        empty: Json = {"invocations": [], "failures": [], "skipped": []}
        runs = [empty | {"search": {"ringd": [1], "etcd": [2]}}, empty | {"search": {"ringd": [3]}}]
        self.assertEqual(report.merged(runs)["search"], {"ringd": [3], "etcd": [2]})


class SmokeTest(unittest.TestCase):
    def test_every_part_runs_and_is_reported(self) -> None:
        with tempfile.TemporaryDirectory(dir=TARGET) as path:
            folder = pathlib.Path(path)
            command = [ROOT / "scripts/large-cluster", "--quick", "--output", folder]
            command += ["--ringd", TARGET / "debug/ringd", "--loader", TARGET / "debug/ringd-bench"]
            run = subprocess.run(command, capture_output=True, text=True, check=False)
            self.assertEqual(run.returncode, 0, run.stderr)
            results = json.loads((folder / "results.json").read_text())
            image = ElementTree.parse(folder / "large-cluster.svg")
        self.assertEqual(len(image.findall("{*}g")), 3)
        self.assertIn("| a new member's catch-up |", run.stdout)
        self.assertNotIn(path, run.stdout)
        self.assertEqual([len(steps) for steps in results["search"].values()], [2, 2])
        # Every request that is due in the measured period is sent, however slow the machine is.
        steady = results["steady"]
        self.assertEqual([steady[calls]["calls"] for calls in ("heartbeats", "pods")], [120, 12])
        self.assertEqual(steady["heartbeats"]["event_delay"]["calls"], 3 * 120)
        self.assertEqual(steady["load"]["adopted"], 3000)
        self.assertEqual(steady["conflicts"], 1)
        # Each apiserver lists 3 000 objects, less the pods that are being replaced.
        self.assertGreater(results["relist"]["relist"]["keys"], 3 * 2990)
        self.assertEqual(set(results["faulty"]["faulty"]), set(report.FAULTY_TITLES))
        self.assertNotIn("pods", results["heartbeats"])
        self.assertGreater(results["scaling"]["400"]["backup_bytes"], 400 * 10_000)
        self.assertGreater(results["scaling"]["400"]["catch_up_seconds"], 0)
