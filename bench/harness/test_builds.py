"""Tests of `scripts/bench builds`, on model servers."""

import contextlib
import io
import json
from collections.abc import Callable
from dataclasses import replace
from unittest import mock

from . import repeatable
from .__main__ import parse
from .builds import command, micro, report, rows
from .figures import Json
from .machine import Failure
from .options import UsageError
from .runner import Runner
from .test_support import InDirectory


class Command(InDirectory):
    def run_builds(self, line: str, rate: Callable[[str, str], float]) -> tuple[int, str]:
        """Returns the exit code and all output. `self.turns` has each run's row, server and flags."""
        self.turns = []

        def measure(turn: command.Round, row: rows.Updates) -> Json:
            self.turns.append((row.name, turn.name, getattr(row, "flags", ())))
            return {"rate": rate(row.name, turn.name)}

        runner = replace(self.runner(), programs=dict.fromkeys(("ringd", "old", "etcd"), ()))
        runner.results |= {"probes": {}, "failures": {}}
        name, *words = line.split()
        with (
            mock.patch.object(command, "open_runner", return_value=runner),
            mock.patch.object(command.Round, "measure", measure),
            mock.patch.object(Runner, "machine_line"),
            contextlib.redirect_stdout(io.StringIO()) as output,
            contextlib.redirect_stderr(output),
        ):
            return command.run(parse(name, ["sh", "--steal-retries=0", *words])), output.getvalue()

    def test_loss_fails_the_run_and_names_only_its_row(self) -> None:
        code, output = self.run_builds("builds", lambda row, name: 55 if (row, name) == ("pods", "ringd") else 100)
        self.assertEqual(code, 1)
        self.assertEqual([line for line in output.splitlines() if "is worse" in line], [mock.ANY])
        self.assertIn("\npods: updates: the new build is worse", output)
        self.assertIn("| with heartbeats / without | 0.55× (0.55–0.55) | 1× (1–1) |", output)

    def test_gain_passes_even_if_etcd_is_faster(self) -> None:
        self.assertEqual(self.run_builds("builds", lambda _, name: {"old": 1, "ringd": 2, "etcd": 3}[name])[0], 0)

    def test_set_of_writes_fails_for_a_loss_only_when_asked(self) -> None:
        for flags, code in (("", 0), ("--fail-above=20", 1), ("--fail-above=60", 0)):
            self.assertEqual(
                self.run_builds(f"builds --set=writes --only=full {flags}", lambda _, n: 1 + (n == "old"))[0], code
            )

    def test_order_alternates_and_a_variant_runs_without_etcd(self) -> None:
        self.run_builds("builds --only=pods --only=pods-epoll --rounds=2 --no-probes", lambda *_: 1)
        self.assertEqual(
            " ".join(name for _, name, _ in self.turns), "ringd old etcd ringd old etcd old ringd old ringd"
        )
        self.assertEqual({flags for _, _, flags in self.turns}, {("--streams", 64)})

    def test_variant_has_the_concurrency_that_was_probed_for_pods(self) -> None:
        with mock.patch.object(repeatable, "probe_streams", side_effect=[{"streams": n} for n in (256, 64, 16)]):
            _, output = self.run_builds("builds --only=pods --only=pods-alone --rounds=1", lambda *_: 1)
        self.assertEqual([flags[-1] for _, _, flags in self.turns], [256, 64, 16, 256, 64])
        self.assertIn("| in flight | 768 | 192 | 48 |", output)

    def test_failed_row_fails_the_run_and_the_others_go_on(self) -> None:
        def rate(row: str, name: str) -> float:
            if (row, name) == ("pods", "old"):
                raise Failure("an event was lost")
            return 1

        code, output = self.run_builds("builds --only=pods --only=writers --no-probes", rate)
        self.assertEqual((code, output.splitlines()[-1]), (1, "pods: failed on old: an event was lost"))
        self.assertEqual(sum(row == "writers" for row, _, _ in self.turns), 15)

    def test_each_set_has_its_own_rounds(self) -> None:
        for words, expected in (
            ([], ("headlines", 5, 20)),
            (["--set=small"], ("small", 10, 1)),
            (["--set=writes"], ("writes", 3, 5)),
            (["--set=micro"], ("micro", 3, 1)),
        ):
            command.complete(arguments := parse("builds", ["sh", *words]))
            self.assertEqual((arguments.set, arguments.rounds, arguments.seconds), expected)

    def test_unknown_row_or_binary_is_a_usage_error(self) -> None:
        for words in (["sh", "--only=nothing"], ["/nothing"], ["sh", "--only=import", "--no-etcd"]):
            self.assertRaises(UsageError, command.run, parse("builds", words))

    def test_micro_compares_the_benchmarks_that_both_have(self) -> None:
        times = {"a": {"slow": 100, "steady": 100, "gone": 1}, "b": {"slow": 120, "steady": 103}}
        with (
            mock.patch.object(micro, "programs", lambda _: contextlib.nullcontext({"old": "a", "ringd": "b"})),
            mock.patch.object(micro, "measure", lambda b, *_: {"rows": {k: {"ns": v} for k, v in times[b].items()}}),
        ):
            code, output = self.run_builds("builds --set=micro --fail-above=10", lambda *_: 0)
        self.assertEqual((code, output.splitlines()[-1]), (1, "slow: CPU time: the new build is worse than the old"))
        self.assertNotIn("gone", output)


class Verdict(InDirectory):
    def test_loss_must_be_large_and_in_four_of_five_rounds(self) -> None:
        for figure, values, expected in (
            (rows.RATE, (55, 55, 55, 55, 130), True),
            (rows.RATE, (55, 55, 55, 101, 130), False),
            (rows.RATE, (91, 91, 91, 91, 91), False),
            (rows.P50, (55, 55, 55, 55, 55), False),
            (rows.P50, (120, 120, 120, 120, 120), True),
            (rows.P99, (120, 120, 120, 120, 120), False),
            (rows.LOG_CORE, (200, 200, 200, 200, 200), False),
        ):
            runs = {"ringd": [{figure.path: value} for value in values], "old": [{figure.path: 100}] * 5}
            self.assertEqual(report.is_worse(runs, figure, 10, 0.8), expected, (figure, values))

    def test_repeated_small_runs_count_with_their_geometric_mean(self) -> None:
        row, cluster = replace(rows.ROWS["heartbeats"], repeats=2), mock.Mock(members=[])
        cluster.load.side_effect = [{"rate": 100, "server_cpu_us": 9}, {"rate": 400, "server_cpu_us": 1}]
        self.assertEqual([round(value) for value in row.measure(self.runner(), cluster).values()], [200, 3])
        cluster.load.side_effect = [{"rate": 100, "server_cpu_us": 0}] * 2
        self.assertRaisesRegex(Failure, "raise --seconds", row.measure, self.runner(), cluster)


class Micro(InDirectory):
    def test_criterions_median_is_read(self) -> None:
        self.assertRaisesRegex(Failure, "no benchmark", micro.read, self.folder)
        (folder := self.folder / "index/get/new").mkdir(parents=True)
        (folder / "benchmark.json").write_text(json.dumps({"full_id": "index/get"}))
        (folder / "estimates.json").write_text(json.dumps({"median": {"point_estimate": 12.5}}))
        self.assertEqual(micro.read(self.folder), {"index/get": {"ns": 12.5}})

    def test_unknown_commit_is_a_failure(self) -> None:
        self.assertRaisesRegex(Failure, "not a commit", micro.check_out, "no-such", self.folder / "a", self.stack)
