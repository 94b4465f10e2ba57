"""Tests of the scenario `zones`: its reading of threads, and its region of PERF.md."""

import json
import os
import pathlib
import tempfile
import time
import unittest
from types import SimpleNamespace

from . import publish, zones
from .machine import ROOT
from .test_publish import results


class Zones(unittest.TestCase):
    def test_sleeps_count_as_wakeups(self) -> None:
        member = SimpleNamespace(process=SimpleNamespace(pid=os.getpid()))
        cluster, key = SimpleNamespace(members=[member], leader=member), ("wakeups", str(os.getpid()))
        before = zones.thread_totals(cluster)
        for _ in range(20):
            time.sleep(0.01)
        after = zones.thread_totals(cluster)
        self.assertGreaterEqual(after[key] - before[key], 10)
        self.assertEqual({figure for figure, _ in after}, {"cpu_us", "wakeups"})

    def test_publishing_changes_only_its_region(self) -> None:
        runs = {name: [{"cpu_us": cpu, "wakeups": 100}] for name, cpu in (("ringd", 5000), ("etcd", 20000))}
        stored = results(found={"servers": list(runs), "scale": 1, "rows": {zones.IDLE: runs}})
        stored["settings"]["seconds"] = 10
        before = (ROOT / "PERF.md").read_text()
        with tempfile.TemporaryDirectory() as name:
            root = pathlib.Path(name)
            (root / zones.NAME / "run").mkdir(parents=True)
            (root / zones.NAME / "run/results.json").write_text(json.dumps(stored))
            (root / "PERF.md").write_text(before)
            publish.update(root, root)
            after = (root / "PERF.md").read_text()
        self.assertIn("| Idle | CPU per second | 5 ms | 20 ms | 0.25× |", after)
        self.assertEqual(publish.replaced(after, zones=""), publish.replaced(before, zones=""))
