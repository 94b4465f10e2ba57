"""What clients notice when the leader of three members fails, by etcd's Go client in tests/k8s/steady.

The members have default timeouts and no TLS. A client begins 200 puts of 256 bytes and 200 linearizable gets a second,
on a schedule that no slow call delays. All its puts go to one key, whose version shows a lost or repeated put.
"""

import contextlib
import json
import signal
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass

from .cluster import Cluster, endpoints
from .figures import Json
from .machine import Failure
from .process import running
from .runner import Runner
from .server import LOAD_CORE
from .workloads import Workload

# The load before the fault, and how long calls may take to end after the round.
LEAD_SECONDS, OVERRUN_SECONDS_MAX = 1.0, 60


def kill_and_restart(cluster: Cluster, seconds: float) -> None:
    cluster.leader.process.kill()
    time.sleep(seconds)
    cluster.leader.restart()


def freeze(cluster: Cluster, seconds: float) -> None:
    cluster.leader.process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)


def restart_all(cluster: Cluster, seconds: float) -> None:
    """Restarts the leader first, so that the next leader is restarted too."""
    for member in sorted(cluster.members, key=lambda member: member is not cluster.leader):
        member.restart()
        time.sleep(seconds / len(cluster.members))


def is_exact(run: Json) -> bool:
    """Whether every acknowledged put took effect, and none twice."""
    return bool(run["puts"] - run["failed_puts"] <= run["applied_puts"] <= run["puts"])


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Cluster, float], None]
    # Each is named for its endpoints: a `follower`, the leader's `own`, or `all`.
    clients: tuple[str, ...] = ("follower",)

    def observe(self, runner: Runner, name: str, seconds: float) -> Json:
        """Injects the fault into a fresh cluster. Returns what each client saw from the load generator's core."""
        assert runner.go_bench
        program = runner.go_bench.with_name("steady-client")
        with runner.cluster(name) as cluster, ExitStack() as stack:
            members = {"follower": [cluster.follower], "own": [cluster.leader], "all": cluster.members}
            processes = {}
            for client in self.clients:
                flags = ("--endpoints", endpoints(members[client]), "--key", f"/{client}")
                process = processes[client] = stack.enter_context(running(program, *flags, cores=LOAD_CORE))
                if not (process.stdout and process.stdout.readline()):
                    raise Failure("the client failed to start")
            time.sleep(LEAD_SECONDS)
            self.inject(cluster, max(seconds - LEAD_SECONDS, 0))
            outputs = {client: each.communicate(timeout=OVERRUN_SECONDS_MAX)[0] for client, each in processes.items()}
        if not all(outputs.values()):
            raise Failure("the client failed to count its puts")
        runs = {client: json.loads(output) for client, output in outputs.items()}
        for client, run in runs.items():
            counts = "{applied_puts} of {puts} puts took effect, {failed_puts} failed".format(**run)
            runner.verify(f"{self.inject.__name__} on {name}, client {client}: {counts}", is_exact(run))
        return runs


@dataclass(frozen=True)
class Client(Workload[Json]):
    """One client of a fault. Those of one family see the same injection."""

    fault: Fault
    client: str = "follower"

    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Json]:
        return contextlib.nullcontext(self.fault.observe(runner, name, runner.settings.seconds))

    def measure(self, runner: Runner, runs: Json) -> Json:
        return dict(runs[self.client])
