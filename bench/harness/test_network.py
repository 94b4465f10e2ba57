"""Tests of the benchmark's network namespace. Each enters it in a process of its own."""

import json
import os
import pathlib
import subprocess
import sys
import unittest

from . import network

PROGRAM = """
import json, os
from harness import network
{preparation}
print(json.dumps([network.enter_namespace(), os.readlink("/proc/self/ns/net"), list(network.congestion_controls())]))
"""


def enter(preparation: str = "") -> tuple[str, str, list[str], str]:
    """The description, the namespace afterwards, its congestion controls, and the warnings."""
    command = [sys.executable, "-B", "-c", PROGRAM.format(preparation=preparation)]
    run = subprocess.run(command, cwd=pathlib.Path(__file__).parent.parent, capture_output=True, text=True, check=True)
    return *json.loads(run.stdout), run.stderr


class Namespace(unittest.TestCase):
    def test_both_ends_of_a_connection_use_cubic(self) -> None:
        description, namespace, algorithms, warnings = enter()
        if warnings:
            self.skipTest(warnings)
        self.assertEqual((description, algorithms), (network.ISOLATED, ["cubic"]))
        self.assertNotEqual(namespace, os.readlink("/proc/self/ns/net"))

    def test_failed_setup_leaves_the_process_on_the_host_network_and_warns(self) -> None:
        description, namespace, _, warnings = enter("network.ip_command = lambda: ['false']")
        self.assertIn("the host's loopback", description)
        self.assertEqual(namespace, os.readlink("/proc/self/ns/net"))
        self.assertIn("cannot be published", warnings)
