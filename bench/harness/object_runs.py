"""The runs of the table of Kubernetes-sized objects. Each has a fresh server, and only one server runs at a time."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import Any

from . import grpc, objects
from .certificates import mutual_tls
from .cluster import Cluster
from .machine import Failure
from .objects import Json, Workload
from .runs import Comparison
from .server import ONE_CORE, RESTART_SECONDS, SERVER_CORE, NotAvailable, Server, place_of_load, settle

PODS = b"/registry/pods/"
# Two compaction intervals. The warm-up covers the first compaction that removes anything, at 16 s: until then the store
# grows, and both servers spend much of their time on new memory and disk blocks.
SECONDS, WARM_UP_SECONDS = 16.0, 18.0
FLOOR_SECONDS = 5.0
QUICK_KEYS = 200
RESTARTS = 3
# Lighter, so that a debug build keeps up.
QUICK_FLAGS = ("--streams", "4", "--heartbeat-rate", "20", "--compact-interval", "0.1")
# The longest that a list or the gets may take, and that a whole run may exceed its duration.
READ_SECONDS_MAX, OVERRUN_SECONDS_MAX = 120, 900


@dataclass(frozen=True)
class Extent:
    seconds: float
    rounds: int
    keys_max: int | None
    quick: bool

    @staticmethod
    def of(form: str, seconds: float | None, rounds: int | None, keys: int | None) -> "Extent":
        """The form's defaults, unless the command line overrides them."""
        quick = form == "quick"
        return Extent(
            seconds or (0.3 if quick else SECONDS),
            rounds or (3 if form == "full" else 1),
            keys or (QUICK_KEYS if quick else None),
            quick,
        )

    @property
    def warm_up(self) -> float:
        return WARM_UP_SECONDS * min(1.0, self.seconds / SECONDS)

    def keys(self, workload: Workload) -> int:
        return min(workload.keys, self.keys_max or workload.keys)


class ObjectRuns:
    """Measures ringd and the last reference in turn, into `comparison.results["objects"]`."""

    def __init__(self, comparison: Comparison, extent: Extent) -> None:
        self.comparison, self.extent = comparison, extent
        self.ours, self.reference = comparison.results["ours"], comparison.results["references"][-1]
        self.floor = pathlib.Path(comparison.loader).with_name("floor")

    def run(self, workloads: list[Workload]) -> None:
        extent = self.extent
        table: Json = {"ours": self.ours, "reference": self.reference, "workloads": {}}
        table.update(seconds=extent.seconds, warm_up=extent.warm_up, rounds=extent.rounds, quick=extent.quick)
        self.comparison.results[objects.NAME] = table
        for workload in workloads:
            about: Json = {"keys": extent.keys(workload), "runs": {}, "problems": []}
            table["workloads"][workload.name] = about
            if obstacle := self.obstacle(workload):
                about["problems"].append(f"not measured: {obstacle}")
                continue
            names = ["floor"] if workload.name in objects.FLOORS else [self.reference, self.ours]
            if workload is objects.IMPORT:
                # One run measures both servers.
                names = [self.ours]
            for name in names * extent.rounds:
                self.record(workload, name, about)
                self.comparison.save()

    def obstacle(self, workload: Workload) -> str | None:
        if workload.name in objects.FLOORS and not self.floor.exists():
            return "there is no program floor beside ringd-bench"
        if workload is objects.CLUSTER and not shutil.which("openssl"):
            return "openssl is not installed"
        version = self.comparison.results["servers"][self.reference]["version"]
        if workload is objects.CLUSTER and tuple(map(int, version.split(".")[:2])) < (3, 6):
            return "TLS 1.3 needs etcd 3.6 or newer"
        return None

    def record(self, workload: Workload, name: str, about: Json) -> None:
        """One run. A failure is a failed check, and the other runs go on."""
        began = time.monotonic()
        try:
            with self.comparison.directory() as directory:
                if workload.name in objects.FLOORS:
                    run = self.measure_floor(workload, directory)
                elif workload is objects.IMPORT:
                    run, reference_run = self.measure_import(workload, directory)
                    about["runs"].setdefault(self.reference, []).append(reference_run)
                else:
                    run = self.measure_server(workload, name, directory)
        except NotAvailable as lack:
            about["problems"].append(f"not measured on {name}: {lack}")
        except (Failure, grpc.CallFailed, subprocess.SubprocessError) as failure:
            about["problems"].append(f"failed on {name}: {failure}")
            self.comparison.check(f"{workload.name} on {name}: {failure}", False)
        else:
            about["runs"].setdefault(name, []).append(run)
            took = time.monotonic() - began
            figure = f"{run['rate']:.0f}/s" if "rate" in run else f"started in {run['start_seconds']:.1f} s"
            print(f"{workload.name}: {name}: {figure} ({took:.0f} s)", file=sys.stderr, flush=True)
        # The deleted files' writeback must not fall into the next run.
        if not self.extent.quick:
            os.sync()

    def measure_floor(self, workload: Workload, directory: pathlib.Path) -> Json:
        load_core = place_of_load(1, os.cpu_count())[0]
        command = [str(self.floor), str(directory), "--seconds", str(min(FLOOR_SECONDS, self.extent.seconds))]
        command += ["--load-cpu", load_core, "--server-cpu", load_core if ONE_CORE in os.environ else SERVER_CORE]
        command += workload.flags
        run = subprocess.run(command, capture_output=True, text=True, timeout=OVERRUN_SECONDS_MAX, check=False)
        if run.returncode != 0:
            raise Failure(run.stderr.strip())
        return dict(json.loads(run.stdout))

    def measure_server(self, workload: Workload, name: str, directory: pathlib.Path) -> Json:
        comparison, keys = self.comparison, self.extent.keys(workload)
        flags = ["--keys", str(keys), "--value-bytes", str(workload.value_bytes), *workload.flags]
        flags += ["--device-of", str(directory)]
        flags += QUICK_FLAGS if self.extent.quick else ()
        with contextlib.ExitStack() as stack:
            server: Any
            if workload is objects.CLUSTER:
                stack.enter_context(mutual_tls(directory))
                server = Cluster(name, comparison.programs[name], directory, comparison.loader)
                # Like an apiserver, the load uses every member.
                flags += ["--endpoints", ",".join(member.address for member in server.members)]
            else:
                server = Server(name, comparison.programs[name], directory, comparison.loader)
            stack.callback(server.stop, signal.SIGKILL)
            server.await_ready()
            if workload is objects.STORE:
                run = self.measure_store(server, keys, flags)
            else:
                flags += ["--warm-up", str(self.extent.warm_up), "--seconds", str(self.extent.seconds)]
                run = server.load("objects", *flags, seconds_max=self.extent.seconds + OVERRUN_SECONDS_MAX)
            found = grpc.count(server.address, PODS)["keys"]
            comparison.check(f"{workload.name}: {name} holds {found} of {keys} pods", found == keys)
            return run

    def measure_import(self, workload: Workload, directory: pathlib.Path) -> tuple[Json, Json]:
        """Restarts etcd on its own data, then starts ringd on that directory. Returns ringd's run and etcd's."""
        comparison, keys = self.comparison, self.extent.keys(workload)
        # No load runs during a start, so both servers get the load generator's core too.
        cores = min(2, os.cpu_count() or 1)
        with contextlib.ExitStack() as stack:
            etcd = Server("member", comparison.programs[self.reference], directory, comparison.loader, cores=cores)
            stack.callback(etcd.stop, signal.SIGKILL)
            etcd.await_ready()
            flags = ("--keys", keys, "--value-bytes", workload.value_bytes, *workload.flags)
            etcd.load("objects-load", *flags, seconds_max=OVERRUN_SECONDS_MAX)
            # etcd fast-forwards a random part of its election timeout, so one restart is not representative.
            restart_seconds = statistics.median(etcd.restart() for _ in range(1 if self.extent.quick else RESTARTS))
            hashes = etcd.hashes()
            etcd.stop()
            began = time.monotonic()
            ringd = Server("member", comparison.programs[self.ours], directory, comparison.loader, etcd.peer, cores)
            stack.callback(ringd.stop, signal.SIGKILL)
            ringd.await_ready(RESTART_SECONDS)
            import_seconds = time.monotonic() - began
            comparison.check(f"{workload.name}: the revision and hash are etcd's", ringd.hashes() == hashes)
            return {"start_seconds": import_seconds}, {"start_seconds": restart_seconds}

    def measure_store(self, server: Server, keys: int, flags: list[str]) -> Json:
        def load(scenario: str, *more: object) -> Json:
            limit = ("--seconds", READ_SECONDS_MAX)
            return dict(server.load(scenario, *flags, *limit, *more, seconds_max=OVERRUN_SECONDS_MAX))

        # A fixed number of gets, so that both servers meet the same share of keys for the first time.
        gets = ("objects-get", "--total", max(1, keys // 4))
        run = load("objects-load")
        settle([server], 2 * self.comparison.settings.settle_seconds)
        run["restart_seconds"] = server.restart()
        run.update(server.file_bytes())
        run["get"] = load(*gets)
        server.restart()
        run["list"] = load("objects-list")
        load(*gets)
        run.update(server.memory())
        return run
