"""Times a compaction, a restart, a backup and a new member's catch-up on a store of one size."""

import contextlib
import hashlib
import os
import pathlib
import shutil
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace

from .. import grpc
from ..cluster import Cluster
from ..figures import Json
from ..machine import Failure, temporary_directory
from ..process import allocated_bytes, metrics, until
from ..server import Server
from .search import NODES_MIN
from .store import PODS_PREFIX, DiskTooSmall, StoreServer

TIMEOUT_SECONDS = 1800
COPY_BYTES = 1 << 20
POLL_SECONDS = 0.02
SAMPLE_SECONDS = 0.25
RECEIVED_METRIC = "etcd_network_peer_received_bytes_total"
LOAD_FLAGS = ("--warm-up", 0, "--compact-interval", 0, "--events-per-write", 0, "--abort-after", TIMEOUT_SECONDS)


def measure(server: StoreServer, pods: int, history_seconds: float) -> Json:
    nodes = max(NODES_MIN, pods // server.pods_per_node)
    server.grow(nodes)
    result: Json = {"node_count": nodes, "pod_count": nodes * server.pods_per_node, "planned_seconds": history_seconds}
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
    result["used_bytes"] = grpc.status(server.address)["used_bytes"]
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
        raise Failure(f"the backup ended after {size} bytes without its checksum; {server.log_end()}")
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
def learner(leader: StoreServer) -> Iterator[Server]:
    """Adds a learner, runs it on the load generator's core, and removes it again."""
    joiner, member_id = Cluster(leader.kind, [leader]).add_learner("joiner")
    try:
        with temporary_directory(leader.directory) as directory:
            with replace(joiner, directory=directory, pinned_to=leader.load_core) as joiner:
                yield joiner
    finally:
        grpc.call(leader.address, "etcdserverpb.Cluster/MemberRemove", grpc.message(f1=member_id))


def catch_up(leader: StoreServer) -> Json:
    """Measures a learner's time, network traffic, disk space and memory until it has all data."""
    revision, pods = grpc.revision(leader.address), leader.pods()
    with learner(leader) as joiner:
        seconds, disk_bytes = await_revision(leader, joiner, revision)
        count = grpc.message(f1=PODS_PREFIX, f2=PODS_PREFIX[:-1] + b"0", f7=True, f9=True)
        if (found := grpc.call(joiner.address, "etcdserverpb.KV/Range", count).get(4, 0)) != pods:
            raise Failure(f"the new member has {found} of {pods} pods")
        return {
            "catch_up_seconds": seconds,
            "joiner_peak_bytes": joiner.memory()["peak_bytes"],
            "joiner_disk_bytes": disk_bytes,
            "joiner_received_bytes": None if grpc.TLS in os.environ else metrics(joiner.address).get(RECEIVED_METRIC),
        }


def catch_up_under_load(leader: StoreServer, nodes: int, seconds: float) -> Json:
    """Adds a learner at the start of `seconds` of load. Returns its time and the heartbeats' p99."""
    # The load generator first lists the store, and creates the few pods that the last run left deleted.
    loading = leader.writing(lambda: leader.control_plane(nodes, seconds, *LOAD_FLAGS), nodes // 1000)
    with loading as load, learner(leader) as joiner:
        caught_up, _ = await_revision(leader, joiner, grpc.revision(leader.address))
        heartbeats = load.result()["heartbeats"]
    return {"loaded_catch_up_seconds": caught_up, "catch_up_heartbeat_p99_us": heartbeats["p99_us"]}


def await_revision(leader: Server, server: Server, revision: int) -> tuple[float, int]:
    """Waits until a member serves this revision. Returns the seconds since its start, and the peak disk space of its
    store and of the snapshots that it was receiving."""
    snap, samples = server.data / "member/snap", []
    request = grpc.message(f1=PODS_PREFIX, f7=True)

    def serves() -> bool:
        # After a snapshot, etcd does not become ready until it has applied another entry.
        grpc.call(leader.address, "etcdserverpb.KV/Put", grpc.message(f1=b"/bench/catch-up"), TIMEOUT_SECONDS)
        samples.append(allocated_bytes(snap))
        # A member that is catching up delays calls, which must not keep its disk from being sampled.
        header = grpc.call(server.address, "etcdserverpb.KV/Range", request, SAMPLE_SECONDS)[1]
        return bool(grpc.fields(header).get(3, 0) >= revision)

    until(f"the new member has revision {revision}", serves, leader, server, seconds=TIMEOUT_SECONDS, poll=POLL_SECONDS)
    return time.monotonic() - server.started_at, max(*samples, allocated_bytes(snap))
