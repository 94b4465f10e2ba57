"""`scripts/compare.sh --only footprint`: memory and disk after fixed amounts of work, and the cost of many cores."""

import contextlib
import os
import pathlib
import signal
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeVar

from . import figures, grpc, tables
from .cluster import Cluster
from .figures import OURS, Figure, Json, Runs
from .machine import Failure
from .runs import Settings, TemporaryDirectory
from .scenarios import DEEP
from .server import Server, settle

NAME = "footprint"
PODS, UPDATES, UPDATES_PER_SECOND, COMPACTIONS = 1_500, 30_000, 500, 5
# A server that cannot keep the rate has done less work, so its sizes cannot be compared.
UPDATES_DONE_MIN = 0.9
KEYS, QUICK_KEYS, PUTS_PER_KEY, PUTS_PER_TXN = 200_000, 2_000, 10, 100
# etcd retains a number of entries in memory. These are its defaults divided by `PUTS_PER_TXN`.
ETCD_TXN_FLAGS = ("--snapshot-count=100", "--snapshot-catchup-entries=50")
CONNECTIONS = 64
CORES = ["--cores=32", "--cores=2"]
REST_SECONDS, LOAD_SECONDS_MAX = 5, 900
SIZES = (Figure("resident memory", "rss_bytes", "MiB"), Figure("data directory", "file_bytes", "MiB"))
CPU = Figure("CPU per write", "server_cpu_us", "µs")
CPU_TITLE = f"Small guarded puts over {CONNECTIONS} connections"

Subject = TypeVar("Subject", Server, Cluster)


@dataclass(frozen=True)
class Footprint:
    settings: Settings
    programs: dict[str, pathlib.Path]
    loader: pathlib.Path
    work: pathlib.Path

    @property
    def scale(self) -> float:
        """`--keys` and `--quick` shrink all the work in proportion."""
        keys = self.settings.keys or (QUICK_KEYS if self.settings.form == "quick" else KEYS)
        return min(max(keys, QUICK_KEYS), KEYS) / KEYS

    def run(self) -> Json:
        """The runs by table, workload and column. Only one server or cluster runs at a time."""
        sizes: dict[str, Runs] = {}
        cpu: Runs = {flag: [] for flag in CORES}
        for _ in range(self.settings.rounds):
            for measure in (self.pods, self.puts):
                for name in self.programs:
                    for title, run in measure(name):
                        sizes.setdefault(title, {}).setdefault(name, []).append(run)
                        cells = ", ".join(figures.cell([run], figure) for figure in SIZES)
                        print(f"{title}: {name}: {cells}", file=sys.stderr, flush=True)
            for flag, runs in cpu.items():
                runs.append(self.writes(flag))
        return {"servers": list(self.programs), "scale": self.scale, "sizes": sizes, "cpu": cpu}

    @contextlib.contextmanager
    def started(self, kind: type[Subject], name: str, *flags: str, cores: int = 1) -> Iterator[Subject]:
        with TemporaryDirectory(self.work) as directory:
            subject = kind(name, self.programs[name], directory, self.loader, cores=cores, flags=flags)
            try:
                subject.await_ready()
                yield subject
            finally:
                subject.stop(signal.SIGKILL)

    def sizes(self, members: list[Server]) -> Json:
        """The mean of the members, at rest."""
        settle(members, self.settings.settle_seconds)
        time.sleep(REST_SECONDS * self.scale)
        found = [member.memory() | member.file_bytes() for member in members]
        return {key: sum(each[key] for each in found) / len(found) for key in found[0]}

    def pods(self, name: str) -> Iterator[tuple[str, Json]]:
        pods, updates = round(PODS * self.scale), round(UPDATES * self.scale)
        seconds = updates / UPDATES_PER_SECOND
        flags: list[object] = ["--keys", pods, "--streams", min(64, pods // 5)]
        with self.started(Cluster, name) as cluster:
            cluster.load("objects-load", *flags, seconds_max=LOAD_SECONDS_MAX, follower=True)
            yield f"A new cluster of three members with {figures.digits(pods)} pods", self.sizes(cluster.members)
            flags += ["--rate", UPDATES_PER_SECOND, "--seconds", seconds, "--compact-interval", seconds / COMPACTIONS]
            flags += ["--warm-up", 0, "--heartbeat-rate", 0, "--watchers", 1]
            before = grpc.revision(cluster.address)
            cluster.load("objects", *flags, seconds_max=LOAD_SECONDS_MAX, follower=True)
            done = grpc.revision(cluster.address) - before
            if done < UPDATES_DONE_MIN * updates and self.settings.form != "quick":
                raise Failure(f"{name} completed only {done} of {updates} updates in {seconds:g} s")
            yield f"The same after {figures.digits(updates)} updates with compactions", self.sizes(cluster.members)

    def puts(self, name: str) -> Iterator[tuple[str, Json]]:
        keys = round(KEYS * self.scale)
        with self.started(Server, name) as server:
            server.load("fill", "--keys", keys, *DEEP, seconds_max=LOAD_SECONDS_MAX)
            yield f"One member after {figures.digits(keys)} small puts", self.sizes([server])
        puts = keys * PUTS_PER_KEY
        with self.started(Server, name, *(() if name == OURS else ETCD_TXN_FLAGS)) as server:
            flags = ("--keys", keys, "--txn-ops", PUTS_PER_TXN, "--total", puts // PUTS_PER_TXN)
            server.load("txn-put", *flags, "--connections", 2, "--streams", 4, seconds_max=LOAD_SECONDS_MAX)
            yield f"The same keys after {figures.digits(puts)} puts", self.sizes([server])

    def writes(self, flag: str) -> Json:
        flags = ("--connections", CONNECTIONS, "--streams", 1, "--nodes", 1_000, "--seconds", self.settings.seconds)
        with self.started(Server, OURS, flag, cores=os.cpu_count() or 1) as server:
            return dict(server.load("heartbeats", *flags, seconds_max=self.settings.seconds + LOAD_SECONDS_MAX))


def markdown(found: Json) -> str:
    """The tables of what `Footprint.run` has returned."""
    servers = found["servers"]
    sizes = [row for title, runs in found["sizes"].items() for row in figures.rows(title, SIZES, runs, servers)]
    cpu = figures.rows(CPU_TITLE, [CPU], found["cpu"], CORES)
    parts = ((servers, sizes), ([f"`{flag}`" for flag in CORES], cpu))
    return "\n\n".join(tables.markdown_table(figures.headings(columns), rows) for columns, rows in parts)
