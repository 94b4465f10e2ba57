"""Compares the throughput of two ringd binaries on 256-byte values, such as the previous release and the current build.

Every round starts a fresh server of each binary and fills both. Each workload then runs on one after the other, and the
order alternates, so that the machine's drift cancels. A change is the geometric mean of the rounds' ratios of NEW to
OLD, with its 95 % confidence interval. Many short runs (--repeats) narrow that interval more than a few long ones.

Prints Markdown, and exits with 1 if a workload's mean throughput falls by more than 5 %.
"""

import argparse
import contextlib
import pathlib
import signal
import statistics
import sys
import tempfile

from .change import ROUNDS_MIN, Change, estimate_change
from .machine import TARGET
from .network import enter_namespace
from .scenarios import DEEP, SHALLOW
from .server import Server, exit_code, settle

# The arguments of ringd-bench, by title. Reads come first, while both stores have the same contents.
WORKLOADS: dict[str, tuple[object, ...]] = {
    "gets, 512 in flight": ("get", *DEEP),
    "gets, 1 in flight": ("get", *SHALLOW),
    "lists of 500 keys": ("range", "--limit", 500, "--connections", 4, "--streams", 1),
    "puts, 1 in flight": ("put", *SHALLOW),
    "puts, 512 in flight": ("put", *DEEP),
    "half puts, half gets": ("mixed", *DEEP),
    "heartbeats": ("heartbeats", *DEEP, "--nodes", 10_000),
    "churn with ten watches": ("churn", *DEEP),
}
READ_COMMANDS = ("get", "range")
FIGURES = ("rate", "server_cpu_us")
SIDES = ("old", "new")
SLOWDOWN_MAX = 0.05
SETTLE_SECONDS = 5

# One round's results of ringd-bench, by workload and side.
RoundResults = dict[str, dict[str, dict[str, float]]]


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench builds", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("old", metavar="OLD", type=pathlib.Path, help="the ringd binary to compare with")
    parser.add_argument("new", metavar="NEW", type=pathlib.Path, nargs="?", default=TARGET / "release/ringd")
    parser.add_argument("--loader", type=pathlib.Path, default=TARGET / "release/ringd-bench")
    parser.add_argument("--rounds", type=int, default=10, help=f"at least {ROUNDS_MIN} (10)")
    parser.add_argument("--seconds", type=float, default=1, help="per run (1)")
    parser.add_argument("--repeats", type=int, default=1, help="runs per workload, server and round (1)")
    parser.add_argument("--only", action="append", choices=WORKLOADS, metavar="TITLE", help="a row; may be repeated")
    parser.add_argument("--keys", type=int, default=200_000, help="the size of the stores (200000)")
    arguments = parser.parse_args()
    if arguments.rounds < ROUNDS_MIN:
        parser.error(f"--rounds must be at least {ROUNDS_MIN}")
    if arguments.repeats < 1:
        parser.error("--repeats must be at least 1")
    return arguments


def run_round(arguments: argparse.Namespace, order: tuple[str, ...]) -> RoundResults:
    with contextlib.ExitStack() as stack:
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TARGET)))
        servers = []
        for side in order:
            server = Server(side, getattr(arguments, side), directory, loader=arguments.loader)
            stack.callback(server.stop, signal.SIGKILL)
            server.await_ready()
            server.load("fill", "--keys", arguments.keys, *DEEP)
            servers.append(server)
        titles = [title for title in WORKLOADS if not arguments.only or title in arguments.only]
        return {title: run_workload(arguments, servers, title) for title in titles}


def run_workload(arguments: argparse.Namespace, servers: list[Server], title: str) -> dict[str, dict[str, float]]:
    command, *flags = WORKLOADS[title]
    flags += ["--keys", arguments.keys, "--seconds", arguments.seconds]
    runs: dict[str, list[dict[str, float]]] = {server.name: [] for server in servers}
    for repeat in range(arguments.repeats):
        for server in servers[:: -1 if repeat % 2 else 1]:
            # Reads leave no background work that could slow the next run.
            if repeat == 0 or command not in READ_COMMANDS:
                settle(servers, SETTLE_SECONDS)
            runs[server.name].append(server.load(command, *flags))
    return {side: mean_of_runs(each) for side, each in runs.items()}


def mean_of_runs(runs: list[dict[str, float]]) -> dict[str, float]:
    return {figure: statistics.geometric_mean(run[figure] for run in runs) for figure in FIGURES}


def change(rounds: list[RoundResults], title: str, figure: str) -> Change:
    return estimate_change([each[title]["new"][figure] / each[title]["old"][figure] for each in rounds])


def slower_workloads(rounds: list[RoundResults]) -> list[str]:
    return [title for title in rounds[0] if change(rounds, title, "rate").mean < -SLOWDOWN_MAX]


def table(rounds: list[RoundResults]) -> str:
    lines = ["| workload | old | new | throughput (95 % interval) | CPU per call (95 % interval) |", "|---" * 5 + "|"]
    for title in rounds[0]:
        rates = [statistics.geometric_mean(each[title][side]["rate"] for each in rounds) for side in SIDES]
        cells = [f"{rate:,.0f}/s".replace(",", " ") for rate in rates]
        cells += [str(change(rounds, title, figure)) for figure in FIGURES]
        lines.append(f"| {title} | {' | '.join(cells)} |")
    return "\n".join(lines)


def run(arguments: argparse.Namespace) -> int:
    enter_namespace()
    rounds = [run_round(arguments, SIDES[:: -1 if number % 2 else 1]) for number in range(arguments.rounds)]
    print(table(rounds))
    slower = slower_workloads(rounds)
    if slower:
        print(f"slower by more than {100 * SLOWDOWN_MAX:g} %: {'; '.join(slower)}", file=sys.stderr)
    return int(bool(slower))


if __name__ == "__main__":
    sys.exit(exit_code(run, parse()))
