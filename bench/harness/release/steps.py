"""Runs the steps in order until the deadline, and saves the results after every round and trial."""

import argparse
import signal
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from .. import repeatable
from ..figures import OURS, OURS_ON_EPOLL, ROUNDS_MIN, Json
from ..large_cluster import describe
from ..machine import Failure, say
from ..object_runs import Pods
from ..peers import PEERS
from ..progress import clock
from ..runner import Runner, Settings
from ..workloads import Round
from . import ladder
from .plan import Large, Short
from .saturation import is_saturated
from .trials import Trials

ATTEMPTS = 2
# When a round, or a trial beyond its duration, is considered to hang. A trial first fills the store.
ROUND_SECONDS_MAX, TRIAL_OVERRUN_SECONDS_MAX = 180, 1800
QUICK_TRIALS = 2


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
        self.guard = repeatable.StealGuard(0 if runner.settings.quick else arguments.steal_retries)

    def log(self, message: str) -> None:
        say(f"[{clock(time.monotonic() - self.runner.settings.began)}] {message}")

    def settings(self, step: Short) -> Settings:
        if self.runner.settings.quick:
            return self.runner.settings
        rounds = self.arguments.rounds if step.is_headline or step.has_peers else ROUNDS_MIN
        seconds = self.arguments.seconds if step.is_headline and step.is_timed else step.seconds
        if step.has_peers:
            seconds = min(seconds, self.arguments.seconds)
        return replace(self.runner.settings, seconds=seconds, rounds=rounds, keys=step.pods)

    def names(self, step: Short) -> list[str]:
        return [OURS, self.etcd, *([OURS_ON_EPOLL] if step.has_epoll else []), *(PEERS if step.has_peers else [])]

    def has_probes(self, step: Short) -> bool:
        return step.is_probed and not self.arguments.no_probes and not self.runner.settings.quick

    def budget(self, step: Short | Large) -> float:
        """With the rounds of this run and the probes, but without the rounds that steal time repeats."""
        if isinstance(step, Large) or self.runner.settings.quick:
            return step.budget
        settings = self.settings(step)
        longer = (settings.seconds - step.seconds) * len(self.names(step)) * len(step.workloads)
        return settings.rounds * (step.budget / ROUNDS_MIN + longer) + step.budget * self.has_probes(step)

    def run(self, steps: list[Short | Large]) -> None:
        steps = [step for step in steps if step.name not in self.results["finished"]]
        for index, step in enumerate(steps):
            remaining = sum(map(self.budget, steps[index:]))
            self.log(f"{step.name}: budget {clock(self.budget(step))}, of {clock(remaining)} for the remaining steps")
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

    def repeated(self, title: str, seconds_max: float, work: Callable[[], Json]) -> Json | None:
        return next(filter(None, (self.attempt(title, seconds_max, work) for _ in range(ATTEMPTS))), None)

    def tuned(self, runner: Runner, step: Short, name: str) -> Short | None:
        """The step at the concurrency that suits the server best. None if the probes failed."""
        if not self.has_probes(step):
            return step
        workload = step.workloads[""]
        assert isinstance(workload, Pods)
        probe = partial(repeatable.probe_streams, runner, name, workload)
        if not (found := self.repeated(f"probes of {step.name} on {name}", 2 * ROUND_SECONDS_MAX, probe)):
            return None
        self.results.setdefault("probes", {}).setdefault(step.name, {})[name] = found
        return replace(step, workloads={"": repeatable.with_streams(workload, found["streams"])})

    def run_short(self, step: Short) -> bool:
        """Returns whether all rounds were measured. Those of an unfinished attempt or a heavier load are replaced."""
        if not self.has_time(step.name, self.budget(step)):
            return False
        settings, names = self.settings(step), self.names(step)
        runs: Json = {name: [] for name in names}
        self.results["steps"][step.name] = runs
        self.results.get("probes", {}).pop(step.name, None)
        if step.load:
            self.results.setdefault("loads", {})[step.name] = step.load
        seconds_max = (ROUND_SECONDS_MAX + settings.seconds * len(step.workloads)) * (1 + self.guard.retries)
        with replace(self.runner, settings=settings).scope() as runner:
            chosen = {name: tuned for name in names if (tuned := self.tuned(runner, step, name))}
            if len(chosen) < len(names):
                return False
            for name in names * settings.rounds:
                title = f"{step.name} on {name}"
                measure = partial(self.guard.measure, title, partial(measure_round, runner, chosen[name], name))
                # A peer that loses events is a result, which must not be repeated away or cost the others' figures.
                if not (run := (self.attempt if name in PEERS else self.repeated)(title, seconds_max, measure)):
                    if name in PEERS:
                        continue
                    return False
                if step.lighter and is_saturated(run) and not settings.quick:
                    self.log(f"{title}: saturated with {step.load}; starting again with {step.lighter.load}")
                    return self.run_short(step.lighter)
                runs[name].append(run)
                self.log(f"{title}: round {len(runs[name])} of {settings.rounds}")
                self.runner.save()
        return True

    def run_large(self, step: Large) -> bool:
        sizes = zip((OURS, self.etcd), self.arguments.three_nodes, strict=True)
        ended = [self.search(step, name, first_nodes) for name, first_nodes in sizes]
        return all(ended)

    def search(self, step: Large, name: str, first_nodes: int) -> bool:
        """Continues from the stored trials, and returns whether the search has ended."""
        done = self.results["steps"].setdefault(step.name, {}).setdefault(name, [])
        first_nodes = done[0]["node_count"] if done else ladder.nodes_at(first_nodes, 0)
        title = f"{step.name} on {name}"
        trials_max = QUICK_TRIALS if self.arguments.quick else ladder.TRIALS_MAX
        for _ in range(ATTEMPTS):
            with Trials(self.runner, step, name) as trials:
                while (rung := ladder.next_rung(done, trials_max)) is not None:
                    nodes = ladder.nodes_at(first_nodes, rung)
                    if not trials.fits(nodes):
                        self.log(f"{title}: the disk has no room for {nodes} nodes")
                        return bool(done)
                    if not self.has_time(title, step.seconds):
                        return False
                    self.log(f"{title}: {nodes} nodes")
                    trial = self.attempt(title, TRIAL_OVERRUN_SECONDS_MAX + step.seconds, partial(trials.run, nodes))
                    if not trial:
                        break
                    done.append(trial | {"rung": rung})
                    self.runner.save()
                    self.log(f"{title}: {describe(trial)}")
                else:
                    return True
        return False
