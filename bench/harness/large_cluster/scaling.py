"""Times a compaction, a restart, a backup and a new member's catch-up on a store of one size."""

import concurrent.futures
import contextlib
import hashlib
import os
import pathlib
import shutil
import signal
import tempfile
import time
import urllib.request
from collections.abc import Iterator

from .. import grpc
from ..machine import Failure
from ..objects import Json
from ..server import Place, free_ports
from .store import PODS_PER_NODE, PODS_PREFIX, DiskTooSmall, StoreServer

TIMEOUT_SECONDS = 1800
COPY_BYTES = 1 << 20
POLL_SECONDS = 0.02
SAMPLE_SECONDS = 0.25
RECEIVED_METRIC = "etcd_network_peer_received_bytes_total{"
LOAD_FLAGS = ("--warm-up", 0, "--compact-interval", 0, "--events-per-write", 0, "--abort-after", TIMEOUT_SECONDS)


def measure(server: StoreServer, pods: int, history_seconds: float) -> Json:
    nodes = pods // PODS_PER_NODE
    server.grow(nodes)
    result: Json = {"node_count": nodes, "planned_seconds": history_seconds}
    # The first compaction removes the history of earlier runs, so that the timed one has a known amount.
    first_revision, _ = compact(server)
    server.control_plane(nodes, history_seconds, *LOAD_FLAGS)
    server.settle()
    revision, result["compaction_seconds"] = compact(server)
    result["compacted_revisions"] = revision - first_revision
    server.settle()
    stored_pods, peak_bytes = server.pods(), server.memory()["peak_bytes"]
    result["restart_seconds"] = server.restart()
    if server.pods() != stored_pods:
        raise Failure(f"{server.pods()} of {stored_pods} pods are left after a restart")
    result["store_bytes"] = server.file_bytes()["store_bytes"]
    result["used_bytes"] = grpc.call(server.address, "etcdserverpb.Maintenance/Status", b"")[9]
    result["backup_bytes"], result["backup_seconds"] = back_up(server)
    try:
        server.require_disk(2 * result["store_bytes"], f"a new member with {pods} pods")
        result["copy_and_restart_seconds"] = copy_and_sync(server) + result["restart_seconds"]
        result |= catch_up(server)
        # The load should outlast the catch-up, but not by so much that idle time decides the percentile.
        result |= catch_up_under_load(server, nodes, 1 + 1.5 * result["catch_up_seconds"])
    except DiskTooSmall as reason:
        result["skipped"] = str(reason)
    result["peak_bytes"] = max(peak_bytes, server.memory()["peak_bytes"])
    return result


def compact(server: StoreServer) -> tuple[int, float]:
    """Compacts all history. Returns the revision, and the seconds until its records were removed."""
    # A compaction to the same revision as the last one is an error.
    grpc.call(server.address, "etcdserverpb.KV/Put", grpc.message(f1=b"/bench/compaction"))
    revision, began = grpc.revision(server.address), time.monotonic()
    grpc.compact(server.address, revision, TIMEOUT_SECONDS)
    return revision, time.monotonic() - began


def back_up(server: StoreServer) -> tuple[int, float]:
    """Receives a backup and verifies its checksum without storing it. Returns its bytes and seconds."""
    began, digest, size, last_blob = time.monotonic(), hashlib.sha256(), 0, b""
    for message in grpc.messages(server.address, "etcdserverpb.Maintenance/Snapshot", b"", TIMEOUT_SECONDS):
        digest.update(last_blob)
        size += len(last_blob)
        last_blob = grpc.fields(message).get(3, b"")
    if last_blob != digest.digest():
        raise Failure(f"the backup ended after {size} bytes without its checksum; the log ends:\n{server.log_end()}")
    return size, time.monotonic() - began


def copy_and_sync(server: StoreServer) -> float:
    """The seconds that it takes to copy and sync the largest file beside the WAL: the page file, or etcd's database."""
    source = max((server.data / "member/snap").iterdir(), key=lambda path: path.stat().st_size)
    os.sync()
    with tempfile.TemporaryDirectory(dir=server.directory) as path, source.open("rb") as original:
        began = time.monotonic()
        # Not `shutil.copyfile`, which lets some file systems share the blocks.
        with (pathlib.Path(path) / "copy").open("wb") as copy:
            shutil.copyfileobj(original, copy, COPY_BYTES)
            copy.flush()
            os.fsync(copy.fileno())
        return time.monotonic() - began


@contextlib.contextmanager
def learner(leader: StoreServer) -> Iterator[StoreServer]:
    """Adds and starts a learner, and removes it again."""
    client_port, peer_port = free_ports(2)
    place = Place("joiner", client_port, {**leader.place.peers, "joiner": peer_port})
    peer_url = f"{leader.peer.rsplit(':', 1)[0]}:{peer_port}"
    added = grpc.call(leader.address, "etcdserverpb.Cluster/MemberAdd", grpc.message(f1=peer_url.encode(), f2=True))
    try:
        with tempfile.TemporaryDirectory(dir=leader.directory) as path:
            joiner = StoreServer(leader.spec, pathlib.Path(path), place, joins=True)
            try:
                yield joiner
            finally:
                joiner.stop(signal.SIGKILL)
    finally:
        grpc.call(leader.address, "etcdserverpb.Cluster/MemberRemove", grpc.message(f1=grpc.fields(added[2])[1]))


def catch_up(leader: StoreServer) -> Json:
    """Measures a learner's time, network traffic, disk space and memory until it has all data."""
    revision, pods = grpc.revision(leader.address), leader.pods()
    with learner(leader) as joiner:
        began = time.monotonic()
        disk_bytes = await_revision(leader, joiner, revision)
        seconds = time.monotonic() - began
        count = grpc.message(f1=PODS_PREFIX, f2=PODS_PREFIX[:-1] + b"0", f7=True, f9=True)
        if (found := grpc.call(joiner.address, "etcdserverpb.KV/Range", count).get(4, 0)) != pods:
            raise Failure(f"the new member has {found} of {pods} pods")
        return {
            "catch_up_seconds": seconds,
            "joiner_peak_bytes": joiner.memory()["peak_bytes"],
            "joiner_disk_bytes": disk_bytes,
            "joiner_received_bytes": received_bytes(joiner),
        }


def catch_up_under_load(leader: StoreServer, nodes: int, seconds: float) -> Json:
    """Adds a learner at the start of `seconds` of load. Returns its time and the heartbeats' p99."""
    idle_revision = grpc.revision(leader.address)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        load = pool.submit(leader.control_plane, nodes, seconds, *LOAD_FLAGS)
        # The load generator first lists the store, and creates the few pods that the last run left deleted.
        while not load.done() and grpc.revision(leader.address) <= idle_revision + nodes // 1000:
            time.sleep(POLL_SECONDS)
        with learner(leader) as joiner:
            began = time.monotonic()
            await_revision(leader, joiner, grpc.revision(leader.address))
            caught_up = time.monotonic() - began
            heartbeats = load.result()["heartbeats"]
    return {"loaded_catch_up_seconds": caught_up, "catch_up_heartbeat_p99_us": heartbeats["p99_us"]}


def received_bytes(server: StoreServer) -> int | None:
    """The bytes that a member has received from its peers. Not measured with TLS."""
    if grpc.TLS in os.environ:
        return None
    with urllib.request.urlopen(f"http://{server.address}/metrics", timeout=60) as response:
        lines = response.read().decode().splitlines()
    return int(sum(float(line.split()[-1]) for line in lines if line.startswith(RECEIVED_METRIC)))


def snap_bytes(server: StoreServer) -> int:
    """The disk space of a member's store and of the snapshots that it is receiving."""
    total = 0
    for path in server.data.glob("member/snap/*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def await_revision(leader: StoreServer, server: StoreServer, revision: int) -> int:
    """Waits until a member serves this revision. Returns the peak of its `snap_bytes` meanwhile."""
    deadline, disk_bytes = time.monotonic() + TIMEOUT_SECONDS, 0
    request = grpc.message(f1=PODS_PREFIX, f7=True)
    while time.monotonic() < deadline and not server.has_ended():
        # After a snapshot, etcd does not become ready until it has applied another entry.
        grpc.call(leader.address, "etcdserverpb.KV/Put", grpc.message(f1=b"/bench/catch-up"), TIMEOUT_SECONDS)
        try:
            # A member that is catching up delays calls, which must not keep its disk from being sampled.
            disk_bytes = max(disk_bytes, snap_bytes(server))
            header = grpc.call(server.address, "etcdserverpb.KV/Range", request, SAMPLE_SECONDS)[1]
            if grpc.fields(header).get(3, 0) >= revision:
                return max(disk_bytes, snap_bytes(server))
        except grpc.CallFailed:
            pass  # The member does not serve clients yet.
        time.sleep(POLL_SECONDS)
    raise Failure(f"the new member did not reach revision {revision}; its log ends with:\n{server.log_end()}")
