"""Workloads as data: how a group of them is selected, run in rounds and shown as a table."""

import abc
import subprocess
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import KW_ONLY, dataclass
from typing import Any

from . import figures
from .figures import OURS, Figure, Json, Table
from .machine import Failure, NotAvailable, say
from .runner import Runner

# The size of small values, and the load generator's flags for 512 calls in flight and for one.
VALUE_BYTES = 256
DEEP = ("--connections", 16, "--streams", 32)
SHALLOW = ("--connections", 1, "--streams", 1)


@dataclass(frozen=True)
class Workload[Subject](abc.ABC):
    name: str
    title: str
    shown: tuple[Figure, ...]
    _: KW_ONLY
    # Consecutive workloads of one family share a `setup` in each round.
    family: str = ""
    members: int = 1
    tls: bool = False
    # Instead of the group's.
    servers: tuple[str, ...] = ()

    @abc.abstractmethod
    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Subject]:
        """What is measured of the server with this name."""

    @abc.abstractmethod
    def measure(self, runner: Runner, subject: Subject) -> Json:
        """One run. A failed check raises `Failure`."""

    def can_reuse(self, subject: Subject) -> bool:
        return True

    def conditions(self, runner: Runner) -> Json:
        """What the results record beside the runs."""
        return {"seconds": runner.settings.seconds}


class Round(ExitStack):
    """One turn of one server. Only one setup runs at a time, and a failure ends it."""

    def __init__(self, runner: Runner, name: str) -> None:
        super().__init__()
        self.runner = runner
        self.name = name
        self.family = ""
        self.subject: object = None

    def measure(self, workload: Workload[Any]) -> Json:
        is_shared = self.family and self.family == workload.family and workload.can_reuse(self.subject)
        self.family = ""
        if not is_shared:
            self.close()
            self.runner.sync()
            self.subject = self.enter_context(workload.setup(self.runner, self.name))
        run = workload.measure(self.runner, self.subject)
        self.family = workload.family
        return run

    def record(self, workload: Workload[Any], about: Json) -> None:
        """A failure is a failed check, and the other runs go on."""
        try:
            run = self.measure(workload)
        except NotAvailable as lack:
            if (problem := f"not measured on {self.name}: {lack}") not in about["problems"]:
                about["problems"].append(problem)
        except (Failure, subprocess.SubprocessError) as failure:
            about["problems"].append(f"failed on {self.name}: {failure}")
            self.runner.check(f"{workload.name} on {self.name}: {failure}", False)
        else:
            about["runs"][self.name].append(run)
            say(f"{workload.name}: {self.name}: {workload.shown[0].title} {figures.cell([run], workload.shown[0])}")
        self.runner.save()


@dataclass(frozen=True)
class Group:
    """The workloads of one table. Their runs are in `results[name]`, which groups can share."""

    name: str
    title: str
    # The text above the table, from the results of its workloads by name.
    method: Callable[[Json], str]
    workloads: Sequence[Workload[Any]]

    def selected(self, only: tuple[str, ...]) -> list[Workload[Any]]:
        return [each for each in self.workloads if not only or self.name in only or each.name in only]

    def run(self, runner: Runner) -> None:
        servers = [OURS, *runner.results["references"][-1:]]
        with runner.scope() as scoped:
            for workload in self.selected(runner.settings.only):
                group = runner.results.setdefault(self.name, {"servers": servers, "workloads": {}})
                names = workload.servers or servers
                about = workload.conditions(runner) | {"runs": {name: [] for name in names}, "problems": []}
                group["workloads"][workload.name] = about
                for name in list(names) * runner.settings.rounds:
                    with Round(scoped, name) as turn:
                        turn.record(workload, about)

    def table(self, results: Json) -> Table:
        group = results.get(self.name, {"servers": [], "workloads": {}})
        servers = group["servers"]
        measured = {}
        rows = []
        for workload in self.workloads:
            if about := group["workloads"].get(workload.name):
                measured[workload.name] = about
                if any(about["runs"].values()):
                    rows += figures.rows(workload.title, workload.shown, about["runs"], servers)
                rows += figures.problem_rows(workload.title, about["problems"], servers)
        return Table(self.title, self.method(measured), figures.headings(servers), rows)
