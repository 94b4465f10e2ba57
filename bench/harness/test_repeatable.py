"""Tests of the probes for a server's concurrency, and of the rounds that steal time repeats."""

from unittest import mock

from . import objects, repeatable
from .figures import Json
from .machine import Failure
from .test_support import InDirectory


class Steal(InDirectory):
    def measure(self, guard: repeatable.StealGuard, *shares: float) -> tuple[float, int]:
        """Returns the steal time of the attempt that counts, and the number of attempts."""
        with mock.patch.object(repeatable, "with_steal", side_effect=[{"steal": each} for each in shares]) as attempt:
            return guard.measure("row", dict)["steal"], attempt.call_count

    def test_only_a_round_above_two_percent_is_repeated(self) -> None:
        self.assertEqual(self.measure(repeatable.StealGuard(2), 0.02, 0), (0.02, 1))
        self.assertEqual(self.measure(repeatable.StealGuard(2), 0.021, 0.01, 0), (0.01, 2))

    def test_calmest_attempt_counts_when_the_retries_end(self) -> None:
        self.assertEqual(self.measure(repeatable.StealGuard(2), 0.09, 0.03, 0.05, 0), (0.03, 3))

    def test_host_that_is_never_calm_adds_about_half_of_the_rounds(self) -> None:
        guard = repeatable.StealGuard(2)
        self.assertEqual(sum(self.measure(guard, 0.1, 0.1, 0.1)[1] for _ in range(20)), 32)

    def test_steal_time_is_that_of_the_cpu_that_lost_most(self) -> None:
        with (
            mock.patch.object(repeatable, "stolen_seconds_by_cpu", side_effect=[[5, 9, 0], [6, 9, 0]]),
            mock.patch.object(repeatable, "time", mock.Mock(**{"monotonic.side_effect": [10, 30]})),
        ):
            self.assertEqual(repeatable.with_steal(dict), {"steal": 0.05})


class Probes(InDirectory):
    def best(self, usual: Json | Failure, fewer: Json | Failure, more: Json | Failure) -> int:
        with mock.patch.object(repeatable.Round, "measure", side_effect=[usual, fewer, more]):
            return repeatable.probe_streams(self.runner(), "ringd", objects.CLUSTER)["streams"]

    def test_usual_concurrency_stays_unless_another_is_clearly_faster(self) -> None:
        self.assertEqual(self.best({"rate": 100}, {"rate": 104}, {"rate": 90}), 64)
        self.assertEqual(self.best({"rate": 100}, {"rate": 110}, {"rate": 120}), 256)

    def test_probe_that_loses_a_watch_or_fails_does_not_count(self) -> None:
        for more in ({"rate": 200, "watches_cancelled": 1}, Failure("timed out")):
            self.assertEqual(self.best({"rate": 100}, {"rate": 110}, more), 16)

    def test_failure_at_the_usual_concurrency_is_raised(self) -> None:
        self.assertRaises(Failure, self.best, Failure("broken"), {"rate": 1}, {"rate": 1})
