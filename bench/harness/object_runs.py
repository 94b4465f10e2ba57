"""The runs of the tables of Kubernetes-sized objects. Only one server runs at a time.

`ringd-bench objects` updates random pods on 3 connections with 64 requests in flight each. Beside them run 3 watches of
all pods, 200 heartbeats a second and compactions, all of which count into the CPU time per update. The event delay
includes the write's latency. Events are verified by key, revision, version and length, but not by the value's bytes.

Disk bytes come from /proc/PID/io, which overstates buffered writes such as etcd's, and from the device's counter, which
covers the whole machine. Restarts keep the kernel's page cache, which holds etcd's file but not ringd's.
"""

import contextlib
import functools
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from . import apiserver, cloud, everyday, figures, grpc, objects
from .certificates import mutual_tls
from .cluster import Cluster
from .figures import Json
from .machine import Failure
from .objects import Workload
from .runs import Comparison
from .server import ONE_CORE, RESTART_SECONDS, SERVER_CORE, NotAvailable, Server, place_of_load, settle

PODS = b"/registry/pods/"
# The warm-up covers the first compaction that removes anything, after two intervals: until then the store grows, and
# the servers spend much of their time on new memory and disk blocks. Three compactions fall into the next 10 s.
COMPACT_SECONDS, WARM_UP_SECONDS = 3.0, 7.0
COMPACT_SECONDS_MIN = 0.1
QUICK_KEYS = 200
# Until ringd has given back the disk space that it preallocates under load.
REST_SECONDS = 5
# Lighter, so that a debug build keeps up.
QUICK_FLAGS = ("--streams", "4", "--heartbeat-rate", "20")
# The longest that a list or the gets may take, and that a whole run may exceed its duration.
READ_SECONDS_MAX, OVERRUN_SECONDS_MAX = 120, 900
# They measure restarts, and share one loaded data directory for each server.
STORED = (objects.STORE, objects.IMPORT)
ON_THREE_MEMBERS = (objects.CLUSTER, objects.CLUSTER_INCOMPRESSIBLE, objects.CLOUD, *everyday.WORKLOADS)


@dataclass(frozen=True)
class Extent:
    seconds: float
    rounds: int
    keys_max: int | None
    quick: bool

    @property
    def warm_up(self) -> float:
        return WARM_UP_SECONDS * min(1.0, self.seconds / figures.SECONDS_MIN)

    @property
    def compact_interval(self) -> float:
        return max(COMPACT_SECONDS_MIN, COMPACT_SECONDS * self.warm_up / WARM_UP_SECONDS)

    def keys(self, workload: Workload) -> int:
        return min(workload.keys, self.keys_max or (QUICK_KEYS if self.quick else workload.keys))


class ObjectRuns:
    """Measures ringd, ringd on epoll and the last reference in turn, into `comparison.results[group]`."""

    def __init__(
        self, comparison: Comparison, extent: Extent, apiserver_bench: pathlib.Path | None, group: str = objects.NAME
    ) -> None:
        self.comparison, self.extent, self.apiserver_bench = comparison, extent, apiserver_bench
        self.group = apiserver.new_group(comparison, group)
        if group == everyday.NAME:
            self.group["servers"] = objects.without_epoll(self.group["servers"])
        self.reference = self.group["servers"][-1]
        self.floor = pathlib.Path(comparison.loader).with_name("floor")
        self.proxy = pathlib.Path(comparison.loader).with_name("delay_proxy")
        # The stopped servers of the `STORED` workloads, by name.
        self.loaded: dict[str, Server] = {}

    def run(self, workloads: list[Workload]) -> None:
        with self.comparison.directory() as shared:
            for workload in workloads:
                names = ["floor"] if workload.name in objects.FLOORS else self.group["servers"]
                about = self.group["workloads"][workload.name] = self.describe(workload, names)
                for name in [] if about["problems"] else names * self.extent.rounds:
                    self.record(workload, name, about, functools.partial(self.measure, workload, name, shared))
                    self.comparison.save()

    def describe(self, workload: Workload, names: list[str]) -> Json:
        extent = self.extent
        about: Json = {"keys": extent.keys(workload), "runs": {name: [] for name in names}, "problems": []}
        if workload not in STORED:
            about.update(seconds=extent.seconds, warm_up=extent.warm_up, interval=extent.compact_interval)
        if obstacle := self.obstacle(workload):
            about["problems"].append(f"not measured: {obstacle}")
        elif workload is objects.CLOUD:
            added = objects.shown(cloud.added_round_trip_us(self.proxy), "ms")
            about["conditions"] = (
                f"Three members with mutual TLS. A proxy adds {added} to the round trip between members, measured "
                f"without load. Each member's disk is limited to {cloud.BYTES_PER_SECOND / 1e6:g} MB/s and "
                f"{figures.digits(cloud.IOPS)} IOPS."
            )
        return about

    def obstacle(self, workload: Workload) -> str | None:
        if workload.name in objects.FLOORS and not self.floor.exists():
            return "there is no program floor beside ringd-bench"
        if workload is objects.CLOUD:
            if not self.proxy.exists():
                return "there is no program delay_proxy beside ringd-bench"
            try:
                with cloud.limited_disk(self.comparison.work, "trial"):
                    pass
            except NotAvailable as lack:
                return str(lack)
        return apiserver.mutual_tls_obstacle(self.comparison) if workload in ON_THREE_MEMBERS else None

    def record(self, workload: Workload, name: str, about: Json, measure: Callable[[], Json]) -> None:
        """One run. A failure is a failed check, and the other runs go on."""
        began = time.monotonic()
        try:
            run = measure()
        except NotAvailable as lack:
            about["problems"].append(f"not measured on {name}: {lack}")
        except (Failure, grpc.CallFailed, subprocess.SubprocessError) as failure:
            about["problems"].append(f"failed on {name}: {failure}")
            self.comparison.check(f"{workload.name} on {name}: {failure}", False)
        else:
            about["runs"][name].append(run)
            figure, took = figures.cell([run], workload.figures[0]), time.monotonic() - began
            print(f"{workload.name}: {name}: {figure} ({took:.0f} s)", file=sys.stderr, flush=True)
        self.sync()

    def sync(self) -> None:
        """The writeback of copied or deleted files must not fall into the next run."""
        if not self.extent.quick:
            os.sync()

    def verify(self, text: str, holds: bool) -> None:
        if not holds:
            raise Failure(f"this check failed: {text}")
        self.comparison.check(text, True)

    def verify_pods(self, workload: Workload, name: str, address: str) -> None:
        found, keys = grpc.count(address, PODS)["keys"], self.extent.keys(workload)
        self.verify(f"{workload.name}: {name} holds {found} of {keys} pods", found == keys)

    def flags(self, workload: Workload) -> list[str]:
        flags = ["--keys", str(self.extent.keys(workload)), "--value-bytes", str(workload.value_bytes), *workload.flags]
        return [*flags, *(QUICK_FLAGS if self.extent.quick else ())]

    def measure(self, workload: Workload, name: str, shared: pathlib.Path) -> Json:
        if workload is objects.STORE:
            return self.measure_store(name, self.loaded_server(name, shared))
        with self.comparison.directory() as directory:
            if workload is objects.IMPORT:
                return self.measure_import(name, self.loaded_server(self.reference, shared), directory)
            if workload.name in objects.FLOORS:
                return self.measure_floor(workload, directory)
            if workload in objects.THROUGH_A_FOLLOWER:
                return self.measure_replication(workload, name, directory)
            return self.measure_load(workload, name, directory)

    def measure_floor(self, workload: Workload, directory: pathlib.Path) -> Json:
        load_core = place_of_load(1, os.cpu_count())[0]
        command = [str(self.floor), str(directory), "--seconds", str(self.extent.seconds)]
        command += ["--load-cpu", load_core, "--server-cpu", load_core if ONE_CORE in os.environ else SERVER_CORE]
        command += workload.flags
        run = subprocess.run(command, capture_output=True, text=True, timeout=OVERRUN_SECONDS_MAX, check=False)
        if run.returncode != 0:
            raise Failure(run.stderr.strip())
        return dict(json.loads(run.stdout))

    def measure_load(self, workload: Workload, name: str, directory: pathlib.Path) -> Json:
        extent, is_cluster = self.extent, workload in ON_THREE_MEMBERS
        arguments = (name, self.comparison.programs[name], directory, self.comparison.loader)
        with contextlib.ExitStack() as stack:
            if is_cluster:
                stack.enter_context(mutual_tls(directory))
            server: Any
            if workload is objects.CLOUD:
                server = stack.enter_context(cloud.cluster(*arguments, self.proxy))
            else:
                server = (Cluster if is_cluster else Server)(*arguments)
                stack.callback(server.stop, signal.SIGKILL)
            server.await_ready()
            # Like an apiserver, the load uses every member.
            endpoints = [member.address for member in (server.members if is_cluster else [server])]
            run = {}
            if workload is objects.CLOUD and self.apiserver_bench:
                run["apiserver"] = apiserver.measure(self.apiserver_bench, endpoints, "get", extent.seconds)
            flags = [*self.update_flags(workload, directory), "--endpoints", ",".join(endpoints)]
            run |= server.load("objects", *flags, seconds_max=extent.seconds + OVERRUN_SECONDS_MAX)
            self.verify_pods(workload, name, server.address)
            return run

    def update_flags(self, workload: Workload, directory: pathlib.Path) -> list[object]:
        extent = self.extent
        durations = ["--warm-up", extent.warm_up, "--seconds", extent.seconds]
        return [
            *self.flags(workload),
            "--device-of",
            directory,
            *durations,
            "--compact-interval",
            extent.compact_interval,
        ]

    def measure_replication(self, workload: Workload, name: str, directory: pathlib.Path) -> Json:
        """The bytes between members are counted over the warm-up too, but not over the creation of the pods."""
        cluster = Cluster(name, self.comparison.programs[name], directory, self.comparison.loader)
        try:
            cluster.await_ready()
            cluster.load("objects-load", *self.flags(workload), seconds_max=OVERRUN_SECONDS_MAX)
            settle(cluster.members, self.comparison.settings.settle_seconds)
            flags, seconds_max = self.update_flags(workload, directory), self.extent.seconds + OVERRUN_SECONDS_MAX
            loaded = grpc.revision(cluster.address)
            with ThreadPoolExecutor(1) as pool:
                load = pool.submit(cluster.load, "objects", *flags, seconds_max=seconds_max, follower=True)
                # The load adopts the pods by creations that fail, which carry whole objects and add no revision.
                while grpc.revision(cluster.address) == loaded and not load.done():
                    time.sleep(0.1)
                sent, revision = cluster.peer_bytes(), grpc.revision(cluster.address)
                run = dict(load.result())
            updates = max(1, grpc.revision(cluster.address) - revision)
            run["peer_bytes_per_call"] = (cluster.peer_bytes() - sent) / updates
            self.verify_pods(workload, name, cluster.address)
            return run
        finally:
            cluster.stop(signal.SIGKILL)

    def loaded_server(self, name: str, shared: pathlib.Path) -> Server:
        """A stopped server whose data directory has the pods of the `STORED` workloads."""
        if name not in self.loaded:
            with self.stopped_afterwards(
                Server(name, self.comparison.programs[name], shared, self.comparison.loader)
            ) as server:
                server.await_ready()
                server.load("objects-load", *self.flags(objects.STORE), seconds_max=OVERRUN_SECONDS_MAX)
                settle([server], 2 * self.comparison.settings.settle_seconds)
                time.sleep(0 if self.extent.quick else REST_SECONDS)
            self.loaded[name] = server
            self.sync()
        return self.loaded[name]

    @staticmethod
    @contextlib.contextmanager
    def stopped_afterwards(server: Server) -> Iterator[Server]:
        try:
            yield server
        finally:
            server.stop()

    def measure_store(self, name: str, server: Server) -> Json:
        def load(scenario: str, *more: object) -> Json:
            flags = (*self.flags(objects.STORE), "--seconds", READ_SECONDS_MAX, *more)
            run = dict(server.load(scenario, *flags, seconds_max=OVERRUN_SECONDS_MAX))
            if run["seconds"] >= READ_SECONDS_MAX:
                raise Failure(f"{scenario} did not finish within {READ_SECONDS_MAX} s")
            return run

        # A fixed number of gets, so that all servers meet the same share of keys for the first time.
        gets = ("objects-get", "--total", max(1, self.extent.keys(objects.STORE) // 4))
        with self.stopped_afterwards(server):
            run: Json = {"start_seconds": server.restart(), **server.file_bytes()}
            run["get"] = load(*gets)
            server.restart()
            run["list"] = load("objects-list")
            load(*gets)
            run |= server.memory()
            self.verify_pods(objects.STORE, name, server.address)
            return run

    def measure_import(self, name: str, etcd: Server, directory: pathlib.Path) -> Json:
        """Starts a server on a copy of etcd's data directory."""
        shutil.copytree(etcd.data, directory / etcd.data.name)
        self.sync()
        # No load runs during a startup, so the server gets the load generator's core too.
        cores = min(2, os.cpu_count() or 1)
        began = time.monotonic()
        server = Server(etcd.name, self.comparison.programs[name], directory, self.comparison.loader, etcd.peer, cores)
        try:
            server.await_ready(RESTART_SECONDS)
            run = {"start_seconds": time.monotonic() - began, "hashes": server.hashes()}
        finally:
            server.stop(signal.SIGKILL)
        earlier = self.group["workloads"][objects.IMPORT.name]["runs"].values()
        is_same = all(each["hashes"] == run["hashes"] for runs in earlier for each in runs)
        self.verify(f"{objects.IMPORT.name}: {name} has the other servers' revision and hash", is_same)
        return run
