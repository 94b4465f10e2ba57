"""Tests of the group leader-faults, with a script in the place of the Go client."""

import json
import pathlib
import tempfile
import unittest
from unittest import mock

from . import leader_faults

OUTPUT = {"puts": 100, "failed_puts": 2, "applied_puts": 99, "failed_gets": 0, "slowest_us": 35_000}
SCRIPT = f"#!/bin/sh\necho ready\ncat\necho '{json.dumps(OUTPUT)}'\n"


class Group(unittest.TestCase):
    def test_each_round_kills_the_leader_of_a_fresh_cluster(self) -> None:
        comparison = mock.MagicMock(results={"references": ["etcd"]})
        with tempfile.TemporaryDirectory() as directory, mock.patch.object(leader_faults, "fresh_cluster") as fresh:
            fresh.return_value.__exit__.return_value = False
            cluster = fresh.return_value.__enter__.return_value
            cluster.follower.address = "127.0.0.1:1"
            program = pathlib.Path(directory, "steady-client")
            program.write_text(SCRIPT)
            program.chmod(0o700)
            with mock.patch("sys.stderr"), mock.patch.object(leader_faults, "LEAD_SECONDS", 0):
                leader_faults.run(comparison, program, leader_faults.selected(("leader-killed",)), 2, 0)
        self.assertEqual([call.args[1] for call in fresh.call_args_list], ["ringd", "etcd"] * 2)
        self.assertEqual(cluster.leader.process.kill.call_count, 4)
        (table,) = leader_faults.tables(comparison.results["leader-faults"])
        self.assertEqual(table.rows[-1], ["The leader is killed", "slowest call", *["35 ms (35–35)"] * 2, "1×"])

    def test_a_lost_or_repeated_put_is_not_exact(self) -> None:
        exact = [leader_faults.is_exact(OUTPUT | {"applied_puts": applied}) for applied in (97, 98, 100, 101)]
        self.assertEqual(exact, [False, True, True, False])

    def test_only_a_mount_point_is_frozen(self) -> None:
        with tempfile.TemporaryDirectory() as directory, mock.patch("subprocess.run") as run:
            cluster = mock.Mock(**{"leader.data": pathlib.Path(directory, "data")})
            self.assertRaises(leader_faults.Failure, leader_faults.stall_disk, cluster, 0)
        run.assert_not_called()
