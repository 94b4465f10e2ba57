"""The runbooks for a lost quorum and for a restore, on a cluster that was set up by "Three machines in production"."""

import re

import pages
import production
from case import M1, M2, M3, ClusterTest
from machine import LAB, MACHINES, Machine

LOST_QUORUM = "runbooks/lost-quorum.md"
RESTORE = "runbooks/restore-cluster.md"


def peer_url(machine: Machine) -> str:
    return f"https://{machine.address}:2380"


class LostQuorum(ClusterTest):
    def lose_quorum(self) -> None:
        """Leaves m1 as the survivor, and the others' data on their disks."""
        with self.client.writing():
            pass
        self.client.verify()
        M2.power_off()
        M3.run("systemctl stop ringd")
        [check] = pages.blocks(LOST_QUORUM, "Check")
        self.assertIn("Survivor  m1 ", self.await_output(M1, check, "Quorum LOST"))

    def verify(self) -> None:
        self.assert_healthy()
        self.assertGreater(self.revision(), 2**50)
        [doctor] = pages.blocks(LOST_QUORUM, "Verification")
        self.assert_no_findings(M1.attempt(doctor).stdout)
        # No step may leave a setting behind that harms the next start.
        for machine in MACHINES:
            self.assertEqual(machine.unit("ringd", "UnitFileState"), "enabled", machine.name)
            machine.run("systemctl restart ringd")
            self.client.put()
            self.assert_healthy()
        self.await_backup()


class LostQuorumWithSelfAssembly(LostQuorum):
    def test_survivor_recovers_and_the_others_join(self) -> None:
        self.lose_quorum()
        empty, start, recover, *_ = pages.blocks(LOST_QUORUM, "Commands")
        production.prepare_replacement(M2)
        M2.run(pages.blocks(production.PAGE, production.STEPS[4])[1])
        M3.run(empty)
        for machine in (M2, M3):
            machine.run(start)
        self.await_output(M2, "ringctl status", "recover --data-dir DATA-DIR` on m1")
        self.assertIn("has restarted as the only voter", M1.run(recover))
        self.verify()


class LostQuorumWithoutSelfAssembly(LostQuorum):
    initial_cluster_state = "new"

    def test_survivor_continues_alone_and_the_others_are_added(self) -> None:
        self.lose_quorum()
        stop, _, recover, _, add, start, promote = pages.blocks(LOST_QUORUM, "Commands")
        M3.run(stop)
        M3.power_off()
        M3.power_on()
        self.assertEqual(M3.unit("ringd", "ActiveState"), "inactive")
        M1.run(recover)
        self.await_output(M1, "ringctl status", "1 of 1 voter healthy")
        production.prepare_replacement(M2)
        for machine in (M2, M3):
            added = M1.run(f"NAME={machine.name} PEER_URL={peer_url(machine)}\n{add}")
            [members] = re.findall('ETCD_INITIAL_CLUSTER="(.*)"', added)
            [member] = re.findall(r"Member +(\w+) added", added)
            machine.run(f"MEMBERS={members}\n{start}")
            M1.run(f"ID={member}\n{promote}")
        self.verify()


class Restore(ClusterTest):
    def choose_moment(self) -> tuple[str, int]:
        """Writes keys, and returns a time and the revision at which the backup has them."""
        with self.client.writing():
            pass
        self.await_backup()
        return M1.run("date -u +%FT%T.%NZ"), self.revision()

    def restore(self, time: str, revision: int) -> None:
        [check] = pages.blocks(RESTORE, "Check")
        write, stop, restore = pages.blocks(RESTORE, "Commands")
        M1.run(f"BACKUP_URL=/var/lib/ringd-backup\n{check}")
        # Without a time, the page says to omit the flag.
        write = f"TIME={time}\n{write}" if time else write.replace('--to-time "$TIME"', "")
        self.assertIn(f"Restored revision {revision} ", M1.run(write))
        for machine in (M2, M3):
            M1.run(f"scp snapshot.db root@{machine.address}:")
        for machine in MACHINES:
            machine.run(stop)
        members = ",".join(f"{machine.name}={peer_url(machine)}" for machine in MACHINES)
        for machine in MACHINES:
            machine.run(f"NAME={machine.name} PEER_URL={peer_url(machine)} MEMBERS={members} TOKEN=restored\n{restore}")
        [status] = pages.blocks(RESTORE, "Verification")
        self.assertRegex(self.await_output(M1, status, "3 of 3 voters healthy"), r"revision \d{13,14}\b")
        self.assert_healthy()

    def continue_backup(self, message: str) -> None:
        find, add_flag = pages.blocks(RESTORE, "Continue the backup")
        [old_id] = re.findall(rf"{message} (\w+)", self.await_output(M1, find, message))
        M1.run(f"OLD_ID={old_id}\n{add_flag}")
        self.client.put()
        self.await_backup()
        arguments = M1.run(f"ps -ww -o args= -p {M1.unit('ringd-backup', 'MainPID')}").split()
        self.assertEqual(arguments[-2:], [f"--replaces-cluster={old_id}", f"--listen-metrics={M1.address}:2382"])


class RestoreWithRunningBackup(Restore):
    def test_cluster_goes_back_to_the_moment_before_a_deletion(self) -> None:
        time, revision = self.choose_moment()
        M1.run("sleep 1; ringctl del --prefix /web/")
        self.await_backup()
        self.restore(time, revision)
        self.assertIn("000002-", self.await_backup())
        self.continue_backup("cluster ID changed from")
        # The settings still have the token from before the restore.
        with self.client.writing():
            production.replace(M3)
        self.assert_healthy()


class RestoreOnNewMachines(Restore):
    def test_cluster_returns_from_a_backup_that_outlived_all_machines(self) -> None:
        _, revision = self.choose_moment()
        for machine in MACHINES:
            machine.power_off()
        storage = LAB / "backup-storage"
        (M1.disk / "ringd-backup").rename(storage)
        for machine in MACHINES:
            production.prepare_replacement(machine)
        storage.rename(M1.disk / "ringd-backup")
        production.follow(5)
        self.restore("", revision)
        production.follow(6)
        self.continue_backup("holds the backup of cluster")
