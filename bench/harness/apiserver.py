"""Reads and updates through Kubernetes' own storage layer, by the Go benchmark in tests/k8s/bench.

One resource is written continuously while a client reads a quiet one. In the case `isolated`, reads are at least 150 ms
apart, so the apiserver requests progress at once. In `busy`, the written resource is read, whose events advance the
cache. A failed call or a stale read fails the run.
"""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass
from typing import Any

from . import figures, grpc
from .certificates import mutual_tls
from .cluster import Cluster
from .figures import OURS, OURS_ON_EPOLL, Figure, Json, Table
from .machine import Failure
from .runs import Comparison
from .server import Server, place_of_load

NAME = "apiserver"
TITLE = "Reads through the apiserver's watch cache"
WARM_UP_SECONDS = 0.5
OVERRUN_SECONDS_MAX = 120
CASES = {
    "get": "consistent GET",
    "list": "consistent LIST of 20 objects",
    "many": "consistent GET, 50 resources and three apiservers",
    "isolated": "isolated consistent GET",
    "busy": "consistent GET of a busy resource",
}
READ_P50, READ_P90 = Figure("read p50", "read_p50_us", "ms"), Figure("read p90", "read_p90_us", "ms")
UPDATE_P50 = Figure("update p50", "update_p50_us", "ms")
FIGURES = (
    READ_P50,
    READ_P90,
    UPDATE_P50,
    Figure("client CPU, of one core", "client_busy", "%"),
    Figure("progress notifications per read", "notifications_per_read", ""),
)


@dataclass(frozen=True)
class Topology:
    name: str
    title: str
    members: int
    endpoints: int
    cases: tuple[str, ...]

    def workload(self, case: str) -> str:
        return f"{self.name}-{case}"


THREE = Topology("apiserver-three", "Three members, mutual TLS, three endpoints", 3, 3, tuple(CASES))
FOLLOWER = Topology("apiserver-follower", "Three members, mutual TLS, one follower as the endpoint", 3, 1, ("get",))
ONE = Topology("apiserver-one", "One member", 1, 1, ("get", "list", "many"))
TOPOLOGIES = (THREE, FOLLOWER, ONE)
NAMES = {NAME, *(topology.name for topology in TOPOLOGIES)}


def selected(only: tuple[str, ...]) -> list[Topology]:
    return [topology for topology in TOPOLOGIES if not only or NAME in only or topology.name in only]


def new_group(comparison: Comparison, name: str) -> Json:
    """The empty results of a group of Kubernetes workloads: ringd, ringd on epoll and the newest etcd."""
    group = {"servers": [OURS, OURS_ON_EPOLL, *comparison.results["references"][-1:]], "workloads": {}}
    comparison.results[name] = group
    return group


def mutual_tls_obstacle(comparison: Comparison) -> str | None:
    if not shutil.which("openssl"):
        return "openssl is not installed"
    if not comparison.results["references"]:
        return None
    version = comparison.results["servers"][comparison.results["references"][-1]]["version"]
    return "TLS 1.3 needs etcd 3.6 or newer" if tuple(map(int, version.split(".")[:2])) < (3, 6) else None


def measure(program: pathlib.Path, endpoints: list[str], case: str, seconds: float) -> Json:
    """One case on running servers, with the client on the load generator's core."""
    command = ["taskset", "-c", place_of_load(1, os.cpu_count())[0], str(program), "--endpoints", ",".join(endpoints)]
    command += ["--case", case, "--seconds", f"{seconds:g}", "--warmup", f"{WARM_UP_SECONDS:g}"]
    if grpc.CERT in os.environ:
        command += ["--cacert", os.environ[grpc.CA], "--cert", os.environ[grpc.CERT], "--key", os.environ[grpc.KEY]]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=seconds + OVERRUN_SECONDS_MAX)
    if ended.returncode != 0:
        raise Failure(f"apiserver-bench --case {case}: {ended.stderr.strip()[-2000:] or ended.stdout.strip()}")
    run = dict(json.loads(ended.stdout))
    if not run["reads"]:
        raise Failure(f"apiserver-bench --case {case} completed no read")
    return run | {"notifications_per_read": run["notifications"] / run["reads"]}


def run(comparison: Comparison, program: pathlib.Path, topologies: list[Topology], rounds: int, seconds: float) -> None:
    """Measures into `comparison.results["apiserver"]`. Each round has fresh servers, one at a time."""
    group = new_group(comparison, NAME)
    for topology in topologies:
        obstacle = mutual_tls_obstacle(comparison) if topology.members > 1 else None
        cases: dict[str, Json] = {
            case: {
                "seconds": seconds,
                "runs": {name: [] for name in group["servers"]},
                "problems": [f"not measured: {obstacle}"] if obstacle else [],
            }
            for case in topology.cases
        }
        group["workloads"] |= {topology.workload(case): about for case, about in cases.items()}
        for name in [] if obstacle else group["servers"] * rounds:
            run_cases(comparison, program, topology, name, cases)
            comparison.save()


def run_cases(
    comparison: Comparison, program: pathlib.Path, topology: Topology, name: str, cases: dict[str, Json]
) -> None:
    """Starts one server and runs the cases in turn. A failure is a failed check, and the other cases go on."""
    with comparison.directory() as directory, contextlib.ExitStack() as stack:
        if topology.members > 1:
            stack.enter_context(mutual_tls(directory))
        kind = Cluster if topology.members > 1 else Server
        server: Any = kind(name, comparison.programs[name], directory, comparison.loader)
        stack.callback(server.stop, signal.SIGKILL)
        for case, about in cases.items():
            workload = topology.workload(case)
            try:
                server.await_ready()
                found = measure(program, endpoints_of(topology, server), case, about["seconds"])
            except (Failure, subprocess.SubprocessError) as failure:
                about["problems"].append(f"failed on {name}: {failure}")
                comparison.check(f"{workload} on {name}: {failure}", False)
                continue
            about["runs"][name].append(found)
            comparison.check(f"{workload} on {name}: none of {found['reads']} reads failed or was stale", True)
            print(f"{workload}: {name}: read p90 {figures.cell([found], READ_P90)}", file=sys.stderr, flush=True)


def endpoints_of(topology: Topology, server: Any) -> list[str]:  # noqa: ANN401 (a Server or a Cluster)
    if topology.members == 1:
        return [server.address]
    return [member.address for member in (server.members if topology.endpoints > 1 else [server.follower])]


def tables(group: Json) -> list[Table]:
    rows = []
    for topology in TOPOLOGIES:
        for case in topology.cases:
            if about := group["workloads"].get(topology.workload(case)):
                title = f"{topology.title}: {CASES[case]}"
                if any(about["runs"].values()):
                    rows += figures.rows(title, FIGURES, about["runs"], group["servers"])
                rows += figures.problem_rows(title, about["problems"], group["servers"])
    method = f"{figures.extent(list(group['workloads'].values()))}, with fresh servers in each round."
    return [Table(TITLE, method, figures.headings(group["servers"]), rows)] if rows else []
