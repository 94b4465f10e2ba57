"""Tests of groups of workloads, of their tables, and of the members that they run on."""

import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest
from unittest import mock

from . import gateway, objects, server
from .certificates import mutual_tls
from .figures import Figure, Json, extent
from .machine import Failure
from .object_runs import Updates
from .runner import Settings
from .test_support import InDirectory
from .workloads import Group

SHOWN = (Figure("updates", "rate", "/s"), Figure("event delay p99", "event_delay.p99_us", "ms"))
FULL = Updates("full", "Full load", (*SHOWN, objects.CANCELLED, objects.HEARTBEAT_P99))
OTHER = Updates("other", "Another load", SHOWN)
GROUP = Group("objects", "Objects", extent, (FULL, OTHER))


def run(rate: float, delay_us: float = 5000, cancelled: int = 0) -> Json:
    return {
        "rate": rate,
        "server_cpu_us": 1e6 / rate,
        "event_delay": {"p99_us": delay_us},
        "watches_cancelled": cancelled,
    }


def group(**workloads: Json) -> Json:
    about = {name: {"keys": 30_000, "runs": runs, "problems": []} for name, runs in workloads.items()}
    return {"servers": ["ringd", "ringd on epoll", "etcd"], "workloads": about}


def cells(found: Json) -> dict[str, list[str]]:
    return {row[1]: row[2:] for row in GROUP.table({"objects": found}).rows}


class Rows(unittest.TestCase):
    def test_cells_have_median_and_range_and_the_ratio_is_of_medians(self) -> None:
        ours = [run(rate, 150_000, 3) for rate in (1, 20_000, 18_000)]
        found = cells(group(full={"ringd": ours, "ringd on epoll": [run(7)], "etcd": [run(2000)]}))
        self.assertEqual(found["updates"], ["18 000/s (1–20 000)", "7/s", "2 000/s", "9×"])
        self.assertEqual(found["event delay p99"], ["150 ms (150–150)", "5 ms", "5 ms", "30×"])
        self.assertEqual(found["watches cancelled"], ["3 (3–3)", "0", "0", "–"])
        self.assertEqual(found["heartbeat p99"], ["–"] * 4)


class Members(unittest.TestCase):
    def test_member_behind_a_proxy_advertises_the_proxy(self) -> None:
        command = server.Place("one", 1, {"one": 2}, listen=3).flags(pathlib.Path("unused"))
        flags = dict(zip(command, command[1:], strict=False))
        self.assertEqual(flags["--initial-advertise-peer-urls"], "http://127.0.0.1:2")
        self.assertEqual(flags["--listen-peer-urls"], "http://127.0.0.1:3")


class Runs(InDirectory):
    def test_selection(self) -> None:
        for only, selected in (((), [FULL, OTHER]), (("objects",), [FULL, OTHER]), (("put", "other"), [OTHER])):
            self.assertEqual(GROUP.selected(only), selected)
        self.assertEqual(GROUP.selected(("put",)), [])

    def test_warm_up_includes_the_first_compaction_that_removes_history(self) -> None:
        for seconds in (2, 10, 60):
            extent = Settings(seconds=seconds)
            self.assertGreater(extent.warm_up, 2 * extent.compact_interval)
            self.assertLess(extent.compact_interval, seconds / 3)

    def test_keys_option_is_a_cap(self) -> None:
        pods = Settings(keys=50_000).pods
        self.assertEqual((pods(FULL.keys), pods(objects.STORE.keys)), (30_000, 50_000))

    def test_servers_alternate_and_a_failure_does_not_stop_the_rest(self) -> None:
        runner = self.runner("full", rounds=2)
        outcomes = [Failure("lost an event"), *map(run, range(1, 4))]
        with mock.patch.object(Updates, "measure", side_effect=outcomes):
            GROUP.run(runner)
        self.assertEqual(self.started_names(), ["ringd", "etcd"] * 2)
        self.assertEqual(runner.results["checks"], [{"check": "full on ringd: lost an event", "holds": False}])
        found = cells(runner.results["objects"])
        self.assertIn("failed on ringd: lost an event", found)

    @unittest.skipUnless(shutil.which("openssl"), "openssl is not installed")
    def test_mutual_tls_covers_clients_and_peers_and_restores_the_environment(self) -> None:
        before = dict(os.environ)
        with tempfile.TemporaryDirectory() as directory, mutual_tls(pathlib.Path(directory)):
            self.assertLessEqual({"--client-cert-auth", "--peer-client-cert-auth"}, set(server.tls_flags()))
            verify = ["openssl", "verify", "-CAfile", os.environ[gateway.CA], "-purpose", "sslclient"]
            subprocess.run([*verify, os.environ[gateway.CERT]], check=True, capture_output=True)
        self.assertEqual(dict(os.environ), before)
