"""Three members with every feature on, a continuous backup, and a standby cluster of one member with its replicator."""

import json
import os
from pathlib import Path

from .. import gateway
from ..certificates import certify, client_tls_flags
from ..figures import Json
from ..process import PATIENCE_SECONDS, output_of, until
from .process import Supervised

MEMBERS = ("m1", "m2", "m3")
# The ports are free, because the run has its own network namespace.
FIRST_PORT = 20_000
PASSWORD = "endurance"
# The common names of the certificates: of the harness and ringctl, and of the load.
OPERATOR, APISERVER = "bench", "apiserver"

SERVER_FLAGS = ("--memory-budget=256MiB", "--cores=2", "--bcrypt-cost=4")
# Deltas and compression are on by default. Periods and retentions are short, so that an hour has many cycles of each.
MEMBER_FLAGS = (
    "--initial-cluster-state=auto",
    "--auto-promote-learners",
    "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true,LeaseCheckpoint=true",
    "--snapshot-count=10000",
    "--watch-progress-notify-interval=5s",
    "--corrupt-check-time=2m",
    "--scrub-interval=15s",
    "--self-repair-limit=1000",
    f"--flow-weights=/registry/leases/=4,user:{APISERVER}=2",
    "--metrics=extensive",
    "--metrics-prefixes=/registry/*/",
    '--audit-log-rotation-config-json={"maxsize": 1, "maxbackups": 2}',
)
BACKUP_FLAGS = ("--full-interval=2m", "--retention=4m")
SETUP = (
    f"user add {OPERATOR} --no-password",
    f"user grant-role {OPERATOR} root",
    f"user add {APISERVER} --no-password",
    f"role add {APISERVER}",
    f"role grant-permission {APISERVER} --prefix readwrite /registry/",
    f"user grant-role {APISERVER} {APISERVER}",
    "quota set /registry/*/ --bytes 2GiB --keys 1000000",
)


class Deployment:
    """Needs the certificates of `mutual_tls` in `directory`."""

    def __init__(self, ringd: Path, ringctl: Path, directory: Path, logs: Path) -> None:
        self.ringd = ringd
        self.ringctl = ringctl
        self.directory = directory
        names = (*MEMBERS, "standby", "backup", "replicator", "restored")
        self.processes = {name: Supervised(directory / name, logs, FIRST_PORT + 10 * n) for n, name in enumerate(names)}
        *self.members, self.standby, self.backup, self.replicator, self.restored = self.processes.values()

    def start(self) -> None:
        password = self.directory / "password"
        password.write_text(PASSWORD)
        for member in self.members:
            files = [f"--initial-root-password-file={password}", f"--audit-log={member.directory}/audit.log"]
            self.start_server(member, self.members, *MEMBER_FLAGS, *files)
        self.start_server(self.standby, [self.standby])
        until("the servers are ready", lambda: all(each.http("/readyz") for each in (*self.members, self.standby)))
        for command in SETUP:
            self.control(self.members, f"--user=root:{PASSWORD}", *command.split())
        destination = [f"--to=https://{self.standby.address}", *client_tls_flags("dest-")]
        for process, arguments in (
            (self.backup, ["backup", "run", str(self.backup.data), *BACKUP_FLAGS]),
            (self.replicator, ["replicate", *destination]),
        ):
            arguments += [f"--spool-dir={process.directory}", f"--listen-metrics={process.metrics_address}"]
            process.command = self.control_command(self.members) + arguments
            process.start()
        self.await_healthy()

    def start_server(self, server: Supervised, cluster: list[Supervised], *flags: str) -> None:
        flags += (f"--listen-metrics-urls=http://{server.metrics_address}",)
        server.command = [str(self.ringd), *server.place(cluster).flags(server.data), *SERVER_FLAGS, *flags]
        server.start()

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()

    def running(self) -> list[Supervised]:
        return [process for process in self.processes.values() if process.is_wanted]

    def control_command(self, servers: list[Supervised]) -> list[str]:
        endpoints = ",".join(f"https://{server.address}" for server in servers)
        return [str(self.ringctl), f"--endpoints={endpoints}", *client_tls_flags()]

    def control(self, servers: list[Supervised], *arguments: str) -> str:
        """Runs ringctl, and returns its output. An offline command has no servers."""
        online = [*self.control_command(servers), "--dial-timeout=20s", "--command-timeout=60s"]
        return output_of(*(online if servers else [str(self.ringctl)]), *arguments, timeout=PATIENCE_SECONDS)

    def ask(self, server: Supervised, *arguments: str) -> Json:
        """The response to one call. ringctl makes it, because the JSON gateway takes no user from a certificate."""
        printed = json.loads(self.control([server], *arguments, "-w", "json"))
        # The `endpoint` commands print a list, with an entry for each endpoint.
        return dict(printed[0] if arguments[0] == "endpoint" else printed)

    def revision_of(self, server: Supervised) -> int:
        return int(self.ask(server, "get", "/absent")["header"]["revision"])

    def member_id(self, member: Supervised) -> int:
        return int(self.ask(member, "endpoint", "status")["Status"]["header"]["member_id"])

    def leads(self, member: Supervised) -> bool:
        status = self.ask(member, "endpoint", "status")["Status"]
        return bool(status.get("leader") == status["header"]["member_id"])

    def hash_kv(self, server: Supervised, revision: int) -> Json:
        found = self.ask(server, "endpoint", "hashkv", f"--rev={revision}")["HashKV"]
        return {name: found.get(name, 0) for name in ("hash", "compact_revision")}

    def certify_apiserver(self) -> list[str]:
        """Makes the load's certificate, and returns its connection flags."""
        certificate, key = certify(self.directory, APISERVER)
        endpoints = ",".join(f"https://{member.address}" for member in self.members)
        return [f"-endpoints={endpoints}", f"-cacert={os.environ[gateway.CA]}", f"-cert={certificate}", f"-key={key}"]

    def await_healthy_members(self) -> None:
        until("the members vote and serve", lambda: all(member.http("/readyz") for member in self.members))
        until("no alarm is raised", lambda: all(member.http("/health") for member in self.members))

    def await_healthy(self) -> None:
        self.await_healthy_members()
        revision = self.revision()
        until("the standby cluster has caught up", lambda: self.revision_of(self.standby) >= revision)
        until("the backup has caught up", lambda: self.backup.metrics()["ringd_backup_revision"] >= revision)

    def revision(self) -> int:
        return int(until("the cluster serves a read", lambda: self.revision_of(self.members[0])))
