"""Times a compaction, a restart, a backup and a new member's catch-up on a store of one size."""

import hashlib
import pathlib
import signal
import struct
import tempfile
import time
from collections.abc import Iterator

from .. import grpc
from ..machine import Failure
from ..objects import Json
from ..server import Place, free_ports
from .store import BACKUP_BYTES_PER_NODE, PODS_PER_NODE, PODS_PREFIX, DiskTooSmall, StoreServer

TIMEOUT_SECONDS = 1800
WINDOW_BYTES = 1 << 24
SETTINGS_INITIAL_WINDOW_SIZE = 4
MESSAGE_PREFIX_BYTES = 5


def measure(server: StoreServer, pods: int, history_seconds: float) -> Json:
    nodes = pods // PODS_PER_NODE
    server.grow(nodes)
    result: Json = {"node_count": nodes, "planned_seconds": history_seconds}
    # The first compaction removes the history of earlier runs, so that the timed one has a known amount.
    first_revision, _ = compact(server)
    flags = ("--warm-up", 0, "--compact-interval", 0, "--events-per-write", 0, "--abort-after", TIMEOUT_SECONDS)
    server.control_plane(nodes, history_seconds, *flags)
    server.settle()
    revision, result["compaction_seconds"] = compact(server)
    result["compacted_revisions"] = revision - first_revision
    server.settle()
    stored_pods, peak_bytes = server.pods(), server.memory()["peak_bytes"]
    result["restart_seconds"] = server.restart()
    if server.pods() != stored_pods:
        raise Failure(f"{server.pods()} of {stored_pods} pods are left after a restart")
    result["store_bytes"] = server.file_bytes()["store_bytes"]
    result["backup_bytes"], result["backup_seconds"] = back_up(server)
    try:
        server.require_disk(nodes * BACKUP_BYTES_PER_NODE + result["store_bytes"], f"a new member with {pods} pods")
        result["catch_up_seconds"], result["joiner_peak_bytes"] = catch_up(server)
    except DiskTooSmall as reason:
        result["skipped"] = str(reason)
    result["peak_bytes"] = max(peak_bytes, server.memory()["peak_bytes"])
    return result


def compact(server: StoreServer) -> tuple[int, float]:
    """Compacts all history. Returns the revision, and the seconds until its records were removed."""
    # A compaction to the same revision as the last one is an error.
    grpc.call(server.address, "etcdserverpb.KV/Put", grpc.message(f1=b"/bench/compaction"))
    revision, began = grpc.revision(server.address), time.monotonic()
    grpc.call(server.address, "etcdserverpb.KV/Compact", grpc.message(f1=revision, f2=True), TIMEOUT_SECONDS)
    return revision, time.monotonic() - began


def stream_messages(address: str, method: str) -> Iterator[bytes]:
    """Yields the messages of a server-streaming call with an empty request."""
    settings = grpc.frame(grpc.SETTINGS, 0, 0, struct.pack(">HI", SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_BYTES))
    with grpc.connect(address, TIMEOUT_SECONDS) as connection, connection.makefile("rb", 1 << 20) as reader:
        connection.sendall(grpc.opening() + settings + grpc.asking(1, address, method, b""))
        buffer, unacknowledged = bytearray(), 0
        while frame := grpc.read_frame(reader):
            kind, flags, _, payload = frame
            if acknowledgement := grpc.acknowledgement(kind, flags, payload):
                connection.sendall(acknowledgement)
            elif kind in (grpc.RESET, grpc.GOAWAY) or (kind == grpc.HEADERS and flags & grpc.END_STREAM):
                return
            elif kind == grpc.DATA:
                buffer += payload
                unacknowledged += len(payload)
            if unacknowledged > WINDOW_BYTES // 2:
                increment, unacknowledged = struct.pack(">I", unacknowledged), 0
                connection.sendall(b"".join(grpc.frame(grpc.WINDOW_UPDATE, 0, stream, increment) for stream in (0, 1)))
            while len(buffer) >= (end := MESSAGE_PREFIX_BYTES + int.from_bytes(buffer[1:MESSAGE_PREFIX_BYTES], "big")):
                yield bytes(buffer[MESSAGE_PREFIX_BYTES:end])
                del buffer[:end]


def back_up(server: StoreServer) -> tuple[int, float]:
    """Receives a backup and verifies its checksum without storing it. Returns its bytes and seconds."""
    began, digest, size, last_blob = time.monotonic(), hashlib.sha256(), 0, b""
    for message in stream_messages(server.address, "etcdserverpb.Maintenance/Snapshot"):
        digest.update(last_blob)
        size += len(last_blob)
        last_blob = grpc.fields(message).get(3, b"")
    if last_blob != digest.digest():
        raise Failure(f"the backup ended after {size} bytes without its checksum; the log ends:\n{server.log_end()}")
    return size, time.monotonic() - began


def catch_up(leader: StoreServer) -> tuple[float, int]:
    """Adds a learner and removes it again. Returns the seconds until it had all data, and its peak memory."""
    client_port, peer_port = free_ports(2)
    place = Place("joiner", client_port, {**leader.place.peers, "joiner": peer_port})
    peer_url = f"{leader.peer.rsplit(':', 1)[0]}:{peer_port}"
    revision, pods = grpc.revision(leader.address), leader.pods()
    added = grpc.call(leader.address, "etcdserverpb.Cluster/MemberAdd", grpc.message(f1=peer_url.encode(), f2=True))
    try:
        with tempfile.TemporaryDirectory(dir=leader.directory) as path:
            began = time.monotonic()
            joiner = StoreServer(leader.spec, pathlib.Path(path), place, joins=True)
            try:
                await_revision(joiner, revision)
                seconds = time.monotonic() - began
                count = grpc.message(f1=PODS_PREFIX, f2=PODS_PREFIX[:-1] + b"0", f7=True, f9=True)
                if (found := grpc.call(joiner.address, "etcdserverpb.KV/Range", count).get(4, 0)) != pods:
                    raise Failure(f"the new member has {found} of {pods} pods")
                return seconds, joiner.memory()["peak_bytes"]
            finally:
                joiner.stop(signal.SIGKILL)
    finally:
        grpc.call(leader.address, "etcdserverpb.Cluster/MemberRemove", grpc.message(f1=grpc.fields(added[2])[1]))


def await_revision(server: StoreServer, revision: int) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline and not server.has_ended():
        try:
            header = grpc.call(server.address, "etcdserverpb.KV/Range", grpc.message(f1=PODS_PREFIX, f7=True))[1]
            if grpc.fields(header).get(3, 0) >= revision:
                return
        except grpc.CallFailed:
            pass  # The member does not serve clients yet.
        time.sleep(0.02)
    raise Failure(f"the new member did not reach revision {revision}; its log ends with:\n{server.log_end()}")
