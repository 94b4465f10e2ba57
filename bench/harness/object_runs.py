"""The runs of the tables of Kubernetes-sized objects. Only one server runs at a time.

`ringd-bench objects` updates random pods on 3 connections with 64 requests in flight each. Beside them run 3 watches of
all pods, 200 heartbeats a second and compactions, all of which count into the CPU time per update. The event delay
includes the write's latency. Events are verified by key, revision, version and length, but not by the value's bytes.

Disk bytes come from /proc/PID/io, which overstates buffered writes such as etcd's, and from the device's counter, which
covers the whole machine. Restarts keep the kernel's page cache, which holds etcd's file but not ringd's.
"""

import json
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from . import apiserver, cloud, figures, grpc
from .cluster import Cluster, endpoints
from .figures import Figure, Json
from .machine import Failure, NotAvailable, temporary_directory
from .process import output_of
from .runner import Runner
from .server import CORES, LOAD_CORE, RESTART_SECONDS, Server, server_core, settle
from .workloads import Subject, Workload

PODS = b"/registry/pods/"
# Until ringd has given back the disk space that it preallocates under load.
REST_SECONDS = 5
# Lighter, so that a debug build keeps up.
QUICK_FLAGS = ("--streams", "4", "--heartbeat-rate", "20")
# The longest that a list or the gets may take, and that a whole run may exceed its duration.
READ_SECONDS_MAX, OVERRUN_SECONDS_MAX = 120, 900
# Of the apiserver benchmark's case `get`, which runs on the members in the cloud before the pods are loaded.
CLOUD_READS = tuple(
    Figure(f"{call} {rank}", f"apiserver.{call}_{rank}_us", "ms")
    for call in ("read", "update")
    for rank in ("p50", "p90")
)


@dataclass(frozen=True)
class Pods(Workload[Subject]):
    flags: tuple[object, ...] = ()
    keys: int = 30_000
    value_bytes: int = 10_000
    compacts: bool = True

    def conditions(self, runner: Runner) -> Json:
        settings = runner.settings
        durations = {"seconds": settings.seconds, "warm_up": settings.warm_up, "interval": settings.compact_interval}
        return {"keys": settings.pods(self.keys), **durations}

    def load(self, runner: Runner, cluster: Cluster, command: object, *more: object, follower: bool = False) -> Json:
        flags = ["--keys", runner.settings.pods(self.keys), "--value-bytes", self.value_bytes, *self.flags, *more]
        flags += QUICK_FLAGS if runner.settings.quick else ()
        seconds_max = runner.settings.seconds + OVERRUN_SECONDS_MAX
        return cluster.load(command, *flags, seconds_max=seconds_max, follower=follower)

    def verify(self, runner: Runner, cluster: Cluster) -> None:
        found, keys = grpc.count(cluster.address, PODS)["keys"], runner.settings.pods(self.keys)
        runner.verify(f"{self.name}: {cluster.name} holds {found} of {keys} pods", found == keys)


class Updates(Pods[Cluster]):
    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Cluster]:
        return runner.cluster(name, size=self.members, tls=self.tls)

    def update(self, runner: Runner, cluster: Cluster, *flags: object, follower: bool = False) -> Json:
        flags += ("--warm-up", runner.settings.warm_up, "--seconds", runner.settings.seconds)
        interval = runner.settings.compact_interval if self.compacts else 0
        flags += ("--compact-interval", interval, "--device-of", runner.work)
        run = self.load(runner, cluster, "objects", *flags, follower=follower)
        self.verify(runner, cluster)
        return run

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        # Like an apiserver, the load uses every member.
        return self.update(runner, cluster, "--endpoints", endpoints(cluster.members))


class Replication(Updates):
    """The bytes between members are counted over the warm-up too, but not over the creation of the pods."""

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        self.load(runner, cluster, "objects-load")
        settle(cluster.members, runner.settings.settle_seconds)
        # The load adopts the pods by creations that fail, which carry whole objects and add no revision.
        with cluster.leader.writing(lambda: self.update(runner, cluster, follower=True)) as load:
            sent, revision = cluster.peer_bytes(), grpc.revision(cluster.address)
            run = load.result()
        updates = max(1, grpc.revision(cluster.address) - revision)
        return run | {"peer_bytes_per_call": (cluster.peer_bytes() - sent) / updates}


class InCloud(Updates):
    def probe(self, runner: Runner) -> Json:
        if not runner.proxy.exists():
            raise NotAvailable("there is no program delay_proxy beside ringd-bench")
        with cloud.limited_disk(runner.work, "trial"):
            super().probe(runner)
        added = figures.digits(cloud.added_round_trip_us(runner.proxy) / 1e3)
        return {
            "conditions": f"Three members with mutual TLS. A proxy adds {added} ms to the round trip between members, "
            f"measured without load. Each member's disk is limited to {cloud.BYTES_PER_SECOND / 1e6:g} MB/s and "
            f"{figures.digits(cloud.IOPS)} IOPS."
        }

    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Cluster]:
        return runner.cluster(name, tls=self.tls, round_trip_us=cloud.ROUND_TRIP_US, prepare=cloud.on_limited_disk)

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        reads = {"apiserver": apiserver.measure(runner, cluster.members, "get")} if runner.go_bench else {}
        return reads | super().measure(runner, cluster)

    def rows(self, title: str, group: Json) -> list[list[str]]:
        runs = group["workloads"][self.name]["runs"]
        shown = CLOUD_READS if any("apiserver" in run for each in runs.values() for run in each) else ()
        reads = figures.rows("Consistent GET through the watch cache", shown, runs, group["servers"])
        return super().rows(title, group) + reads


@dataclass(frozen=True, kw_only=True)
class Floor(Pods[Path]):
    """A program that only moves the bytes of the workload `of`."""

    of: Updates
    servers: tuple[str, ...] = ("floor",)
    is_default: bool = False

    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Path]:
        return temporary_directory(runner.work)

    def measure(self, runner: Runner, directory: Path) -> Json:
        if not (program := runner.loader.with_name("floor")).exists():
            raise NotAvailable("there is no program floor beside ringd-bench")
        flags = ("--seconds", runner.settings.seconds, "--load-cpu", LOAD_CORE, "--server-cpu", server_core())
        return dict(json.loads(output_of(program, directory, *flags, *self.of.flags, timeout=OVERRUN_SECONDS_MAX)))

    def rows(self, title: str, group: Json) -> list[list[str]]:
        """The floor's figures, and each server's on the same load as a multiple of them."""
        floor = group["workloads"][self.name]["runs"]["floor"]
        measured = group["workloads"].get(self.of.name, {}).get("runs", {})
        found = []
        for figure in self.shown:
            multiples = [figures.ratio(measured.get(server, []), floor, figure.path) for server in group["servers"]]
            cells = [times if times == "–" else f"{times} the floor" for times in multiples]
            found.append([title, f"{figure.title}: {figures.cell(floor, figure)}", *cells, "–"])
        return found


class Restarts(Pods[Cluster]):
    """All rounds share one loaded data directory for each server."""

    def conditions(self, runner: Runner) -> Json:
        return {"keys": runner.settings.pods(self.keys)}

    def loaded(self, runner: Runner, name: str) -> Server:
        """A stopped server with the pods."""
        servers: dict[str, Server] = runner.shared.setdefault("loaded", {})
        if name not in servers:
            with runner.cluster(name, size=1, prepare=lambda new, _: replace(new, directory=runner.work)) as cluster:
                self.load(runner, cluster, "objects-load")
                settle(cluster.members, 2 * runner.settings.settle_seconds)
                time.sleep(0 if runner.settings.quick else REST_SECONDS)
                cluster.stop()
            servers[name] = cluster.leader
            runner.sync()
        return servers[name]

    @contextmanager
    def setup(self, runner: Runner, name: str) -> Iterator[Cluster]:
        with self.loaded(runner, name) as server:
            try:
                yield Cluster(name, [server])
            finally:
                server.stop()

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        def read(command: str, *flags: object) -> Json:
            run = self.load(runner, cluster, command, "--seconds", READ_SECONDS_MAX, *flags)
            if run["seconds"] >= READ_SECONDS_MAX:
                raise Failure(f"{command} did not finish within {READ_SECONDS_MAX} s")
            return run

        # A fixed number of gets, so that all servers meet the same share of keys for the first time.
        gets = ("objects-get", "--total", max(1, runner.settings.pods(self.keys) // 4))
        run: Json = {"start_seconds": cluster.leader.await_ready(RESTART_SECONDS), **cluster.file_bytes()}
        run["get"] = read(*gets)
        cluster.leader.restart()
        run["list"] = read("objects-list")
        read(*gets)
        run |= cluster.memory()
        self.verify(runner, cluster)
        return run


class Import(Restarts):
    """Starts a server on a copy of etcd's data directory."""

    @contextmanager
    def setup(self, runner: Runner, name: str) -> Iterator[Cluster]:
        with temporary_directory(runner.work) as directory:
            copy = self.loaded(runner, runner.results["references"][-1]).copy(directory)
            runner.sync()
            # No load runs during a startup, so the server gets the load generator's core too.
            with replace(copy, program=runner.programs[name], cores=min(2, CORES)) as server:
                yield Cluster(name, [server])

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        run = {"start_seconds": cluster.leader.await_ready(RESTART_SECONDS), "hashes": cluster.hashes()}
        is_same = runner.shared.setdefault("hashes", run["hashes"]) == run["hashes"]
        runner.verify(f"{self.name}: {cluster.name} has the other servers' revision and hash", is_same)
        return run
