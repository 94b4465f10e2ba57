"""Tests of the entry point, scripts/bench, and of the released script names."""

import re
import subprocess
import unittest

from .__main__ import BENCHMARKS, parse
from .machine import ROOT

SCRIPT_NAMES = {
    "compare": "compare.sh",
    "builds": "compare-builds",
    "clients": "compare-clients",
    "commits": "bench-commits",
}


def run_script(name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([ROOT / "scripts" / name, *arguments], capture_output=True, text=True, cwd="/")


class EntryPoint(unittest.TestCase):
    def test_help_and_manual_list_every_benchmark(self) -> None:
        usage = run_script("bench", "--help").stdout
        manual = (ROOT / "docs/internals/benchmarking.md").read_text()
        for name in BENCHMARKS:
            self.assertIn(f"\n  {name} ", usage)
            self.assertIn(f"`{name}`", manual)

    def test_released_script_runs_its_benchmark(self) -> None:
        # `executors` would check out another commit, and the others never had a script.
        unscripted = {"goals", "lost-volume", "release", "endurance", "shapes", "large-store", "replication"}
        unscripted |= {"inspect", "largest-cluster", "hosts"}
        for name in BENCHMARKS.keys() - {"executors"} - unscripted:
            with self.subTest(name):
                self.assertIn(f"scripts/bench {name} ", run_script(SCRIPT_NAMES.get(name, name), "--help").stdout)

    def test_options_without_a_name_go_to_goals(self) -> None:
        self.assertIn("usage: scripts/bench goals ", run_script("bench", "--quick", "--help").stdout)

    def test_unknown_name_exits_with_2(self) -> None:
        result = run_script("bench", "nothing")
        self.assertEqual(result.returncode, 2)
        self.assertIn("unknown benchmark 'nothing'", result.stderr)

    def test_released_flags_are_accepted(self) -> None:
        for line in (ROOT / "bench/harness/testdata/released-flags.txt").read_text().splitlines():
            name, *words = line.split()
            with self.subTest(line):
                defaults = vars(parse(name, [word for word in words if not word.startswith("--")]))
                given = vars(parse(name, words))
                for flag in re.findall(r" --([\w-]+)", line):
                    self.assertNotEqual(given[flag.replace("-", "_")], defaults[flag.replace("-", "_")], flag)

    def test_quick_changes_only_the_defaults(self) -> None:
        arguments = parse("goals", ["--keys=7", "--quick"])
        self.assertEqual((arguments.keys, arguments.rounds, parse("goals", []).rounds), (7, 1, 2))

    def test_builds_refuses_negative_noise(self) -> None:
        result = run_script("bench", "builds", "sh", "--noise=-5")
        self.assertEqual(result.returncode, 2)
        self.assertIn("must be at least", result.stderr)

    def test_largest_cluster_names_a_directory_that_is_a_file(self) -> None:
        result = run_script("bench", "largest-cluster", "--directory", __file__)
        self.assertIn("--directory: failed to create", result.stderr)
        self.assertNotIn("Traceback", result.stderr)

    def test_bad_options_exit_with_2_and_are_named(self) -> None:
        for words in ("compare --quick --full", "compare --only nothing", "goals --ringd /", "builds sh --rounds 5x"):
            result = run_script("bench", *words.split())
            self.assertEqual(result.returncode, 2, words)
            self.assertIn(words.split()[-1], result.stderr.splitlines()[-1])
