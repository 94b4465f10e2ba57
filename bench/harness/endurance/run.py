"""The course of a run: the load, with samples, compactions and faults beside it, and then the comparison."""

import argparse
import contextlib
import dataclasses
import gzip
import json
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from ..certificates import mutual_tls
from ..machine import Failure
from ..network import isolated_machine, require_namespace
from ..process import PATIENCE_SECONDS, until
from . import comparison, faults
from .deployment import Deployment
from .journal import Journal

SAMPLE_SECONDS = 10
# The history is two to three intervals long, which bounds the lag that the replicator and the watches survive. The
# interval is not that of the faults, so that compactions meet every phase of them.
COMPACT_SECONDS, HISTORY_INTERVALS = 67, 2
METRICS_SECONDS = 60


class Run:
    def __init__(self, deployment: Deployment, folder: Path) -> None:
        self.deployment = deployment
        self.folder = folder
        self.journal = Journal(folder)
        self.revisions: list[int] = []

    @contextlib.contextmanager
    def repeating(self, seconds: float, what: str, work: Callable[[], None]) -> Iterator[None]:
        over = threading.Event()
        began = time.monotonic()

        def repeat() -> None:
            while not over.wait(seconds - (time.monotonic() - began) % seconds):
                with self.journal.catching("warning", what):
                    work()

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
        thread.join()

    @contextlib.contextmanager
    def load(self, program: Path, nodes: int) -> Iterator[None]:
        """Enters once the store is filled, and leaves once the load has verified it."""
        command = [str(program), f"-nodes={nodes}", *self.deployment.certify_apiserver()]
        with (self.folder / "load.log").open("ab") as log:
            child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        assert child.stdin
        ready = threading.Event()

        def forward() -> None:
            for line in child.stdout or ():
                with self.journal.catching("failure", "record a line of the load"):
                    self.journal.add(**json.loads(line))
                ready.set()
            if child.wait() != 0:
                self.journal.add("failure", message=f"the load exited with {child.returncode}; see load.log")

        thread = threading.Thread(target=forward, daemon=True)
        thread.start()
        try:
            until("the load has filled the store", ready.is_set)
            yield
            child.stdin.close()
            thread.join(3 * PATIENCE_SECONDS)
        finally:
            child.kill()
            thread.join()

    def sample(self) -> None:
        samples = {}
        for process in self.deployment.running():
            with self.journal.catching("failure", f"keep {process.name} running"):
                process.supervise()
            if sample := process.sample():
                samples[process.name] = sample
        self.journal.add("sample", processes=samples, load_average=os.getloadavg()[0])

    def keep_metrics(self) -> None:
        """No verdict uses them, but they explain one."""
        for process in self.deployment.running():
            with contextlib.suppress(OSError, Failure):
                text = process.http("/metrics")
                with gzip.open(self.folder / f"{process.name}.metrics.gz", "at", compresslevel=1) as file:
                    file.write(f"# TIME {time.time():.0f}\n{text}")

    def compact(self) -> None:
        self.revisions.append(self.deployment.revision())
        if len(self.revisions) <= HISTORY_INTERVALS:
            return
        revision = self.revisions.pop(0)
        member = self.deployment.members[0]

        def is_compacted() -> bool:
            # An attempt that failed may have taken effect.
            if member.metrics()["etcd_debugging_mvcc_compact_revision"] < revision:
                self.deployment.control([member], "compaction", "--physical", str(revision))
            return True

        until("a compaction succeeds", is_compacted)

    def inject(self, fault: faults.Fault) -> None:
        victim = self.deployment.processes[fault.victim]
        # A second fault beside an unhealed one could cost the quorum.
        self.deployment.await_healthy_members()
        began = time.time()
        faults.arrange_leader(self.deployment, fault)
        try:
            faults.INJECTIONS[fault.name](self.deployment, victim, fault)
            self.deployment.await_healthy()
        finally:
            self.journal.add("fault", began=began, **dataclasses.asdict(fault))

    def inject_all(self, seed: int, interval: float, seconds: float) -> None:
        """A slow recovery delays the next fault, but not the schedule."""
        began = time.monotonic()
        for number, fault in enumerate(faults.plan(seed)):
            due = min((number + 0.2) * interval, seconds)
            time.sleep(max(0, began + due - time.monotonic()))
            if time.monotonic() >= began + seconds:
                return
            with self.journal.catching("failure", f"inject and recover from {fault}"):
                self.inject(fault)


def measure(arguments: argparse.Namespace, folder: Path, directory: Path) -> None:
    """Writes the journal and the logs to `folder`, and the processes' data to `directory`."""
    machine = isolated_machine(directory)
    require_namespace()
    version = subprocess.check_output([arguments.ringd, "--version"], text=True)
    settings = {name: getattr(arguments, name) for name in ("minutes", "nodes", "seed", "fault_interval")}
    deployment = Deployment(arguments.ringd, arguments.ringctl, directory, folder)
    run = Run(deployment, folder)
    with mutual_tls(directory), contextlib.ExitStack() as stack:
        stack.callback(deployment.stop)
        deployment.start()
        with (
            run.load(arguments.load, arguments.nodes),
            run.repeating(SAMPLE_SECONDS, "take a sample", run.sample),
            run.repeating(METRICS_SECONDS, "keep the metrics", run.keep_metrics),
            run.repeating(COMPACT_SECONDS, "compact", run.compact),
        ):
            run.journal.add("start", machine=machine, version=version, **settings)
            run.inject_all(arguments.seed, arguments.fault_interval, arguments.minutes * 60)
            run.sample()
            run.journal.add("end")
        with run.journal.catching("failure", "compare the copies"):
            comparison.record_copies(deployment, run.journal)
