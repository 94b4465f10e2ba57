"""Tests of `scripts/bench largest-cluster`: its verdicts, its checks before the start, and its cleanup."""

from unittest import mock

from . import largest_cluster as largest
from .__main__ import parse
from .machine import Failure
from .test_support import InDirectory

LATENCY = {"calls": 1, "rate": 1, "p99_us": 5_000, "max_us": 9_000}
GOOD = {
    **dict.fromkeys(("heartbeats", "event_delay", "pods"), LATENCY),
    **dict.fromkeys(("failed", "refused", "watches_cancelled", "steal", "rss_bytes", "data_bytes"), 0),
    **{"client_rss_bytes": 0, "aborted": None, "seconds": 600, "compactions": 4, "transfer_seconds": 0.1},
    "steal_by_second": [0, 0.5, 0.01],
    "relist": {"seconds": 9, "keys": 9, "lists_failed": 0},
}


class LargestCluster(InDirectory):
    def test_each_symptom_fails_its_part(self) -> None:
        restart = {"start_seconds": 9.9, "stop_seconds": 1, "pods": 5, "pods_before": 5}
        for part, symptom in (
            ("steady", {"heartbeats": LATENCY | {"p99_us": 100_000}}),
            ("steady", {"compactions": 0}),
            ("relist", {"relist": GOOD["relist"] | {"lists_failed": 1}}),
            ("relist", {"relist": GOOD["relist"] | {"seconds": None}}),
            ("leader", {"failed": 1}),
            ("leader", {"watches_cancelled": 1}),
            ("leader", {"aborted": "late"}),
            ("restart", {"start_seconds": 10.1}),
            ("restart", {"pods": 4}),
        ):
            good = restart if part == "restart" else GOOD
            self.assertEqual([largest.JUDGES[part](run)[0] for run in (good, good | symptom)], [True, False], symptom)

    def test_steady_load_names_its_disturbed_seconds(self) -> None:
        self.assertIn("above 2% in 1 s, at most 50%", largest.judge_steady(GOOD)[1])

    def test_load_without_a_change_of_leader_fails(self) -> None:
        run = {key: value for key, value in GOOD.items() if key != "transfer_seconds"}
        self.assertFalse(largest.judge_leader(run | {"transfer_error": "the load ended first"})[0])

    def test_smoke_test_fails_for_errors_but_not_for_slowness(self) -> None:
        slow = GOOD | {"heartbeats": LATENCY | {"p99_us": 10**6}, "transfer_error": largest.TOO_LATE}
        restart = {"start_seconds": 99, "pods": 5, "pods_before": 5}
        results = {"steady": slow, "relist": slow, "leader": slow}
        self.assertFalse(largest.has_worked(results))
        results["restart"] = restart
        self.assertTrue(largest.has_worked(results))
        for symptom in (
            {"steady": slow | {"failed": 1}},
            {"leader": slow | {"transfer_error": "not the leader"}},
            {"restart": restart | {"pods": 4}},
        ):
            self.assertFalse(largest.has_worked(results | symptom), symptom)

    def test_too_little_disk_or_memory_is_refused(self) -> None:
        arguments = parse("largest-cluster", [f"--directory={self.folder}"])
        for disk, memory, reason in ((31, 99, "GiB of disk"), (32, 15, "GiB of memory")):
            with (
                mock.patch("shutil.disk_usage", return_value=mock.Mock(free=disk << 30)),
                mock.patch.object(largest, "memory_bytes", return_value=(0, memory << 30)),
            ):
                self.assertRaisesRegex(Failure, reason, largest.run, arguments)

    def test_interruption_stops_the_members_and_removes_the_stores(self) -> None:
        stores = self.folder / "stores"
        arguments = parse("largest-cluster", [f"--directory={stores}", f"--output={self.folder}"])
        with (
            mock.patch.object(largest.Runner, "open", return_value=self.runner()),
            mock.patch.multiple(largest, require_room=mock.DEFAULT, signal=mock.DEFAULT),
            mock.patch.object(largest.Scenario, "fill", side_effect=KeyboardInterrupt),
        ):
            self.assertRaises(KeyboardInterrupt, largest.run, arguments)
        self.assertEqual(list(stores.iterdir()), [])
        self.assertEqual([member.process.send_signal.call_count for member in self.started], [1, 1, 1])
