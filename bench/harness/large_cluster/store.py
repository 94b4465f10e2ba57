"""A server whose store holds the objects of a cluster, and grows from one run to the next."""

import shutil
from dataclasses import dataclass

from .. import grpc
from ..figures import Json
from ..machine import Failure, say
from ..server import CORES, Server, settle

PODS_PREFIX = b"/registry/pods/"
# The default of ringd-bench.
PODS_PER_NODE = 4
GIB = 2**30
# Above any store here, so that the disk is the only limit.
QUOTA_BYTES = 128 * GIB
# An upper estimate of a pod's share of ringd's page file, with that of the Nodes and Leases.
STORE_BYTES_PER_POD = 4_000
DISK_MARGIN_BYTES = 2 * GIB
# How much longer than its measurement a run may take, which includes loading the store.
OVERRUN_SECONDS_MAX = 3600


class DiskTooSmall(Failure):
    """A measurement was not started because it could fill the disk."""


@dataclass(eq=False, kw_only=True)
class StoreServer(Server):
    # The runner's name for its program.
    kind: str
    kubernetes: str
    settle_seconds: float
    pods_per_node: int = PODS_PER_NODE

    def __post_init__(self) -> None:
        super().__post_init__()
        # Without a free core, the load generator shares the first: ringd's log core is less busy than the others.
        if self.cores >= CORES:
            self.load_core = "0"

    def pods(self) -> int:
        return int(grpc.count(self.address, PODS_PREFIX)["keys"])

    def require_disk(self, needed_bytes: int, purpose: str) -> None:
        free_bytes, needed_bytes = shutil.disk_usage(self.directory).free, needed_bytes + DISK_MARGIN_BYTES
        if free_bytes < needed_bytes:
            raise DiskTooSmall(f"{purpose} needs {needed_bytes / GIB:.0f} GiB of disk; {free_bytes / GIB:.0f} are free")

    def grow(self, nodes: int) -> None:
        """Loads the missing objects, and waits for the checkpoints that follow."""
        missing_nodes = nodes - self.pods() // self.pods_per_node
        # A run ends with a few pods deleted, which the next run creates again.
        if missing_nodes > nodes / 1000:
            self.require_disk(missing_nodes * self.pods_per_node * STORE_BYTES_PER_POD, f"loading {nodes} nodes")
            load = self.control_plane(nodes, 0)["load"]
            say(f"{self.kind}: created {load['created']} objects in {load['seconds']:.0f} s")
            self.settle()

    def settle(self) -> None:
        settle([self], self.settle_seconds)

    def control_plane(self, nodes: int, seconds: float, *flags: object) -> Json:
        flags = ("--nodes", nodes, "--seconds", seconds, "--data-dir", self.data, *flags)
        flags += ("--kubernetes", self.kubernetes)
        # Older load generators lack the flag.
        flags += ("--pods-per-node", self.pods_per_node) if self.pods_per_node != PODS_PER_NODE else ()
        return dict(self.load("control-plane", *flags, seconds_max=seconds + OVERRUN_SECONDS_MAX))
