"""Tests of the footprint's tables."""

import unittest

from . import footprint


class Tables(unittest.TestCase):
    def test_sizes_and_cpu_have_their_ratios(self) -> None:
        runs = {
            name: [{"rss_bytes": size << 20, "file_bytes": 1 << 20}] for name, size in (("ringd", 10), ("etcd", 40))
        }
        cpu = {"--cores=2": [{"server_cpu_us": 20}], "--cores=32": [{"server_cpu_us": 25}]}
        text = footprint.markdown({"servers": list(runs), "sizes": {"Puts": runs}, "cpu": cpu})
        self.assertIn("| Puts | resident memory | 10 MiB | 40 MiB | 0.25× |", text)
        self.assertIn("| CPU per write | 25 µs | 20 µs | 1.25× |", text)
