"""What the tests share: a new cluster for each class, and the conditions that they wait for."""

import re
import shutil
import unittest
from pathlib import Path

import production
from client import Client
from machine import LAB, MACHINES, PACKAGE, TARGET, Machine, wait_until

LOGS = TARGET / "tmp/systemd-logs"
M1, M2, M3 = MACHINES
BACKUP_URL = "/var/lib/ringd-backup"


def save_logs(name: str) -> None:
    directory = LOGS / name
    directory.mkdir(parents=True, exist_ok=True)
    for machine in MACHINES:
        if machine.systemd_pid():
            (directory / f"{machine.name}.journal").write_text(machine.attempt("journalctl -o short-precise").stdout)
    for console in LAB.glob("*.console"):
        shutil.copy(console, directory)


class ClusterTest(unittest.TestCase):
    """The tests of a class share a cluster, so each leaves it healthy."""

    initial_cluster_state = "auto"

    @classmethod
    def package(cls) -> Path:
        return PACKAGE

    @classmethod
    def setUpClass(cls) -> None:
        for machine in MACHINES:
            cls.addClassCleanup(machine.power_off)
        try:
            for machine in MACHINES:
                machine.create(cls.package())
            production.set_up(cls.initial_cluster_state)
        except Exception:
            save_logs(cls.__name__)
            raise
        cls.client = Client()

    def run(self, result: unittest.TestResult) -> None:
        problems = len(result.errors) + len(result.failures)
        super().run(result)
        if len(result.errors) + len(result.failures) > problems:
            save_logs(self.id())

    def await_output(self, machine: Machine, commands: str, text: str) -> str:
        """Repeats commands until their output has the text, whatever their exit code, and returns that output."""
        outputs = []

        def has_text() -> bool:
            outputs.append(machine.attempt(commands).stdout)
            return text in " ".join(outputs[-1].split())

        try:
            wait_until(f"`{commands.strip()}` on {machine.name} prints {text!r}", has_text)
        except AssertionError as error:
            self.fail(f"{error}; it printed:\n{outputs[-1]}")
        return outputs[-1]

    def assert_healthy(self) -> None:
        """Waits for three healthy voters, which must have all acknowledged writes."""
        self.await_output(M1, "ringctl status", "3 of 3 voters healthy")
        for machine in MACHINES:
            self.await_output(machine, "systemctl show ringd --property=ActiveState", "=active")
        self.client.verify()

    def assert_no_findings(self, report: str) -> None:
        self.assertIn("checks passed", report)
        # A busy machine causes findings about latency.
        findings = [name for name in re.findall(r"\[([a-z-]+)\]$", report, re.MULTILINE) if "latency" not in name]
        self.assertEqual(findings, [], report)

    def revision(self) -> int:
        return int(self.client.call(M1, "kv/range", key="AA==")["header"]["revision"])

    def await_backup(self, url: str = BACKUP_URL) -> str:
        """Waits until the backup has the cluster's current revision, and returns its timelines."""
        return self.await_output(M1, f"ringctl backup verify {url}", f" to {self.revision()} ")
