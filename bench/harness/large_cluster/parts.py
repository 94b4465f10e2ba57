"""Runs the parts in the order that lets a server's store grow through them. Only one server has load at a time."""

import argparse
import contextlib
import pathlib
from collections.abc import Iterator
from functools import partial

from .. import grpc
from ..figures import OURS, Json
from ..machine import Failure, say, temporary_directory, with_stolen
from ..runner import Runner
from ..server import RESTART_SECONDS, Place, settle
from . import scaling
from .search import describe, search
from .store import QUOTA_BYTES, DiskTooSmall, StoreServer

PHASES = ("steady", "relist", "faulty")
ETCD = "etcd"
PARTS = ("fixed", "scaling", *PHASES, "search", "heartbeats")
# The uncompacted history of two compaction intervals in the page file, per node.
HISTORY_BYTES_PER_NODE = 32_000
# The history, and with it the cost of deleting it, reaches its steady size only after the third compaction.
HEARTBEAT_COMPACTIONS = 6
# Every Lease is renewed twice before the measurement, which fills the server's caches.
HEARTBEAT_WARM_UP_SECONDS = 20
# A list must end before its revision is compacted, so it gets Kubernetes' interval instead of the shortened one.
KUBERNETES_COMPACTION_SECONDS = 300
# A search step that is this late has failed, and waiting for its backlog would only take time.
STEP_ABORT_SECONDS = 2
# At a fixed size the latencies of an overloaded server are of interest too.
FIXED_ABORT_SECONDS = 10
ROUND_WARM_UP_SECONDS = 3
SERIES_POINTS = 240


def title(server: StoreServer) -> str:
    """The server's name in the results."""
    return f"{ETCD} {grpc.status(server.address)['version']}" if server.kind == ETCD else server.kind


class Measurement:
    """Fills `results`, and saves it after every round."""

    def __init__(self, arguments: argparse.Namespace, runner: Runner) -> None:
        self.arguments, self.runner, self.results = arguments, runner, runner.results
        self.settle_seconds = runner.settings.settle_seconds
        self.ringds = [name for name in runner.programs if name != ETCD]

    @contextlib.contextmanager
    def store(self, name: str, kept: pathlib.Path | None = None) -> Iterator[StoreServer]:
        """A server on a new store, or on the one in `kept`, which is created if necessary."""
        arguments, runner = self.arguments, self.runner
        flags = [f"--quota-backend-bytes={QUOTA_BYTES}"]
        flags += [] if name == ETCD else [f"--memory-budget={arguments.memory_budget}", *arguments.ringd_flag]
        # The flag that names a server overrides the user's.
        program, *own_flags = runner.programs[name]
        flags += map(str, own_flags)
        new = partial(StoreServer, kind=name, kubernetes=arguments.kubernetes, settle_seconds=self.settle_seconds)
        new = partial(new, pods_per_node=arguments.pods_per_node)
        with temporary_directory(kept or runner.work) as temporary:
            directory = kept.resolve() if kept else temporary
            place = Place.kept(directory / "peer-port.json")
            with new(f"{name}-default", [program], directory, runner.loader, place, arguments.cores, flags) as server:
                server.await_ready(RESTART_SECONDS)
                yield server

    def run(self) -> None:
        parts = self.arguments.only
        if "fixed" in parts:
            with self.attempt("fixed"):
                self.fixed()
        for ringd in self.ringds if set(parts) - {"fixed", "heartbeats"} else []:
            with self.attempt(f"the store of {ringd}"), self.store(ringd, self.arguments.keep_store) as server:
                self.run_on_shared_store(server)
        if "search" in parts and not self.arguments.no_etcd:
            with self.attempt("search on etcd"), self.store(ETCD) as server:
                self.search(server, self.arguments.etcd_nodes)
        for ringd in self.ringds if "heartbeats" in parts else []:
            with self.attempt(f"heartbeats on {ringd}"), self.store(ringd) as server:
                self.heartbeats(server)

    def run_on_shared_store(self, server: StoreServer) -> None:
        parts, nodes = self.arguments.only, self.arguments.nodes
        sizes = sorted(self.arguments.scaling_pods) if "scaling" in parts else []
        for pods in (size for size in sizes if size <= nodes * server.pods_per_node):
            self.scaling(server, pods)
        for phase in (phase for phase in PHASES if phase in parts):
            with self.attempt(f"{phase} on {server.kind}"):
                self.phase(server, phase)
        if "search" in parts:
            with self.attempt(f"search on {server.kind}"):
                self.search(server, nodes)
        for pods in (size for size in sizes if size > nodes * server.pods_per_node):
            self.scaling(server, pods)

    @contextlib.contextmanager
    def attempt(self, name: str) -> Iterator[None]:
        """Records a failure instead of raising it, so that the other parts still run."""
        try:
            yield
        except DiskTooSmall as reason:
            say(f"skipped {name}: {reason}")
            self.results["skipped"].append(f"{name}: {reason}")
        except (Failure, OSError) as failure:
            say(f"{name} failed: {failure}")
            self.results["failures"].append(f"{name}: {failure}")
        finally:
            self.runner.save()

    def record(self, part: str, server: StoreServer, run: Json) -> Json:
        self.results.setdefault(part, {}).setdefault(title(server), []).append(run)
        self.runner.save()
        return run

    def load(self, server: StoreServer, name: str, nodes: int, seconds: float, *flags: object) -> Json:
        quick_flags = ("--warm-up", 0.2, "--limit", 100, "--event-ttl", 1, "--abort-after", 120)
        flags += quick_flags if self.arguments.quick else ()
        run = with_stolen(lambda: server.control_plane(nodes, seconds, *flags)) | {"planned_seconds": seconds}
        say(f"{name} on {server.kind}, {nodes} nodes: {describe(run)}")
        return run

    def step(self, part: str, servers: list[StoreServer], nodes: int, abort_seconds: float) -> list[Json]:
        """The rounds at one size. The servers take turns, so that a slow minute of the machine affects all of them."""

        def load(server: StoreServer, name: str) -> Json:
            settle(servers, self.settle_seconds)
            self.runner.sync()
            flags = ("--warm-up", ROUND_WARM_UP_SECONDS, "--abort-after", abort_seconds)
            return self.load(server, name, nodes, self.arguments.step_seconds, *flags)

        for server in servers:
            server.grow(nodes)
            # On a new store the first run has no revision to compact to, which would make it easier than the others.
            load(server, "warm-up")
        return [
            self.record(part, server, load(server, part)) for _ in range(self.arguments.rounds) for server in servers
        ]

    def fixed(self) -> None:
        """Each server has a new store, which holds only the objects of the size that is measured."""
        sizes = dict.fromkeys(self.ringds, self.arguments.fixed_nodes)
        sizes |= {} if self.arguments.no_etcd else {ETCD: self.arguments.fixed_etcd_nodes}
        with contextlib.ExitStack() as stack:
            servers = [stack.enter_context(self.store(program)) for program in sizes]
            for nodes in sorted({nodes for counts in sizes.values() for nodes in counts}):
                with self.attempt(f"fixed with {nodes} nodes"):
                    measured = [server for server in servers if nodes in sizes[server.kind]]
                    self.step("fixed", measured, nodes, FIXED_ABORT_SECONDS)

    def phase(self, server: StoreServer, phase: str) -> None:
        arguments = self.arguments
        server.grow(arguments.nodes)
        server.require_disk(arguments.nodes * HISTORY_BYTES_PER_NODE - server.file_bytes()["file_bytes"], phase)
        seconds = {"steady": arguments.minutes * 60, "relist": arguments.step_seconds}.get(phase, arguments.seconds)
        flags = ["--sample-interval", max(0.2 if arguments.quick else 1, seconds / SERIES_POINTS)]
        flags += [] if phase == "steady" else [f"--{phase}"]
        flags += ["--compact-interval", KUBERNETES_COMPACTION_SECONDS] if phase == "relist" else []
        for _ in range(arguments.rounds):
            self.record(phase, server, self.load(server, phase, arguments.nodes, seconds, *flags))

    def search(self, server: StoreServer, first_nodes: int) -> None:
        search(
            lambda nodes: self.step("search", [server], nodes, STEP_ABORT_SECONDS), first_nodes, self.arguments.steps
        )

    def heartbeats(self, server: StoreServer) -> None:
        nodes, seconds = self.arguments.heartbeat_nodes, 2 * self.arguments.seconds
        server.require_disk(int(nodes * seconds * 60), "heartbeats")
        server.control_plane(nodes, 0, "--heartbeats-only")
        server.settle()
        interval = seconds / HEARTBEAT_COMPACTIONS
        flags = ("--heartbeats-only", "--warm-up", HEARTBEAT_WARM_UP_SECONDS, "--compact-interval", interval)
        for _ in range(self.arguments.rounds):
            self.record("heartbeats", server, self.load(server, "heartbeats", nodes, seconds, *flags))

    def scaling(self, shared: StoreServer, pods: int) -> None:
        name = f"scaling on {shared.kind} with {pods} pods"
        with self.attempt(name), contextlib.ExitStack() as stack:
            # A store cannot shrink, so a kept one may be too large.
            server = shared if shared.pods() <= pods else stack.enter_context(self.store(shared.kind))
            servers = [server]
            if shared.kind == OURS and not self.arguments.no_etcd and pods in self.arguments.scaling_etcd_pods:
                servers.append(stack.enter_context(self.store(ETCD)))
            for server in servers * self.arguments.rounds:
                run = self.record("scaling", server, scaling.measure(server, pods, self.arguments.step_seconds))
                say(f"scaling on {server.kind} with {pods} pods: {run}")
