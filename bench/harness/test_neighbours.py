"""Tests of the flood and its quiet neighbour, with a script in the place of the load generator."""

import json
import signal
from unittest import mock

from . import neighbours
from .cluster import Cluster
from .runner import Settings
from .test_support import InDirectory
from .workloads import Round

OUTPUT = {"rate": 100, "p50_us": 1000, "p99_us": 9000, "gets": {"p99_us": 4000}, "errors": 0, "refused_share": 0.5}
# Logs its scheduling policy and its arguments.
SCRIPT = f"""#!/bin/sh
echo "$(chrt -p $$ | grep -o 'SCHED_[A-Z]*') $*" >>"$0.log"
echo ready
sleep 0.1
echo '{json.dumps(OUTPUT)}'
"""


class Flows(InDirectory):
    def setUp(self) -> None:
        super().setUp()
        loader = self.script("ringd-bench", SCRIPT)
        self.log = loader.with_suffix(".log")
        self.member = mock.Mock(loader=loader, load_core="0", address="127.0.0.1:1")
        self.member.has_ended.return_value = False
        self.member.memory.return_value = {"rss_anonymous_bytes": 1, "peak_bytes": 2}
        self.store = neighbours.Store(Cluster("ringd", [self.member]), Settings())

    def test_flood_offers_five_times_the_peak_and_yields_its_core(self) -> None:
        found = self.store.measure(neighbours.WRITES, 0)
        peak, quiet, flood = self.log.read_text().splitlines()
        self.assertNotIn("--rate", peak)
        self.assertRegex(quiet, "--prefix /registry/pods/ .*--calls quiet --rate 400 ")
        self.assertRegex(flood, "^SCHED_IDLE .*/widgets/ .*--calls writes --connections 100 .*--rate 500.0 ")
        self.assertNotIn("SCHED_IDLE", quiet)
        self.assertEqual((found["offered"], found["flood"]["rate"], found["died"]), (500, 100, 0))
        self.member.stop.assert_not_called()

    def test_members_that_fill_the_memory_are_killed(self) -> None:
        self.member.memory.return_value = {"rss_anonymous_bytes": 1 << 50, "peak_bytes": 1 << 50}
        self.store.measure(neighbours.NO_FLOOD, 0)
        self.member.stop.assert_called_with(signal.SIGKILL)


class Cases(InDirectory):
    def test_cases_share_healthy_servers_only(self) -> None:
        case = neighbours.Case("writes", "", (), neighbours.WRITES, family="flood")
        for is_healthy, started in ((True, 1), (False, 2)):
            store = mock.Mock(**{"is_healthy.return_value": is_healthy, "measure.return_value": {"died": 0}})
            with mock.patch.object(neighbours, "Store", return_value=store), Round(self.runner(), "ringd") as turn:
                turn.measure(case)
                turn.measure(case)
            self.assertEqual(self.started_names(), ["ringd"] * started)
