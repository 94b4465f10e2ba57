"""Tests of the control plane's load on a real server, and of the verdict on it."""

import unittest

from .figures import OURS
from .large_cluster import is_sustained
from .machine import TARGET
from .runner import Runner, Settings

LATENCY = {"calls": 1, "p99_us": 5_000}


class Verdict(unittest.TestCase):
    def test_any_symptom_of_overload_fails_a_step(self) -> None:
        good = {"aborted": None, "watches_cancelled": 0, "heartbeats": LATENCY, "event_delay": LATENCY}
        self.assertTrue(is_sustained(good))
        for symptom in (
            {"aborted": "late"},
            {"watches_cancelled": 1},
            {"heartbeats": {"calls": 0, "p99_us": 0}},
            {"event_delay": {"calls": 1, "p99_us": 100_000}},
        ):
            self.assertFalse(is_sustained(good | symptom), symptom)


class Load(unittest.TestCase):
    def test_run_ends_early_only_if_its_p99_is_missed(self) -> None:
        runner = Runner(Settings(), {OURS: (TARGET / "debug/ringd",)}, TARGET / "debug/ringd-bench")
        with runner.server(OURS) as server:
            load = ("control-plane", "--nodes", 100, "--warm-up", 0)
            missed = server.load(*load, "--seconds", 200, "--abort-p99", 1e-6)
            met = server.load(*load, "--seconds", 2, "--abort-p99", 30)
        self.assertIn("the p99 exceeds", missed["aborted"])
        # A hundredth of the calls are due in the first two seconds.
        self.assertTrue(1.9 < missed["seconds"] < 200, missed["seconds"])
        self.assertIsNone(met["aborted"])

    def test_every_due_request_is_sent_and_a_relist_has_all_objects(self) -> None:
        runner = Runner(Settings(), {OURS: (TARGET / "debug/ringd",)}, TARGET / "debug/ringd-bench")
        with runner.server(OURS) as server:
            load = ("control-plane", "--nodes", 500, "--warm-up", 0)
            server.load(*load, "--seconds", 0)
            steady = server.load(*load, "--seconds", 2.4)
            relist = server.load(*load, "--seconds", 1, "--relist")
        # This holds however slow the machine is.
        self.assertEqual([steady[calls]["calls"] for calls in ("heartbeats", "pods")], [120, 12])
        self.assertEqual(steady["heartbeats"]["event_delay"]["calls"], 3 * 120)
        self.assertEqual(steady["load"]["adopted"], 3000)
        self.assertEqual(steady["conflicts"], 1)
        # Each apiserver lists 3 000 objects, less the pods that are being replaced.
        self.assertGreater(relist["relist"]["keys"], 3 * 2990)
