"""The leader's CPU with 10 000 watchers on it, and with the same watchers on a read-only replica."""

import argparse
import contextlib
import pathlib
import signal
import statistics

from . import grpc
from .cluster import Cluster
from .machine import Failure
from .server import Server

NAME = "replica-watchers"
WATCHERS, KEYS, PUTS_PER_SECOND = 10_000, 100, 1_000
SECONDS, ROUNDS = 5.0, 3
CASES = ("none", "on the leader", "on the replica")


def cpu_percent(leader: Server, watched: Server | None, measured: Server, seconds: float) -> float:
    """The share of a core that `measured` uses while the leader takes the puts and `watched` serves the watchers."""
    flags: list[object] = ["--keys", KEYS, "--rate", PUTS_PER_SECOND, "--seconds", seconds]
    if watched is not None:
        flags += ["--connections", 10, "--streams", 10, "--watchers", WATCHERS, "--watch-address", watched.address]
    result = leader.load("put" if watched is None else "watch", *flags, processes=str(measured.process.pid))
    return float(result["server_cpu_us"] * result["rate"] / 1e4)


def run(arguments: argparse.Namespace, ringd: pathlib.Path, loader: pathlib.Path, directory: pathlib.Path) -> int:
    """Measures each case in every round, and prints the medians as a Markdown table."""
    seconds, rounds = arguments.seconds or SECONDS, arguments.rounds or ROUNDS
    samples: dict[str, tuple[list[float], list[float]]] = {case: ([], []) for case in CASES}
    with contextlib.ExitStack() as stack:
        cluster = Cluster("ringd", ringd, directory, loader)
        stack.callback(cluster.stop, signal.SIGKILL)
        cluster.await_ready()
        replica, _ = cluster.add_learner("replica", "--learner-role=read-only")
        stack.callback(replica.stop, signal.SIGKILL)
        replica.await_ready()
        leader = cluster.leader
        for _ in range(rounds):
            for case, watched in zip(CASES, (None, leader, replica), strict=True):
                for percents, measured in zip(samples[case], (leader, replica), strict=True):
                    percents.append(cpu_percent(leader, watched, measured, seconds))
        if not grpc.leads(leader.address):
            raise Failure("the leader changed during the measurement; run it again on an idle machine")
    print(f"{PUTS_PER_SECOND} puts/s to {KEYS} keys with {WATCHERS // KEYS} watchers each; CPU in % of a core\n")
    print(f"| {WATCHERS} watchers | leader's CPU | replica's CPU |\n|---|---|---|")
    for case, both in samples.items():
        print(f"| {case} | " + " | ".join(f"{statistics.median(percents):.1f} %" for percents in both) + " |")
    return 0
