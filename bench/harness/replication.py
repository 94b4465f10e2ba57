"""Compares the costs of a write on two ringd builds, such as the previous release and the current one, beside etcd.

Each workload runs on fresh members of every server in turn, in every round. Three members share one core. The log
cores' CPU time is the sum over all members, per revision. Prints Markdown, and leaves results.json in
target/replication/<time>/.
"""

import argparse
from dataclasses import replace
from pathlib import Path
from typing import Any

from . import figures, grpc, neighbours, objects, options
from .cluster import Cluster, endpoints
from .figures import OURS, Figure, Json
from .object_runs import Updates
from .options import Option
from .programs import tool
from .release.plan import EVERYDAY_PODS, FLOOD_PODS, PODS, SinglePuts
from .runner import Runner
from .scenarios import SHALLOW, VALUE_BYTES
from .server import settle
from .workloads import Round, Workload

OLD, ON_EPOLL = "old", " on epoll"
SETTLE_SECONDS = 2


def log_core_seconds(cluster: Cluster) -> float:
    tasks = [task for each in cluster.members for task in Path(f"/proc/{each.process.pid}/task").iterdir()]
    return sum(int(statistics.split()[0]) for statistics in map(log_core_statistics, tasks) if statistics) / 1e9


def log_core_statistics(task: Path) -> str:
    """Empty for any other thread, including one that has just exited."""
    try:
        return (task / "schedstat").read_text() if (task / "comm").read_text().strip() == "log" else ""
    except OSError:
        return ""


class FullLoad(Updates):
    """Creates the pods, and then updates them."""

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        members = ("--endpoints", endpoints(cluster.members))
        creates = self.load(runner, cluster, "objects-load", *members)
        settle(cluster.members, runner.settings.settle_seconds)
        # The load adopts the pods by creations that fail, which add no revision.
        with cluster.leader.writing(lambda: self.update(runner, cluster, *members)) as load:
            seconds, revision = log_core_seconds(cluster), grpc.revision(cluster.address)
            run = load.result()
        per_write = (log_core_seconds(cluster) - seconds) / max(1, grpc.revision(cluster.address) - revision)
        return run | {"creates": creates, "log_core_us": 1e6 * per_write or None}


class AtFollower(Updates):
    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        return self.update(runner, cluster, follower=True)


class LonePuts(Updates):
    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        flags = ("--value-bytes", VALUE_BYTES, "--seconds", runner.settings.seconds)
        return cluster.load("put", *SHALLOW, *flags, follower=True)


class SmallPuts(Updates):
    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        flags = ("--connections", 16, "--streams", 32, "--value-bytes", VALUE_BYTES, "--keys", self.keys)
        return cluster.load("put", *flags, "--seconds", runner.settings.seconds)


P50, CPU = Figure("p50", "p50_us", "ms"), Figure("CPU per write", "server_cpu_us", "µs")
AT_FULL_LOAD = (
    objects.UPDATES,
    Figure("creates", "creates.rate", "/s"),
    Figure("log cores' CPU per write", "log_core_us", "µs"),
)
PACED = ("--rate", 200, "--heartbeat-rate", 0)
THREE: Json = {"members": 3, "tls": True}
FLOOD = (Figure("p99", "p99_us", "ms"), Figure("the flood's writes", "flood.rate", "/s"))
WRITES = replace(neighbours.ONE["writes"], shown=FLOOD)
RANDOM_WRITES = replace(WRITES, flood=replace(WRITES.flood, flags=("--incompressible",)))
WORKLOADS: tuple[Workload[Any], ...] = (
    AtFollower("paced", "200 pod updates/s at a follower", (CPU, P50), PACED, EVERYDAY_PODS, members=3),
    AtFollower("paced-tls", "The same with mutual TLS", (CPU, P50), PACED, EVERYDAY_PODS, **THREE),
    FullLoad("full", "Pods at full load, mutual TLS", AT_FULL_LOAD, (), PODS, **THREE),
    FullLoad("incompressible", "The same, incompressible", AT_FULL_LOAD, objects.INCOMPRESSIBLE, PODS, **THREE),
    LonePuts("lone", "One put at a time at a follower", (P50,), members=3),
    SinglePuts("lone-single", "One member: one put at a time", (P50,)),
    SmallPuts("puts", "One member: 512 small puts in flight", (CPU,), keys=100_000),
    replace(WRITES, name="flood", title="One member: quiet client beside a flood"),
    replace(RANDOM_WRITES, name="flood-random", title="The same, incompressible"),
    replace(RANDOM_WRITES, name="flood-three", title="The same at a follower", members=3),
)
OPTIONS = (
    Option("old", None, "the ringd binary to compare with", type=options.executable, metavar="OLD"),
    *options.BINARIES,
    options.program("--also", "a further ringd binary; may be repeated", action="append"),
    options.ETCD,
    options.NO_ETCD,
    Option("--epoll", False, "also runs both builds on epoll"),
    Option("--only", None, "a workload; may be repeated", action="append", choices=[each.name for each in WORKLOADS]),
    options.rounds(figures.ROUNDS_MIN),
    options.seconds(5),
    options.OUTPUT,
)


def table(runs: Json, servers: list[str]) -> str:
    rows = [
        [each.title, figure.title, *(figures.cell(runs[each.name][server], figure) for server in servers)]
        for each in WORKLOADS
        if each.name in runs
        for figure in each.shown
    ]
    return figures.markdown_table(["workload", "figure", *servers], rows)


def run(arguments: argparse.Namespace) -> int:
    servers = {OURS: arguments.ringd, OLD: arguments.old} | {path.name: path for path in arguments.also or ()}
    if not arguments.no_etcd:
        servers["etcd"] = arguments.etcd or tool("reference")
    runner = Runner.open(arguments, servers)
    runner.settings.settle_seconds = SETTLE_SECONDS
    for name in (OURS, OLD) if arguments.epoll else ():
        runner.programs[name + ON_EPOLL] = (*runner.programs[name], "--io-driver=epoll")
    runs: Json = {}
    runner.keep("replication", arguments.output, runs=runs)
    for workload in WORKLOADS:
        if arguments.only and workload.name not in arguments.only:
            continue
        runner.settings.keys = FLOOD_PODS if isinstance(workload, neighbours.Case) else None
        runs[workload.name] = {name: [] for name in runner.programs}
        for number in range(arguments.rounds):
            # The order alternates, so that the machine's drift cancels.
            for name in list(runner.programs)[:: -1 if number % 2 else 1]:
                with Round(runner, name) as turn:
                    runs[workload.name][name].append(turn.measure(workload))
                runner.save()
    print(f"{runner.machine_line()}\n\n{table(runs, list(runner.programs))}")
    return 0
