"""Tests of the apiserver's reads, with a script in the place of the Go benchmark."""

import json

from . import apiserver
from .machine import Failure
from .test_support import InDirectory
from .workloads import Round

OUTPUT = {"reads": 100, "notifications": 150, "read_p50_us": 1200, "read_p90_us": 2000, "client_busy": 0.25}
# Fails in the case `many`, as after a stale read.
SCRIPT = f"""#!/bin/sh
case "$*" in *'--case many'*) echo 'a read was stale' >&2; exit 1 ;; esac
echo '{json.dumps(OUTPUT)}'
"""


class Reads(InDirectory):
    def test_failed_case_is_a_failure_and_the_next_gets_a_fresh_server(self) -> None:
        self.script("apiserver-bench", SCRIPT)
        get, many = (apiserver.Reads(case, "", (), case, family="reads") for case in ("get", "many"))
        with Round(self.runner(), "ringd") as turn:
            self.assertEqual(turn.measure(get), OUTPUT)
            self.assertRaisesRegex(Failure, "a read was stale", turn.measure, many)
            self.assertEqual(self.started_names(), ["ringd"])
            turn.measure(get)
        self.assertEqual(self.started_names(), ["ringd"] * 2)
