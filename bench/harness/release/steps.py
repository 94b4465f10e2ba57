"""Runs the steps in order until the deadline, and saves the results after every round and trial."""

import argparse
import signal
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from ..figures import OURS, OURS_ON_EPOLL, ROUNDS_MIN, Json
from ..large_cluster.search import describe
from ..machine import Failure, say
from ..runner import Runner
from ..runs import clock
from ..workloads import Round
from . import ladder
from .plan import Large, Short
from .saturation import is_saturated
from .trials import Trials

ATTEMPTS = 2
# When a round, or a trial beyond its long run's duration, is considered to hang.
ROUND_SECONDS_MAX, TRIAL_OVERRUN_SECONDS_MAX = 180, 400
QUICK_PROBES = 2


def raise_timeout(*_: object) -> None:
    raise Failure("timed out")


def measure_round(runner: Runner, step: Short, name: str) -> Json:
    with Round(runner, name) as turn:
        runs = {field: turn.measure(workload) for field, workload in step.workloads.items()}
    return runs.pop("", {}) | runs


class Steps:
    def __init__(self, runner: Runner, arguments: argparse.Namespace) -> None:
        self.runner, self.arguments = runner, arguments
        self.results: Json = runner.results
        self.etcd: str = self.results["references"][-1]

    def log(self, message: str) -> None:
        say(f"[{clock(time.monotonic() - self.runner.settings.began)}] {message}")

    def run(self, steps: list[Short | Large]) -> None:
        steps = [step for step in steps if step.name not in self.results["finished"]]
        for index, step in enumerate(steps):
            remaining = sum(each.budget for each in steps[index:])
            self.log(f"{step.name}: budget {clock(step.budget)}, of {clock(remaining)} for the remaining steps")
            if self.run_short(step) if isinstance(step, Short) else self.run_large(step):
                self.results["finished"].append(step.name)
            self.runner.save()

    def has_time(self, title: str, seconds: float) -> bool:
        if seconds < self.runner.settings.seconds_left:
            return True
        self.log(f"{title}: skipped, since it would not end within --minutes")
        return False

    def attempt(self, title: str, seconds_max: float, work: Callable[[], Json]) -> Json | None:
        """Records any failure instead of raising it, so that the other steps still run."""
        signal.signal(signal.SIGALRM, raise_timeout)
        signal.alarm(round(seconds_max))
        try:
            return work()
        except Exception as error:
            self.log(f"{title}: FAILED: {type(error).__name__}: {error}")
            self.results["failures"].append({"title": title, "error": str(error)})
            return None
        finally:
            signal.alarm(0)

    def run_short(self, step: Short) -> bool:
        """Returns whether all rounds were measured. Those of an unfinished attempt or a heavier load are replaced."""
        if not self.has_time(step.name, step.budget):
            return False
        settings = self.runner.settings
        if not settings.quick:
            settings = replace(settings, seconds=step.seconds, rounds=ROUNDS_MIN, keys=step.pods)
        names = [OURS, self.etcd, *([OURS_ON_EPOLL] if step.has_epoll else [])]
        runs: Json = {name: [] for name in names}
        self.results["steps"][step.name] = runs
        if step.load:
            self.results.setdefault("loads", {})[step.name] = step.load
        with replace(self.runner, settings=settings).scope() as runner:
            for name in names * settings.rounds:
                title = f"{step.name} on {name}"
                for _ in range(ATTEMPTS):
                    if run := self.attempt(title, ROUND_SECONDS_MAX, partial(measure_round, runner, step, name)):
                        break
                else:
                    return False
                if step.lighter and is_saturated(run) and not settings.quick:
                    self.log(f"{title}: saturated with {step.load}; starting again with {step.lighter.load}")
                    return self.run_short(step.lighter)
                runs[name].append(run)
                self.log(f"{title}: round {len(runs[name])} of {settings.rounds}")
                self.runner.save()
        return True

    def run_large(self, step: Large) -> bool:
        sizes = zip((OURS, self.etcd), getattr(self.arguments, f"{step.name}_nodes"), strict=True)
        ended = [self.search(step, name, first_nodes) for name, first_nodes in sizes]
        return all(ended)

    def search(self, step: Large, name: str, first_nodes: int) -> bool:
        """Continues from the stored trials, and returns whether the search has ended."""
        done = self.results["steps"].setdefault(step.name, {}).setdefault(name, [])
        first_nodes = done[0]["node_count"] if done else ladder.nodes_at(first_nodes, 0)
        title = f"{step.name} on {name}"
        for _ in range(ATTEMPTS):
            with Trials(self.runner, step, name) as trials:
                while choice := ladder.choose(done, QUICK_PROBES if self.arguments.quick else ladder.PROBES_MAX):
                    nodes = ladder.nodes_at(first_nodes, choice.rung)
                    if choice.is_long and self.arguments.probe:
                        self.log(f"{title}: the long run would have {nodes} nodes")
                        return False
                    if not self.has_time(title, step.seconds):
                        return False
                    self.log(f"{title}: {'long run' if choice.is_long else 'probe'} with {nodes} nodes")
                    seconds_max = TRIAL_OVERRUN_SECONDS_MAX + (step.seconds if choice.is_long else 0)
                    trial = self.attempt(title, seconds_max, partial(trials.run, nodes, choice.is_long))
                    if not trial:
                        break
                    done.append(trial | {"rung": choice.rung})
                    self.runner.save()
                    self.log(f"{title}: {describe(trial)}")
                else:
                    return True
        return False
