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
import re
from pathlib import Path

from .. import options
from ..figures import OURS, OURS_ON_EPOLL, ROUNDS_MIN, Json
from ..machine import Failure, machine, results_folder, say
from ..network import enter_namespace
from ..options import Option
from ..programs import ETCD_TOOLS, require
from ..release.publish import update_perf
from ..runner import Runner, Settings
from . import plot, report
from .parts import ETCD, PARTS, Measurement
from .results import merged
from .search import NODES_MAX, NODES_MIN
from .store import PODS_PER_NODE

PLOT_NAME = "large-cluster.svg"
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


OPTIONS = (
    Option("--only", PARTS, "a part to run; may be repeated", action="append", choices=PARTS),
    *options.PREBUILT,
    options.program("--etcd", "the etcd to compare with", ETCD_TOOLS / "reference"),
    options.NO_ETCD,
    Option("--no-epoll", False, "leaves out ringd on epoll"),
    Option("--kubernetes", "1.38", "whose requests are sent", choices=("1.37", "1.38")),
    options.rounds(ROUNDS_MIN, "of every measurement", minimum=1),
    Option("--cores", 2, "of ringd and of etcd"),
    Option("--memory-budget", "8GiB", "of ringd"),
    Option("--ringd-flag", [], "as in --ringd-flag=--max-wals=2", action="append", metavar="FLAG"),
    Option("--fixed-nodes", [5000, 100_000], "ringd's fixed sizes", quick=[100], type=node_counts),
    Option("--fixed-etcd-nodes", [5000, 10_000], "etcd's fixed sizes", quick=[100], type=node_counts),
    Option("--nodes", 256_000, "of the phases and ringd's first search step", quick=500, type=node_count),
    Option("--pods-per-node", PODS_PER_NODE, "in every part", type=options.at_least(1)),
    Option("--etcd-nodes", 8000, "of etcd's first search step", quick=100, type=node_count),
    Option("--heartbeat-nodes", 1_000_000, "of the part heartbeats", quick=1000, type=node_count),
    Option("--scaling-pods", [100_000, 1_000_000], "separated by commas", quick=[400], type=pod_counts),
    Option("--scaling-etcd-pods", [100_000], "those with etcd in turns", quick=[400], type=pod_counts),
    Option("--minutes", 20.0, "of a steady round", quick=0.04),
    options.seconds(60, "of a faulty round; heartbeats takes twice as long", quick=1.5),
    Option("--step-seconds", 10.0, "of a round of every other part", quick=0.5),
    Option("--steps", 7, "the most search steps per server", quick=2),
    Option("--keep-store", None, "keeps ringd's loaded stores there for later runs", type=Path, metavar="DIRECTORY"),
    Option("--output", None, "for the results and the temporary stores", type=Path, metavar="DIRECTORY"),
    options.QUICK,
    Option("--render", None, "reports earlier results.json files instead", type=Path, nargs="+", metavar="FILE"),
    Option("--update-perf", False, "also publishes the newest run of `scripts/bench release`, if any"),
)


def measure(arguments: argparse.Namespace, folder: Path) -> Json:
    programs: dict[str, tuple[object, ...]] = {OURS: (require(arguments.ringd),)}
    if not arguments.no_epoll:
        programs[OURS_ON_EPOLL] = (arguments.ringd, "--io-driver=epoll")
    if {"fixed", "scaling", "search"} & set(arguments.only) and not arguments.no_etcd:
        programs[ETCD] = (require(arguments.etcd),)
    invocation = {
        "command": PATH_OPTIONS.sub("", arguments.command),
        "machine": machine(folder),
        "memory_budget": arguments.memory_budget,
        "server_cores": arguments.cores,
        "kubernetes": arguments.kubernetes,
        "network": enter_namespace(),
    }
    say(f"{invocation['machine']['load_at_start']:.1f} cores are busy before the start; results go to {folder}")
    results: Json = {"invocations": [invocation], "rounds": arguments.rounds, "failures": [], "skipped": []}
    settings = Settings("quick") if arguments.quick else Settings(settle_seconds=10)
    Measurement(arguments, Runner(settings, programs, require(arguments.loader), results, folder, work=folder)).run()
    return results


def read_results(path: Path) -> Json:
    try:
        results: Json = json.loads(path.read_text())
        # Fails here, where the file is known, if a field is missing.
        merged([results])
        return results
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise Failure(f"{path} is not a results.json of scripts/large-cluster: {error!r}") from error


def run(arguments: argparse.Namespace) -> int:
    options.exclusive(arguments, "quick", "update_perf")
    folder = results_folder("large-cluster", arguments.output)
    results = merged(list(map(read_results, arguments.render))) if arguments.render else measure(arguments, folder)
    image = plot.svg(results)
    tables = report.markdown(results, PLOT_NAME if image else None)
    print(tables, end="")
    (folder / "tables.md").write_text(tables)
    if image:
        (folder / PLOT_NAME).write_text(image)
    if arguments.update_perf:
        say(update_perf(folder))
    return int(bool(results["failures"]))
