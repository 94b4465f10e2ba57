"""Tests of the scenario `zones`: its reading of threads, and its table."""

import os
import time
import unittest
from types import SimpleNamespace

from . import zones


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

    def test_table_has_the_ratio(self) -> None:
        runs = {name: [{"cpu_us": cpu, "wakeups": 100}] for name, cpu in (("ringd", 5000), ("etcd", 20000))}
        text = zones.markdown({"servers": list(runs), "rows": {zones.IDLE: runs}})
        self.assertIn("| Idle | CPU per second | 5 ms | 20 ms | 0.25× |", text)
