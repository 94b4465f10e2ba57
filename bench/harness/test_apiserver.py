"""Tests of the apiserver group, with a script in the place of the Go benchmark."""

import json
import pathlib
import tempfile
import unittest
from unittest import mock

from . import apiserver

OUTPUT = {"reads": 100, "notifications": 150, "read_p50_us": 1200, "read_p90_us": 2000, "client_busy": 0.25}
# Fails in the case `list`, as after a stale read.
SCRIPT = f"""#!/bin/sh
case "$*" in *'--case list'*) echo 'a read was stale' >&2; exit 1 ;; esac
echo '{json.dumps(OUTPUT)}'
"""


class Group(unittest.TestCase):
    def test_servers_alternate_and_a_failed_case_leaves_the_others_measured(self) -> None:
        comparison = mock.MagicMock(results={"references": ["etcd"]})
        comparison.directory.return_value.__exit__.return_value = False
        with tempfile.TemporaryDirectory() as directory, mock.patch.object(apiserver, "Server") as server:
            server.return_value.address = "127.0.0.1:1"
            program = pathlib.Path(directory, "apiserver-bench")
            program.write_text(SCRIPT)
            program.chmod(0o700)
            with mock.patch("sys.stderr"):
                apiserver.run(comparison, program, [apiserver.ONE], 2, 10)
        self.assertEqual([call.args[0] for call in server.call_args_list], ["ringd", "ringd on epoll", "etcd"] * 2)
        (table,) = apiserver.tables(comparison.results["apiserver"])
        self.assertEqual(table.headings, ["workload", "figure", "ringd", "ringd on epoll", "etcd", "ratio"])
        self.assertIn("2 rounds of 10 s", table.method)
        get = {row[1]: row[2:] for row in table.rows if row[0] == "One member: consistent GET"}
        self.assertEqual(get["read p50"], [*["1.2 ms (1.2–1.2)"] * 3, "1×"])
        self.assertEqual(get["progress notifications per read"][0], "1.5 (1.5–1.5)")
        self.assertEqual(get["client CPU, of one core"][0], "25 % (25–25)")
        self.assertTrue(all("a read was stale" in row[1] for row in table.rows if "LIST" in row[0]))
        self.assertIn("50 resources", table.rows[-1][0])

    def test_single_endpoint_of_three_members_is_a_follower(self) -> None:
        members = [mock.Mock(address=name) for name in ("leader", "second", "third")]
        cluster = apiserver.Cluster("ringd", None, None, members=members)
        self.assertEqual(apiserver.endpoints_of(apiserver.FOLLOWER, cluster), ["second"])
        self.assertEqual(apiserver.endpoints_of(apiserver.THREE, cluster), ["leader", "second", "third"])
