"""Measures one ringd member whose store is many times its memory budget: 30 GB of incompressible values in 2 GiB.

After the load it updates a tenth of the keys, as five minutes at 1 000 updates a second do. It then measures updates
at that rate with three `prev_kv` watches, before and during the compaction of that history; a paged list of all keys;
a backup, which is discarded; a restart after kill -9 and after SIGTERM; and a learner's join if the disk has space.
Prints a table, keeps the figures in target/large-store/<time>/results.json, and removes the store.
"""

import shutil
import signal
import statistics
import time
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from . import gateway, options
from .cluster import Cluster
from .figures import OURS, Json, markdown_table, scaled
from .machine import Failure, say
from .options import Option
from .process import metrics, until
from .runner import Runner
from .server import CORES, RESTART_SECONDS, Server, settle

VALUE_BYTES, WINDOWS_BEFORE, STEP_SECONDS_MAX = 10_000, 5, 3600
# The store with its history and WAL, relative to its values.
DISK_FACTOR = 1.3
CHECKPOINTS = "etcd_disk_backend_commit_duration_seconds_count"
OPTIONS = (
    options.QUICK,
    options.keys(3_000_000, f"of {VALUE_BYTES} bytes each", quick=1000),
    Option("--budget", 2 << 30, "the member's memory budget in bytes"),
    Option("--rate", 1000, "updates a second", quick=100),
    options.seconds(4, "of each window of updates", quick=0.2),
    *options.BUILD,
)

# A title, a value and its unit.
Figures = Iterator[tuple[str, float | None, str]]


@dataclass
class Window:
    p99_us: float
    checkpoints: float


@dataclass
class Measurement:
    cluster: Cluster
    arguments: Namespace
    loads: int = 0

    @property
    def server(self) -> Server:
        return self.cluster.leader

    def load(self, command: str, *flags: object) -> Json:
        # With one seed, each window would update the same keys, whose values are in memory by then.
        self.loads += 1
        data = ("--keys", self.arguments.keys, "--value-bytes", VALUE_BYTES, "--seed", self.loads)
        return self.server.load(command, *data, *flags)

    def window(self) -> Window:
        before = metrics(self.server.address)[CHECKPOINTS]
        watches = ("--watchers", 3, "--prev-kv")
        found = self.load("put", "--rate", self.arguments.rate, "--seconds", self.arguments.seconds, *watches)
        window = Window(found["p99_us"], metrics(self.server.address)[CHECKPOINTS] - before)
        say(str(window))
        return window

    def has_space(self) -> bool:
        return bool(shutil.disk_usage(self.server.data).free > DISK_FACTOR * self.arguments.keys * VALUE_BYTES)

    def fill(self) -> Figures:
        if not self.has_space():
            raise Failure(f"the disk has no space for {self.arguments.keys} keys; lower --keys")
        yield "load", self.load("fill")["seconds"], "s"
        self.compact()
        self.load("put", "--total", self.arguments.keys // 10)
        settle([self.server], RESTART_SECONDS)
        yield "page file", self.server.file_bytes()["store_bytes"], "B"

    def compact(self) -> None:
        gateway.compact(self.server.address, gateway.revision(self.server.address), STEP_SECONDS_MAX)

    def updates(self) -> Figures:
        before = [self.window() for _ in range(WINDOWS_BEFORE)]
        began, usual = time.monotonic(), max(window.checkpoints for window in before) + 1
        with ThreadPoolExecutor(1) as pool:
            compaction, during = pool.submit(self.compact), []
            while not compaction.done():
                during.append(self.window())
        compaction.result()
        # Additional checkpoints delete the records after the response.
        during.append(self.window())
        while during[-1].checkpoints > usual:
            during.append(self.window())
        yield "compaction, at most", time.monotonic() - began, "s"
        for title, windows in (("before", before), ("during", during)):
            yield f"p99 {title} it, median window", statistics.median(window.p99_us for window in windows), "µs"
            yield f"p99 {title} it, worst window", max(window.p99_us for window in windows), "µs"

    def reads(self) -> Figures:
        paged = ("--paginate", 1, "--limit", 500, "--connections", 1, "--streams", 1, "--total", 1)
        yield "list of all keys and values", self.load("range", *paged)["seconds"], "s"
        began = time.monotonic()
        received = gateway.discard_snapshot(self.server.address, STEP_SECONDS_MAX)
        if received < self.arguments.keys * VALUE_BYTES:
            raise Failure(f"the backup ended after {received} bytes; {self.server.log_end()}")
        yield "backup", time.monotonic() - began, "s"
        yield "peak RSS", self.server.memory()["peak_bytes"], "B"

    def restarts(self) -> Figures:
        for how in (signal.SIGKILL, signal.SIGTERM):
            self.window()
            expected = gateway.count(self.server.address)
            self.server.stop(how)
            self.server.start()
            yield f"restart after {how.name}", self.server.await_ready(RESTART_SECONDS), "s"
            if (found := gateway.count(self.server.address)) != expected:
                raise Failure(f"the store had {expected} before the restart, and has {found}")

    def join(self) -> Figures:
        seconds = None
        if self.has_space():
            learner, member_id = self.cluster.add_learner("two")
            promote = partial(gateway.call, self.cluster.address, "cluster/member/promote", ID=str(member_id))
            with learner:
                until("the learner is promoted", promote, learner, seconds=STEP_SECONDS_MAX)
                seconds = time.monotonic() - learner.started_at
        yield "a learner's join", seconds, "s"


def run(arguments: Namespace) -> int:
    runner = Runner.open(arguments, {OURS: arguments.ringd})
    flags = (f"--memory-budget={arguments.budget}", f"--quota-backend-bytes={1 << 40}")
    rows = []
    with runner.cluster(OURS, *flags, size=1, cores=CORES) as cluster:
        steps = Measurement(cluster, arguments)
        for step in (steps.fill, steps.updates, steps.reads, steps.restarts, steps.join):
            for title, value, unit in step():
                rows.append([title, scaled(value, unit)])
                say(": ".join(rows[-1]))
    runner.keep("large-store", found=rows)
    print(runner.machine_line())
    print(markdown_table([f"{arguments.keys} keys", OURS], rows))
    return 0
