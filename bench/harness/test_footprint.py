"""Tests of how `--update-perf` writes the footprint into PERF.md."""

import json
import pathlib
import tempfile
import unittest

from . import footprint, publish
from .machine import ROOT, Failure
from .test_publish import results

PERF = (ROOT / "PERF.md").read_text()


def published(scale: float) -> str:
    runs = {name: [{"rss_bytes": size << 20, "file_bytes": 1 << 20}] for name, size in (("ringd", 10), ("etcd", 40))}
    cpu = {"--cores=2": [{"server_cpu_us": 20}], "--cores=32": [{"server_cpu_us": 25}]}
    stored = results(found={"servers": list(runs), "scale": scale, "sizes": {"Puts": runs}, "cpu": cpu})
    stored["settings"]["seconds"] = 10
    with tempfile.TemporaryDirectory() as name:
        root = pathlib.Path(name)
        (root / footprint.NAME / "run").mkdir(parents=True)
        (root / footprint.NAME / "run/results.json").write_text(json.dumps(stored))
        (root / "PERF.md").write_text(PERF)
        publish.update(root, root)
        return (root / "PERF.md").read_text()


class Publishing(unittest.TestCase):
    def test_footprint_alone_changes_only_its_region(self) -> None:
        text = published(1)
        self.assertIn("| Puts | resident memory | 10 MiB | 40 MiB | 0.25× |", text)
        self.assertIn("| CPU per write | 25 µs | 20 µs | 1.25× |", text)
        self.assertIn("| 1 round |", text)
        self.assertEqual(publish.replaced(text, footprint=""), publish.replaced(PERF, footprint=""))

    def test_reduced_run_is_refused(self) -> None:
        with self.assertRaisesRegex(Failure, "reduced by --keys"):
            published(0.5)
