"""A server whose store holds the objects of a cluster, and grows from one run to the next."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass

from .. import grpc
from ..machine import Failure
from ..objects import Json
from ..server import RESTART_SECONDS, Place, Server, free_ports, settle

PODS_PREFIX = b"/registry/pods/"
PODS_PER_NODE = 4
GIB = 2**30
# Above any store here, so that the disk is the only limit.
QUOTA_BYTES = 128 * GIB
# An upper estimate of a node's share of ringd's page file: its Node, its Lease and its pods.
STORE_BYTES_PER_NODE = 16_000
DISK_MARGIN_BYTES = 2 * GIB
# How much longer than its measurement a run may take, which includes loading the store.
OVERRUN_SECONDS_MAX = 3600


class DiskTooSmall(Failure):
    """A measurement was not started because it could fill the disk."""


def log(message: object) -> None:
    print(f"large-cluster: {message}", file=sys.stderr, flush=True)


@dataclass(frozen=True)
class Program:
    """A server's binary and flags, and the load generator."""

    name: str
    binary: pathlib.Path
    flags: tuple[str, ...]
    loader: pathlib.Path
    settle_seconds: float
    cores: int
    kubernetes: str


class StoreServer(Server):
    """A member on the first cores, or a joining member on the load generator's core."""

    def __init__(self, spec: Program, directory: pathlib.Path, place: Place, joins: bool = False) -> None:
        self.spec, self.directory, self.place, self.joins = spec, directory, place, joins
        flags = [f"--quota-backend-bytes={QUOTA_BYTES}", *spec.flags]
        if joins:
            flags.append("--initial-cluster-state=existing")
        name = f"{spec.name}-{place.member}"
        super().__init__(name, spec.binary, directory, spec.loader, cores=spec.cores, place=place, flags=flags)

    def start(self) -> None:
        # Without a free core, the load generator shares the first: ringd's log core is less busy than the others.
        if self.spec.cores >= (os.cpu_count() or 1):
            self.load_core = "0"
        if self.joins:
            self.command[self.command.index("-c") + 1] = self.load_core
        super().start()

    def pods(self) -> int:
        return int(grpc.count(self.address, PODS_PREFIX)["keys"])

    def require_disk(self, needed_bytes: int, purpose: str) -> None:
        free_bytes, needed_bytes = shutil.disk_usage(self.directory).free, needed_bytes + DISK_MARGIN_BYTES
        if free_bytes < needed_bytes:
            raise DiskTooSmall(f"{purpose} needs {needed_bytes / GIB:.0f} GiB of disk; {free_bytes / GIB:.0f} are free")

    def grow(self, nodes: int) -> None:
        """Loads the missing objects, and waits for the checkpoints that follow."""
        missing_nodes = nodes - self.pods() // PODS_PER_NODE
        # A run ends with a few pods deleted, which the next run creates again.
        if missing_nodes > nodes / 1000:
            self.require_disk(missing_nodes * STORE_BYTES_PER_NODE, f"loading {nodes} nodes")
            load = self.control_plane(nodes, 0)["load"]
            log(f"{self.spec.name}: created {load['created']} objects in {load['seconds']:.0f} s")
            self.settle()

    def settle(self) -> None:
        settle([self], self.spec.settle_seconds)

    def control_plane(self, nodes: int, seconds: float, *flags: object) -> Json:
        flags = ("--nodes", nodes, "--seconds", seconds, "--data-dir", self.data, *flags)
        flags += ("--kubernetes", self.spec.kubernetes)
        return dict(self.load("control-plane", *flags, seconds_max=seconds + OVERRUN_SECONDS_MAX))


@contextlib.contextmanager
def open_store(spec: Program, directory: pathlib.Path) -> Iterator[StoreServer]:
    """Runs a server on the store in `directory`, which is created if necessary and kept."""
    directory.mkdir(parents=True, exist_ok=True)
    client_port, peer_port = free_ports(2)
    # The peer URL is part of the stored membership, and a joining member connects to it.
    port_file = directory / "peer-port.json"
    if not port_file.exists():
        port_file.write_text(json.dumps(peer_port))
    server = StoreServer(spec, directory, Place("default", client_port, {"default": json.loads(port_file.read_text())}))
    try:
        server.await_ready(RESTART_SECONDS)
        yield server
    finally:
        server.stop(signal.SIGKILL)


@contextlib.contextmanager
def temporary_store(spec: Program, parent: pathlib.Path) -> Iterator[StoreServer]:
    with tempfile.TemporaryDirectory(prefix="store-", dir=parent) as path:
        with open_store(spec, pathlib.Path(path)) as server:
            yield server
