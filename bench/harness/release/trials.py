"""The load of a Kubernetes control plane at one size. The members and the load generator share two cores."""

import contextlib
import os
import shutil

from ..cluster import NAMES, endpoints
from ..figures import OURS, Json
from ..large_cluster import P99_LIMIT_US, QUOTA_FLAG, disk_bytes
from ..machine import memory_bytes, with_stolen
from ..runner import Runner
from ..server import Server, settle
from .plan import Large

CORES = 2
WARM_UP_SECONDS, SETTLE_SECONDS = 2, 60
# A request that is this late ends the trial.
ABORT_SECONDS = 10
QUICK_SECONDS = 1.5


class Trials(contextlib.ExitStack):
    """Keeps one server's members from trial to trial while the size rises, and stops them on exit."""

    def __init__(self, runner: Runner, step: Large, name: str) -> None:
        super().__init__()
        self.runner, self.step, self.name = runner, step, name
        self.is_quick = runner.settings.quick
        self.members: list[Server] = []
        self.nodes = 0
        runner.work.mkdir(parents=True, exist_ok=True)
        self.free_bytes = shutil.disk_usage(runner.work).free

    def fits(self, nodes: int) -> bool:
        return disk_bytes(nodes, self.step.pods_per_node) <= self.free_bytes

    def start(self) -> None:
        self.close()
        # The members share ringd's default budget, which is half of the machine's memory.
        flags = [f"--memory-budget={memory_bytes()[0] // 2 // len(NAMES) >> 20}MiB"] if self.name == OURS else []
        fresh = self.runner.cluster(self.name, QUOTA_FLAG, *flags, cores=CORES, tls=True)
        self.members = self.enter_context(fresh).members
        self.members[0].load_core = f"0-{CORES - 1}"

    def load(self, seconds: float, *flags: object) -> Json:
        first = self.members[0]
        flags += ("--nodes", self.nodes, "--pods-per-node", self.step.pods_per_node, "--seconds", seconds)
        flags += ("--data-dir", first.data.parent, "--endpoints", endpoints(self.members))
        return first.load("control-plane", *flags, of=self.members)

    def resize(self, nodes: int) -> None:
        # A store cannot shrink, and a larger cluster's idle objects would count against this one.
        if not self.members or nodes < self.nodes:
            self.start()
        self.nodes = nodes
        # Besides the objects, this stores the revision that the trial's first compaction needs.
        self.load(0.5, "--warm-up", 0)
        if not self.is_quick:
            settle(self.members, SETTLE_SECONDS)
            os.sync()

    def run(self, nodes: int) -> Json:
        """One trial, which begins with a compaction. Its memory, disk and CPU use are the sums of the members."""
        self.resize(nodes)
        interval = self.step.compact_interval
        flags: list[object] = ["--compact-interval", interval, "--event-ttl", interval]
        flags += ["--warm-up", 0 if self.is_quick else WARM_UP_SECONDS]
        flags += ["--abort-after", ABORT_SECONDS, "--abort-p99", P99_LIMIT_US / 1e6]
        return with_stolen(lambda: self.load(QUICK_SECONDS if self.is_quick else self.step.seconds, *flags))
