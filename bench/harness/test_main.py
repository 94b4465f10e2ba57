"""Tests of the entry point, scripts/bench."""

import subprocess
import unittest

from .__main__ import BENCHMARKS, parse
from .machine import ROOT


def run_script(name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([ROOT / "scripts" / name, *arguments], capture_output=True, text=True, cwd="/")


class EntryPoint(unittest.TestCase):
    def test_help_and_manual_list_every_benchmark(self) -> None:
        usage = run_script("bench", "--help").stdout
        manual = (ROOT / "docs/internals/benchmarking.md").read_text()
        for name in BENCHMARKS:
            self.assertIn(f"\n  {name} ", usage)
            self.assertIn(f"`{name}`", manual)

    def test_every_benchmark_has_its_help(self) -> None:
        for name in BENCHMARKS:
            self.assertIn(f"usage: scripts/bench {name} ", run_script("bench", name, "--help").stdout)

    def test_missing_name_lists_the_benchmarks_and_exits_with_2(self) -> None:
        result = run_script("bench")
        self.assertEqual(result.returncode, 2)
        self.assertIn("\n  release ", result.stderr)

    def test_unknown_name_exits_with_2(self) -> None:
        result = run_script("bench", "nothing")
        self.assertEqual(result.returncode, 2)
        self.assertIn("unknown benchmark 'nothing'", result.stderr)

    def test_quick_changes_only_the_defaults(self) -> None:
        arguments = parse("inspect", ["--keys=7", "--quick"])
        self.assertEqual((arguments.keys, arguments.large_keys), (7, 400))
        self.assertEqual(parse("inspect", []).large_keys, 200_000)

    def test_builds_refuses_negative_noise(self) -> None:
        result = run_script("bench", "builds", "sh", "--noise=-5")
        self.assertEqual(result.returncode, 2)
        self.assertIn("must be at least", result.stderr)

    def test_largest_cluster_names_a_directory_that_is_a_file(self) -> None:
        result = run_script("bench", "largest-cluster", "--directory", __file__)
        self.assertIn("--directory: failed to create", result.stderr)
        self.assertNotIn("Traceback", result.stderr)

    def test_bad_options_exit_with_2_and_are_named(self) -> None:
        for words in ("release --full", "release --only nothing", "inspect --ringd /", "builds sh --rounds 5x"):
            result = run_script("bench", *words.split())
            self.assertEqual(result.returncode, 2, words)
            self.assertIn(words.split()[-1], result.stderr.splitlines()[-1])
