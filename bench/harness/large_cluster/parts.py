"""Runs the parts in the order that lets one store grow through all of them. Only one server has load at a time."""

import argparse
import contextlib
import json
import os
import pathlib
import time
from collections.abc import Iterator

from .. import grpc
from ..machine import Failure
from ..objects import Json
from . import scaling
from .search import is_sustained, search
from .store import PODS_PER_NODE, DiskTooSmall, Program, StoreServer, log, open_store, temporary_store

PHASES = ("steady", "relist", "faulty")
PARTS = ("scaling", *PHASES, "search", "heartbeats")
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
SERIES_POINTS = 240
STEAL_FIELD = 8


def stolen_seconds() -> float:
    """The time since boot for which the hypervisor ran something else while a CPU was ready to run, over all CPUs."""
    return int(pathlib.Path("/proc/stat").read_text().split()[STEAL_FIELD]) / os.sysconf("SC_CLK_TCK")


class Measurement:
    """Fills `results`, and saves it after every run."""

    def __init__(self, arguments: argparse.Namespace, folder: pathlib.Path, results: Json) -> None:
        self.arguments, self.folder, self.results = arguments, folder, results
        settle_seconds = 0 if arguments.quick else 10
        flags = (f"--memory-budget={arguments.memory_budget}", *arguments.ringd_flag)
        self.ringd = Program("ringd", arguments.ringd, flags, arguments.loader, settle_seconds, arguments.cores)
        self.etcd = Program("etcd", arguments.etcd, (), arguments.loader, settle_seconds, arguments.cores)

    def run(self) -> None:
        parts = self.arguments.only
        if set(parts) - {"heartbeats"}:
            with self.attempt("ringd's store"), self.shared_store() as server:
                self.run_on_shared_store(server)
        if "search" in parts and not self.arguments.no_etcd:
            with self.attempt("search on etcd"), temporary_store(self.etcd, self.folder) as server:
                self.search(server, f"etcd {grpc.status(server.address)['version']}", self.arguments.etcd_nodes)
        if "heartbeats" in parts:
            with self.attempt("heartbeats"), temporary_store(self.ringd, self.folder) as server:
                self.heartbeats(server)

    def shared_store(self) -> contextlib.AbstractContextManager[StoreServer]:
        kept = self.arguments.keep_store
        return open_store(self.ringd, kept.resolve()) if kept else temporary_store(self.ringd, self.folder)

    def run_on_shared_store(self, server: StoreServer) -> None:
        parts, nodes = self.arguments.only, self.arguments.nodes
        sizes = sorted(self.arguments.scaling_pods) if "scaling" in parts else []
        for pods in (size for size in sizes if size <= nodes * PODS_PER_NODE):
            self.scaling(server, pods)
        for phase in (phase for phase in PHASES if phase in parts):
            with self.attempt(phase):
                self.phase(server, phase)
        if "search" in parts:
            with self.attempt("search on ringd"):
                self.search(server, self.ringd.name, nodes)
        for pods in (size for size in sizes if size > nodes * PODS_PER_NODE):
            self.scaling(server, pods)

    @contextlib.contextmanager
    def attempt(self, name: str) -> Iterator[None]:
        """Records a failure instead of raising it, so that the other parts still run."""
        try:
            yield
        except DiskTooSmall as reason:
            log(f"skipped {name}: {reason}")
            self.results["skipped"].append(f"{name}: {reason}")
        except (Failure, grpc.CallFailed, OSError) as failure:
            log(f"{name} failed: {failure}")
            self.results["failures"].append(f"{name}: {failure}")
        finally:
            self.save()

    def save(self) -> None:
        (self.folder / "results.json").write_text(json.dumps(self.results))

    def load(self, server: StoreServer, name: str, nodes: int, seconds: float, *flags: object) -> Json:
        quick_flags = ("--warm-up", 0.2, "--limit", 100, "--event-ttl", 1, "--abort-after", 120)
        flags += quick_flags if self.arguments.quick else ()
        stolen, began = stolen_seconds(), time.monotonic()
        run = server.control_plane(nodes, seconds, *flags)
        run["stolen"] = (stolen_seconds() - stolen) / (time.monotonic() - began)
        verdict = "sustained" if is_sustained(run) else run["aborted"] or "not sustained"
        log(
            f"{name}, {nodes} nodes: heartbeat p99 {run['heartbeats']['p99_us'] / 1e3:.1f} ms, event delay p99 "
            f"{run['event_delay']['p99_us'] / 1e3:.1f} ms, server {run.get('server_busy', 0):.0%} busy, generator "
            f"{run.get('client_busy', 0):.0%}, stolen {run['stolen']:.0%}: {verdict}"
        )
        return run

    def phase(self, server: StoreServer, phase: str) -> None:
        arguments = self.arguments
        server.grow(arguments.nodes)
        server.require_disk(arguments.nodes * HISTORY_BYTES_PER_NODE - server.file_bytes()["file_bytes"], phase)
        seconds = {"steady": arguments.minutes * 60, "relist": arguments.step_seconds}.get(phase, arguments.seconds)
        flags = ["--sample-interval", max(0.2 if arguments.quick else 1, seconds / SERIES_POINTS)]
        flags += [] if phase == "steady" else [f"--{phase}"]
        flags += ["--compact-interval", KUBERNETES_COMPACTION_SECONDS] if phase == "relist" else []
        self.results[phase] = self.load(server, phase, arguments.nodes, seconds, *flags)

    def search(self, server: StoreServer, name: str, first_nodes: int) -> None:
        def step(nodes: int) -> Json:
            server.grow(nodes)
            server.settle()
            flags = ("--warm-up", 3, "--abort-after", STEP_ABORT_SECONDS)
            return self.load(server, f"search on {name}", nodes, self.arguments.step_seconds, *flags)

        steps = self.results.setdefault("search", {}).setdefault(name, [])
        for run in search(step, first_nodes, self.arguments.steps):
            steps.append(run)
            self.save()

    def heartbeats(self, server: StoreServer) -> None:
        nodes, seconds = self.arguments.heartbeat_nodes, 2 * self.arguments.seconds
        server.require_disk(int(nodes * seconds * 60), "heartbeats")
        server.control_plane(nodes, 0, "--heartbeats-only")
        server.settle()
        interval = seconds / HEARTBEAT_COMPACTIONS
        flags = ("--heartbeats-only", "--warm-up", HEARTBEAT_WARM_UP_SECONDS, "--compact-interval", interval)
        self.results["heartbeats"] = self.load(server, "heartbeats", nodes, seconds, *flags)

    def scaling(self, shared: StoreServer, pods: int) -> None:
        with self.attempt(f"scaling with {pods} pods"), contextlib.ExitStack() as stack:
            # A store cannot shrink, so a kept one may be too large.
            server = shared if shared.pods() <= pods else stack.enter_context(temporary_store(self.ringd, self.folder))
            result = scaling.measure(server, pods, self.arguments.step_seconds)
            self.results.setdefault("scaling", {})[str(pods)] = result
            log(f"scaling: {result}")
