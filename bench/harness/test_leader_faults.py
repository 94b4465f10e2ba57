"""Tests of the faults of the leader, with a script in the place of the Go client."""

import json
from unittest import mock

from . import leader_faults
from .server import Server
from .test_support import InDirectory

OUTPUT = {"puts": 100, "failed_puts": 2, "applied_puts": 99, "failed_gets": 0, "slowest_us": 35_000}
SCRIPT = f"#!/bin/sh\necho ready\ncat\necho '{json.dumps(OUTPUT)}'\n"


class Faults(InDirectory):
    def test_each_round_kills_the_leader_of_a_fresh_cluster(self) -> None:
        self.script("steady-client", SCRIPT)
        runner = self.runner()
        fault = leader_faults.Fault(leader_faults.kill_and_restart, ("follower", "own"))
        with mock.patch.object(leader_faults, "LEAD_SECONDS", 0), mock.patch.object(Server, "restart") as restart:
            runs = [fault.observe(runner, name, 0) for name in ("ringd", "etcd")]
        self.assertEqual(self.started_names()[::3], ["ringd one", "etcd one"])
        self.assertEqual([member.process.kill.call_count for member in self.started], [1, 0, 0] * 2)
        self.assertEqual(restart.call_count, 2)
        self.assertEqual(runs, [{"follower": OUTPUT, "own": OUTPUT}] * 2)

    def test_a_lost_or_repeated_put_is_not_exact(self) -> None:
        exact = [leader_faults.is_exact(OUTPUT | {"applied_puts": applied}) for applied in (97, 98, 100, 101)]
        self.assertEqual(exact, [False, True, True, False])
