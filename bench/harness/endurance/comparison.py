"""Fingerprints every copy of the data at one revision: the members, the standby cluster and a restore of the backup."""

import hashlib
import json

from ..process import until
from .deployment import Deployment
from .journal import Journal, Record
from .process import Supervised


def fingerprint(listing: str) -> Record:
    """Covers each key of `ringctl get -w json` with its value, revisions, version and lease."""
    entries = json.loads(listing).get("kvs", [])
    return {"keys": len(entries), "sha256": hashlib.sha256(json.dumps(entries, sort_keys=True).encode()).hexdigest()}


def restore(deployment: Deployment, revision: int) -> None:
    server = deployment.restored
    backup = str(deployment.backup.data)
    file = str(server.directory / "backup.db")
    deployment.control([], "backup", "verify", backup)
    deployment.control([], "backup", "restore", backup, f"--to-revision={revision}", f"--output={file}")
    identity = server.place([server]).identity_flags(server.data)
    deployment.control([], "snapshot", "restore", file, "--keep-revisions", *identity)
    deployment.start_server(server, [server])


def read_copy(deployment: Deployment, server: Supervised, revision: int) -> Record:
    def read() -> Record:
        listing = deployment.control([server], "get", "", "--prefix", f"--rev={revision}", "-w", "json")
        return {**fingerprint(listing), **deployment.hash_kv(server, revision)}

    return until(f"{server.name} lists its keys", read)


def record_copies(deployment: Deployment, journal: Journal) -> None:
    # Leases still expire, so the revision keeps rising without a load.
    revision = deployment.revision()
    with journal.catching("failure", "become healthy at the end"):
        deployment.await_healthy()
    # Retention must not remove a file while the restore reads it.
    deployment.backup.kill()
    servers = [*deployment.members, deployment.standby]
    with journal.catching("failure", "restore the backup"):
        restore(deployment, revision)
        servers.append(deployment.restored)
    for server in servers:
        with journal.catching("failure", f"read {server.name}"):
            journal.add("copy", name=server.name, revision=revision, **read_copy(deployment, server, revision))
