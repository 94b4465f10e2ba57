"""Runs the steps in order until the deadline, and saves the results after every round and trial."""

import argparse
import functools
import os
import signal
import sys
import time
from collections.abc import Callable

from ..figures import OURS, OURS_ON_EPOLL, ROUNDS_MIN, Json
from ..large_cluster.search import is_sustained
from ..machine import Failure
from ..object_runs import Extent
from ..runs import Comparison, clock
from . import ladder
from .plan import Large, Short
from .rounds import Rounds
from .trials import Trials

ATTEMPTS = 2
# When a round, or a trial beyond its long run's duration, is considered to hang.
ROUND_SECONDS_MAX, TRIAL_OVERRUN_SECONDS_MAX = 180, 400
QUICK_SECONDS, QUICK_PROBES = 1.0, 2


def raise_timeout(*_: object) -> None:
    raise Failure("timed out")


class Runner:
    def __init__(self, comparison: Comparison, arguments: argparse.Namespace) -> None:
        self.comparison, self.arguments = comparison, arguments
        self.results: Json = comparison.results
        self.etcd: str = self.results["references"][-1]

    def log(self, message: str) -> None:
        print(f"[{clock(time.monotonic() - self.comparison.settings.began)}] {message}", file=sys.stderr, flush=True)

    def run(self, steps: list[Short | Large]) -> None:
        steps = [step for step in steps if step.name not in self.results["finished"]]
        for index, step in enumerate(steps):
            remaining = sum(each.budget for each in steps[index:])
            self.log(f"{step.name}: budget {clock(step.budget)}, of {clock(remaining)} for the remaining steps")
            if self.run_short(step) if isinstance(step, Short) else self.run_large(step):
                self.results["finished"].append(step.name)
            self.comparison.save()

    def has_time(self, title: str, seconds: float) -> bool:
        if self.comparison.has_time(seconds):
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
        """Returns whether all rounds were measured. Those of an unfinished earlier attempt are replaced."""
        if not self.has_time(step.name, step.budget):
            return False
        is_quick = self.arguments.quick
        extent = Extent(QUICK_SECONDS if is_quick else step.seconds, 1 if is_quick else ROUNDS_MIN, None, is_quick)
        names = [OURS, self.etcd, *([OURS_ON_EPOLL] if step.has_epoll else [])]
        runs: Json = {name: [] for name in names}
        self.results["steps"][step.name] = runs
        with self.comparison.directory() as shared:
            measure = getattr(Rounds(self.comparison, extent, self.arguments.apiserver_bench, shared), step.name)
            for name in names * extent.rounds:
                title = f"{step.name} on {name}"
                if not is_quick:
                    os.sync()
                for _ in range(ATTEMPTS):
                    if run := self.attempt(title, ROUND_SECONDS_MAX, functools.partial(measure, name)):
                        break
                else:
                    return False
                runs[name].append(run)
                self.log(f"{title}: round {len(runs[name])} of {extent.rounds}")
                self.comparison.save()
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
            with Trials(self.comparison, step, name) as trials:
                while choice := ladder.choose(done, QUICK_PROBES if self.arguments.quick else ladder.PROBES_MAX):
                    nodes = ladder.nodes_at(first_nodes, choice.rung)
                    if choice.is_long and self.arguments.probe:
                        self.log(f"{title}: the long run would have {nodes} nodes")
                        return False
                    if not self.has_time(title, step.seconds):
                        return False
                    self.log(f"{title}: {'long run' if choice.is_long else 'probe'} with {nodes} nodes")
                    seconds_max = TRIAL_OVERRUN_SECONDS_MAX + (step.seconds if choice.is_long else 0)
                    trial = self.attempt(title, seconds_max, functools.partial(trials.run, nodes, choice.is_long))
                    if not trial:
                        break
                    done.append(trial | {"rung": choice.rung})
                    self.comparison.save()
                    self.log(f"{title}: {describe(trial)}")
                else:
                    return True
        return False


def describe(trial: Json) -> str:
    verdict = "passed" if is_sustained(trial) else trial["aborted"] or "not sustained"
    server, client = (trial.get(field) or 0 for field in ("server_busy", "client_busy"))
    return (
        f"{verdict}; p99 {ladder.p99_us(trial) / 1e3:.0f} ms over {trial['seconds']:.0f} s, "
        f"compactions {trial['compactions']}, CPU {server:.0%}, load {client:.0%}, stolen {trial['stolen']:.0%}"
    )
