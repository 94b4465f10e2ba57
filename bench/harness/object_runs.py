"""The runs with Kubernetes-sized objects. Only one server runs at a time.

`ringd-bench objects` updates random pods on 3 connections with 64 requests in flight each. Beside them run 3 watches of
all pods, 200 heartbeats a second and compactions, all of which count into the CPU time per update. The event delay
includes the write's latency. Events are verified by key, revision, version and length, but not by the value's bytes.

Restarts keep the kernel's page cache, which holds etcd's file but not ringd's.
"""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace

from . import gateway
from .cluster import Cluster, endpoints
from .figures import Json
from .machine import Failure, temporary_directory
from .runner import Runner
from .server import CORES, RESTART_SECONDS, Server, settle
from .workloads import Workload

PODS = b"/registry/pods/"
# Until ringd has given back the disk space that it preallocates under load.
REST_SECONDS = 5
# Lighter, so that a debug build keeps up.
QUICK_FLAGS = ("--streams", "4", "--heartbeat-rate", "20")
# The longest that a list or the gets may take, and that a whole run may exceed its duration.
READ_SECONDS_MAX, OVERRUN_SECONDS_MAX = 120, 900


@dataclass(frozen=True)
class Pods[Subject](Workload[Subject]):
    flags: tuple[object, ...] = ()
    keys: int = 30_000
    value_bytes: int = 10_000
    compacts: bool = True

    def load(self, runner: Runner, cluster: Cluster, command: object, *more: object, follower: bool = False) -> Json:
        flags = ["--keys", runner.settings.pods(self.keys), "--value-bytes", self.value_bytes, *self.flags, *more]
        flags += QUICK_FLAGS if runner.settings.quick else ()
        seconds_max = runner.settings.seconds + OVERRUN_SECONDS_MAX
        return cluster.load(command, *flags, seconds_max=seconds_max, follower=follower)

    def verify(self, runner: Runner, cluster: Cluster) -> None:
        found, keys = gateway.count(cluster.address, PODS)["keys"], runner.settings.pods(self.keys)
        runner.verify(f"{self.name}: {cluster.name} holds {found} of {keys} pods", found == keys)


class Updates(Pods[Cluster]):
    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Cluster]:
        return runner.cluster(name, size=self.members, tls=self.tls)

    def update(self, runner: Runner, cluster: Cluster, *flags: object, follower: bool = False) -> Json:
        flags += ("--warm-up", runner.settings.warm_up, "--seconds", runner.settings.seconds)
        interval = runner.settings.compact_interval if self.compacts else 0
        flags += ("--compact-interval", interval)
        run = self.load(runner, cluster, "objects", *flags, follower=follower)
        self.verify(runner, cluster)
        return run

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        # Like an apiserver, the load uses every member.
        return self.update(runner, cluster, "--endpoints", endpoints(cluster.members))


class Restarts(Pods[Cluster]):
    """All rounds share one loaded data directory for each server."""

    def loaded(self, runner: Runner, name: str) -> Server:
        """A stopped server with the pods."""
        servers: dict[str, Server] = runner.shared.setdefault("loaded", {})
        if name not in servers:
            with runner.cluster(name, size=1, prepare=lambda new: replace(new, directory=runner.work)) as cluster:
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
