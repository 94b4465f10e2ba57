"""Follows "Upgrade and roll back" on a cluster that was set up with the last release's package."""

import os
import shutil
import subprocess
from pathlib import Path

import pages
from case import BACKUP_URL, M1, M2, M3, ClusterTest
from machine import MACHINES, PACKAGE, Machine

PAGE = "operating/upgrades.md"
NEW_URL = "/var/lib/ringd-backup/0.5.0"


def version_of(package: Path) -> str:
    return subprocess.check_output(["dpkg-deb", "--field", package, "Version"], text=True).strip()


class Upgrade(ClusterTest):
    @classmethod
    def package(cls) -> Path:
        return Path(os.environ["RINGD_LAST_PACKAGE"])

    def assert_runs(self, machine: Machine, unit: str, argument: str, version: str) -> None:
        """Checks the version of the unit's running process, which need not be that of the installed file."""
        self.assertIn(version, machine.run(f"/proc/{machine.unit(unit, 'MainPID')}/exe {argument}"), unit)

    def change_version(self, package: Path, backup_url: str, *blocks: str) -> None:
        version = version_of(package)
        with self.client.writing():
            for machine in MACHINES:
                shutil.copy(package, machine.root / "root")
                settings = machine.run("cat /etc/default/ringd")
                machine.run(f"PACKAGE=./{package.name} NEW_URL={backup_url}")
                for block in blocks:
                    machine.run(block)
                self.assertEqual(machine.run("cat /etc/default/ringd"), settings)
                self.assertEqual(machine.run("systemctl is-enabled ringd"), "enabled")
                self.assert_runs(machine, "ringd", "--version", version)
                self.client.await_writes()
        self.assertEqual(self.client.failed, [])
        self.assert_healthy()
        self.await_backup(backup_url)
        self.assert_runs(M1, "ringd-backup", "version", version)
        for machine in MACHINES:
            self.assertEqual(machine.unit("ringd-backup", "ActiveState") == "active", machine is M1)

    def test_upgrade_and_rollback_fail_no_write(self) -> None:
        self.assertNotEqual(version_of(PACKAGE), version_of(self.package()))
        snapshot, install, wait = pages.blocks(PAGE, "Upgrade")
        M1.run(snapshot)
        self.change_version(PACKAGE, BACKUP_URL, install, wait)
        self.change_version(self.package(), NEW_URL, *pages.blocks(PAGE, "Roll back"))

    def test_upgrade_without_a_quorum_ends_and_the_member_becomes_ready_later(self) -> None:
        self.client.put()
        for machine in (M2, M3):
            machine.run("systemctl stop ringd")
        _, install, _ = pages.blocks(PAGE, "Upgrade")
        shutil.copy(PACKAGE, M1.root / "root")
        self.assertIn("may lack a quorum", M1.run(f"PACKAGE=./{PACKAGE.name}\n{install}"))
        for machine in (M2, M3):
            machine.run("systemctl start ringd")
        self.assert_healthy()
        self.assert_runs(M1, "ringd", "--version", version_of(PACKAGE))
        M1.run(f"PACKAGE=./{self.package().name} NEW_URL={NEW_URL}-again")
        for block in pages.blocks(PAGE, "Roll back"):
            M1.run(block)
