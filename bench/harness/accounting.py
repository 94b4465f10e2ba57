"""Measures what load accounting and the audit log add to the server's CPU time per call, and times a usage scan.

A virtual machine's speed changes by several percent within seconds, so the variants are not run in turn. Each has a
server on core 0 and a load generator on core 1, and all make the same number of 256-byte gets, then durable puts, at
the same time. Every round starts new processes in a random order, because a process's memory layout also changes its
speed. A cost is the geometric mean of the rounds' ratios to "off", with its 95 % confidence interval. "control" is a
second server without accounting, so its interval should contain zero.

Prints Markdown, and exits with 1 unless the intervals of "top" and "metrics" end at or below 3 %.
"""

import argparse
import contextlib
import ctypes
import json
import pathlib
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from .change import ROUNDS_MIN, Change, estimate_change
from .machine import TARGET, Failure
from .network import enter_namespace
from .scenarios import DEEP
from .server import Server, exit_code, settle

BASELINE = "off"
VARIANTS = (BASELINE, "control", "top", "metrics", "audit")
BOUNDED_VARIANTS = ("top", "metrics")
COST_MAX = 0.03
# The calls per server and round. The puts stay below the size that triggers a checkpoint.
CALLS = {"get": 100_000, "put": 40_000}
KEYS = 10_000
# A serve core starts a requested measurement at its next timer tick.
MEASUREMENT_START_SECONDS = 0.3
SETTLE_SECONDS = 5

# The microseconds of CPU per call in one round, by workload and variant.
RoundTimes = dict[str, dict[str, float]]


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench accounting", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--binaries", type=pathlib.Path, default=TARGET / "release", help="ringd, ringctl, ringd-bench")
    parser.add_argument("--seconds", type=float, default=100, help="the duration of all rounds together")
    parser.add_argument("--rounds", type=int, help=f"run this many rounds instead, at least {ROUNDS_MIN}")
    parser.add_argument("--usage-keys", type=int, default=1_000_000, help="the size of the store for the usage scan")
    return parser.parse_args()


def cpu_seconds(server: Server) -> float:
    """Reads the process's CPU clock. The times in /proc/PID/stat have steps of 10 ms, several percent of a round."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(server.process.pid, ctypes.byref(clock)) != 0:
        raise Failure(f"{server.name} has exited; its log ends with:\n{server.log_end()}")
    return time.clock_gettime(clock.value)


@contextlib.contextmanager
def started_server(binaries: pathlib.Path, directory: pathlib.Path, name: str) -> Iterator[Server]:
    flags = {"metrics": ["--metrics-prefixes=/bench/*/"], "audit": [f"--audit-log={directory / 'audit.json'}"]}
    server = Server(name, (binaries / "ringd", *flags.get(name, [])), directory, loader=binaries / "ringd-bench")
    try:
        yield server
    finally:
        server.stop(signal.SIGKILL)


@contextlib.contextmanager
def running_top(binaries: pathlib.Path, server: Server) -> Iterator[None]:
    command = [str(binaries / "ringctl"), "top", "--once", "--interval=60s", f"--endpoints={server.address}"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as top:
        try:
            yield
            if top.poll() is not None:
                raise Failure(f"ringctl top exited with {top.returncode} during the load")
        finally:
            top.kill()


def load_all(servers: list[Server], workload: str, calls: int) -> dict[str, float]:
    """Loads all servers at the same time, and returns their microseconds of CPU per call."""

    def load(server: Server) -> float:
        before = cpu_seconds(server)
        server.load(workload, "--keys", KEYS, "--total", calls, *DEEP)
        return (cpu_seconds(server) - before) * 1e6 / calls

    with ThreadPoolExecutor(len(servers)) as pool:
        return dict(zip((server.name for server in servers), pool.map(load, servers), strict=True))


def check_prefix_metrics(server: Server) -> None:
    with urllib.request.urlopen(f"http://{server.address}/metrics") as response:
        if b'ringd_prefix_requests_total{method="Range",prefix="/bench/key/"}' not in response.read():
            raise Failure("the load's prefix is not in the metrics")


def run_round(binaries: pathlib.Path) -> RoundTimes:
    with contextlib.ExitStack() as stack:
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TARGET)))
        order = random.sample(VARIANTS, len(VARIANTS))
        servers = [stack.enter_context(started_server(binaries, directory, name)) for name in order]
        for server in servers:
            server.await_ready()
        stack.enter_context(running_top(binaries, servers[order.index("top")]))
        top_start = time.monotonic() + MEASUREMENT_START_SECONDS
        load_all(servers, "fill", KEYS)
        time.sleep(max(0, top_start - time.monotonic()))
        times = {workload: load_all(servers, workload, calls) for workload, calls in CALLS.items()}
        check_prefix_metrics(servers[order.index("metrics")])
        return times


def cost(rounds: list[RoundTimes], workload: str, variant: str) -> Change:
    return estimate_change([times[workload][variant] / times[workload][BASELINE] for times in rounds])


def time_usage(arguments: argparse.Namespace) -> float:
    with (
        tempfile.TemporaryDirectory(dir=TARGET) as work,
        started_server(arguments.binaries, pathlib.Path(work), "usage") as server,
    ):
        server.await_ready()
        server.load("fill", "--keys", arguments.usage_keys, *DEEP)
        settle([server], SETTLE_SECONDS)
        started = time.monotonic()
        command = [arguments.binaries / "ringctl", "usage", "-w", "json", f"--endpoints={server.address}"]
        keys = json.loads(subprocess.check_output(command))["prefixes"][0]["keys"]
        if keys != arguments.usage_keys:
            raise Failure(f"ringctl usage counted {keys} of {arguments.usage_keys} keys")
        return time.monotonic() - started


def print_table(rounds: list[RoundTimes]) -> None:
    print("| variant | " + " | ".join(f"{workload}: µs of CPU | cost (95 % interval)" for workload in CALLS) + " |")
    print("|---" * (1 + 2 * len(CALLS)) + "|")
    for variant in VARIANTS:
        cells = []
        for workload in CALLS:
            microseconds = statistics.geometric_mean(times[workload][variant] for times in rounds)
            cells += [f"{microseconds:.2f}", "" if variant == BASELINE else str(cost(rounds, workload, variant))]
        print(f"| {variant} | {' | '.join(cells)} |")


def run(arguments: argparse.Namespace) -> int:
    enter_namespace()
    rounds: list[RoundTimes] = []
    deadline = time.monotonic() + (0 if arguments.rounds else arguments.seconds)
    while len(rounds) < max(arguments.rounds or 0, ROUNDS_MIN) or time.monotonic() < deadline:
        rounds.append(run_round(arguments.binaries))
    print_table(rounds)
    print(f"\n{len(rounds)} rounds. `ringctl usage` of {arguments.usage_keys} keys: {time_usage(arguments):.2f} s")
    costs = [cost(rounds, workload, variant) for workload in CALLS for variant in BOUNDED_VARIANTS]
    return int(any(each.high > COST_MAX for each in costs))


if __name__ == "__main__":
    sys.exit(exit_code(run, parse()))
