"""Measures ringd as the store of a large Kubernetes cluster. The parts, in the order in which they run:

  fixed       ringd, ringd on epoll and etcd in turns, at --fixed-nodes and --fixed-etcd-nodes
  scaling     restart, backup, a new member's catch-up and compaction, for each of --scaling-pods
  steady      --nodes nodes for --minutes
  relist      the same, while three apiservers list everything at once
  faulty      the same, beside faulty clients
  search      the most nodes with heartbeat and event delay p99 below 100 ms, for ringd and for etcd
  heartbeats  --heartbeat-nodes nodes with heartbeats and their watches alone

Every part has --rounds rounds, and runs ringd on both I/O drivers.

Prints Markdown, and writes results.json, tables.md and large-cluster.svg to target/large-cluster/<time>/. Exits with 1
if a part failed, for example because an event was lost; a load that is not sustained is not a failure.
"""

import argparse
import json
import pathlib
import re
import signal
import sys

from ..figures import ROUNDS_MIN
from ..machine import TARGET, Failure, command_line, machine, results_folder
from ..network import enter_namespace
from ..objects import Json
from ..server import exit_code
from ..update_perf import update_perf
from . import plot, report
from .parts import PARTS, Measurement
from .results import merged
from .search import NODES_MAX, NODES_MIN
from .store import PODS_PER_NODE, log

PLOT_NAME = "large-cluster.svg"
QUICK_DEFAULTS = {
    "rounds": 1,
    "fixed_nodes": [100],
    "fixed_etcd_nodes": [100],
    "nodes": 500,
    "etcd_nodes": 100,
    "heartbeat_nodes": 1000,
    "scaling_pods": [400],
    "scaling_etcd_pods": [400],
    "minutes": 0.04,
    "seconds": 1.5,
    "step_seconds": 0.5,
    "steps": 2,
}
# Options that only name files of the measuring machine, which reports leave out.
PATH_OPTIONS = re.compile(r" --(ringd|loader|etcd|output|keep-store)[ =]\S+")


def node_count(text: str) -> int:
    if not NODES_MIN <= int(text) <= NODES_MAX:
        raise argparse.ArgumentTypeError(f"{text} nodes are not between {NODES_MIN} and {NODES_MAX}")
    return int(text)


def node_counts(text: str) -> list[int]:
    return [node_count(nodes) for nodes in text.split(",")]


def pod_counts(text: str) -> list[int]:
    return [node_count(str(int(pods) // PODS_PER_NODE)) * PODS_PER_NODE for pods in text.split(",")]


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench large-cluster", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, path = parser.add_argument, pathlib.Path
    add("--only", action="append", choices=PARTS, help="a part to run; may be repeated")
    add("--ringd", type=path, default=TARGET / "release/ringd", metavar="PATH")
    add("--loader", type=path, default=TARGET / "release/ringd-bench", metavar="PATH")
    add("--etcd", type=path, default=TARGET / "reference/reference", metavar="PATH")
    add("--no-etcd", action="store_true", help="measures only ringd")
    add("--no-epoll", action="store_true", help="leaves out ringd on epoll")
    add("--kubernetes", choices=("1.37", "1.38"), default="1.38", help="whose requests are sent (%(default)s)")
    add("--rounds", type=int, default=ROUNDS_MIN, help="of every measurement (%(default)s)")
    add("--cores", type=int, default=2, help="of ringd and of etcd (%(default)s)")
    add("--memory-budget", default="8GiB", help="of ringd (%(default)s)")
    add("--ringd-flag", action="append", default=[], metavar="FLAG", help="as in --ringd-flag=--max-wals=2")
    add("--fixed-nodes", type=node_counts, default="5000,100000", help="ringd's fixed sizes (%(default)s)")
    add("--fixed-etcd-nodes", type=node_counts, default="5000,10000", help="etcd's fixed sizes (%(default)s)")
    add("--nodes", type=node_count, default=256_000, help="of the phases and ringd's first search step (%(default)s)")
    add("--etcd-nodes", type=node_count, default=8000, help="of etcd's first search step (%(default)s)")
    add("--heartbeat-nodes", type=node_count, default=1_000_000, help="(%(default)s)")
    add("--scaling-pods", type=pod_counts, default="100000,1000000", help="separated by commas (%(default)s)")
    add("--scaling-etcd-pods", type=pod_counts, default="100000", help="those with etcd in turns (%(default)s)")
    add("--minutes", type=float, default=20, help="of a steady round (%(default)s)")
    add("--seconds", type=float, default=60, help="of a faulty round; heartbeats takes twice as long (%(default)s)")
    add("--step-seconds", type=float, default=10, help="of a round of every other part (%(default)s)")
    add("--steps", type=int, default=7, help="the most search steps per server (%(default)s)")
    add("--keep-store", type=path, metavar="DIRECTORY", help="keeps ringd's loaded stores there for later runs")
    add("--output", type=path, metavar="DIRECTORY", help="for the results and the temporary stores")
    add("--quick", action="store_true", help="a smoke test whose figures are meaningless")
    add(
        "--render", type=path, nargs="+", metavar="FILE", help="reports earlier results.json files instead of measuring"
    )
    add("--update-perf", action="store_true", help="also publishes the newest run of `scripts/bench release`, if any")
    if parser.parse_args().quick:
        parser.set_defaults(**QUICK_DEFAULTS)
    arguments = parser.parse_args()
    if arguments.quick and arguments.update_perf:
        parser.error("--update-perf does not take the figures of --quick")
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    arguments.only = arguments.only or PARTS
    return arguments


def measure(arguments: argparse.Namespace, folder: pathlib.Path) -> Json:
    commands = dict.fromkeys(("ringd", "loader"), "cargo build --release -p ringd -p ringd-bench")
    if {"fixed", "scaling", "search"} & set(arguments.only) and not arguments.no_etcd:
        commands["etcd"] = "scripts/setup-tests reference"
    for option, command in commands.items():
        if not getattr(arguments, option).is_file():
            raise Failure(f"{getattr(arguments, option)} does not exist; run `{command}`, or pass --{option}")
    network = enter_namespace()
    invocation = {
        "command": PATH_OPTIONS.sub("", command_line("scripts/large-cluster")),
        "machine": machine(folder),
        "memory_budget": arguments.memory_budget,
        "server_cores": arguments.cores,
        "kubernetes": arguments.kubernetes,
        "network": network,
    }
    log(f"{invocation['machine']['load_at_start']:.1f} cores are busy before the start; results go to {folder}")
    results: Json = {"invocations": [invocation], "rounds": arguments.rounds, "failures": [], "skipped": []}
    Measurement(arguments, folder, results).run()
    return results


def read_results(path: pathlib.Path) -> Json:
    try:
        results: Json = json.loads(path.read_text())
        # Fails here, where the file is known, if a field is missing.
        merged([results])
        return results
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise Failure(f"{path} is not a results.json of scripts/large-cluster: {error!r}") from error


def run(arguments: argparse.Namespace) -> int:
    folder = results_folder("large-cluster", arguments.output)
    results = merged(list(map(read_results, arguments.render))) if arguments.render else measure(arguments, folder)
    image = plot.svg(results)
    tables = report.markdown(results, PLOT_NAME if image else None)
    print(tables, end="")
    (folder / "tables.md").write_text(tables)
    if image:
        (folder / PLOT_NAME).write_text(image)
    if arguments.update_perf:
        log(update_perf(folder))
    return int(bool(results["failures"]))


if __name__ == "__main__":
    # Unwinding stops the servers and deletes their stores.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(exit_code(run, parse(), log))
