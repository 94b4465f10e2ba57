"""Measures every published comparison with etcd and the peers in one run of over two hours, on an idle machine.

A complete run is written into PERF.md, README.md and docs/images/headlines.svg. Every run leaves results.json, which is
saved after each round, tables.md and headlines.svg in target/release-figures/<time>/. A round that ends in an error is
repeated once, and PERF.md names it; if it fails again, the other steps still run.

Headlines have --rounds of --seconds, and the other steps three short rounds. At full load, probes find each server's
best number of requests in flight. A round with over 2 % steal time is repeated, and the output says if it stays above.

A step that measures latencies starts again with a lighter load if a server uses over 70 % of its core or falls behind.
If the lightest load saturates a server too, PERF.md says so, and the step has no headline.

The steps `peers-*` compare one member with kine and T4 too. `--only peers` selects them all, and a smoke test has them
only if they are named. A peer's round that ends in an error is named and not repeated, and its step goes on.

Exits with 1 after such an error, or if a step is unfinished. A size that is not sustained is no error.
"""

import argparse
import hashlib
import re
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

from .. import options, peers, repeatable
from ..figures import OURS, Json
from ..large_cluster import node_count
from ..machine import Failure, io_driver, results_folder
from ..options import Option
from ..programs import built, tool
from ..runner import Runner, Settings, require_machine
from . import plan, publish, report
from .steps import Steps

SETTLE_SECONDS = 2
QUICK_NODES, QUICK_SECONDS = (6, 6), 1.0
PARTS = (*(step.name for step in plan.STEPS), peers.PART)


def size_pair(text: str) -> tuple[int, int]:
    ours, theirs = map(node_count, text.split(","))
    return ours, theirs


OPTIONS = (
    *options.BINARIES,
    options.program("--etcd", "etcd 3.6 or newer"),
    options.GO_BENCH,
    *peers.OPTIONS,
    Option("--three-nodes", plan.THREE.first_nodes, "of the first runs: RINGD,ETCD", QUICK_NODES, type=size_pair),
    Option("--rounds", repeatable.ROUNDS, "of a headline", type=options.at_least(1)),
    Option("--seconds", repeatable.SECONDS, "of a headline's round", type=options.at_least(1.0)),
    repeatable.NO_PROBES,
    repeatable.STEAL_RETRIES,
    Option("--minutes", 0.0, "skips what would end later"),
    Option("--only", None, "a step; may be repeated", action="append", choices=PARTS),
    options.QUICK,
    options.OUTPUT,
    Option("--resume", None, "continues the run of a results.json, with the same binaries", type=Path, metavar="FILE"),
    Option("--render", None, "only publishes a results.json, even with unfinished steps", type=Path, metavar="FILE"),
)


def selected_steps(arguments: argparse.Namespace) -> list[plan.Short | plan.Large]:
    only = set(arguments.only or ())
    if peers.PART in only:
        only |= {step.name for step in plan.PEER_STEPS}
    left_out = () if peers.are_wanted(arguments) else plan.PEER_STEPS
    return [step for step in plan.STEPS if step not in left_out and (not only or step.name in only)]


def provide_binaries(arguments: argparse.Namespace, steps: list[plan.Short | plan.Large], earlier: Json) -> Json:
    """Completes the arguments from the earlier run's binaries, or by building. Returns each one's path and checksum."""
    makers = {
        "ringd": partial(built, arguments, "ringd"),
        "loader": partial(built, arguments, "ringd-bench"),
        "etcd": partial(tool, "reference"),
    }
    if any(step not in plan.PEER_STEPS for step in steps):
        makers["apiserver_bench"] = partial(tool, "apiserver-bench")
    if any(step in plan.PEER_STEPS for step in steps):
        makers |= {program: partial(tool, program) for program in peers.PROGRAMS}
    paths = {
        name: getattr(arguments, name) or (Path(earlier[name]["path"]) if name in earlier else make())
        for name, make in makers.items()
    }
    vars(arguments).update(paths)
    if "apiserver_bench" in paths:
        paths["steady_client"] = arguments.apiserver_bench.with_name("steady-client")
    found = {}
    for name, path in paths.items():
        if not path.is_file():
            raise Failure(f"{path} does not exist")
        found[name] = {"path": str(path), "sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
        if name in earlier and earlier[name]["sha256"] != found[name]["sha256"]:
            raise Failure(f"{path} is not the binary that the run began with")
    return found


def open_run(arguments: argparse.Namespace, steps: list[plan.Short | plan.Large]) -> Runner:
    earlier = publish.read(arguments.resume) if arguments.resume else {}
    if earlier and earlier["quick"] != arguments.quick:
        raise Failure("--resume needs --quick exactly if the run began with it")
    if arguments.output and (arguments.output / "results.json").exists():
        raise Failure(f"{arguments.output} already has a run; pass --resume or another directory")
    form = "quick" if arguments.quick else "default"
    require_machine(form)
    binaries = provide_binaries(arguments, steps, earlier.get("binaries", {}))
    # Except in a smoke test, each step has its own seconds and rounds.
    settings = Settings(form, QUICK_SECONDS, rounds=1, settle_seconds=SETTLE_SECONDS, minutes=arguments.minutes)
    runner = Runner.open(arguments, {OURS: arguments.ringd}, settings)
    machine = runner.results["machine"]
    if earlier and any(machine[fact] != earlier["machine"][fact] for fact in ("cpu", "cores", "network")):
        raise Failure("the run began on another machine or network")
    runner.add_reference(arguments.etcd)
    # Three members need the most locked memory, for lack of which ringd falls back to epoll.
    with runner.cluster(OURS) as cluster:
        driver = ", ".join(sorted({io_driver(member.process.pid) for member in cluster.members}))
    if earlier.get("io_driver", driver) != driver:
        raise Failure(f"the run began with ringd on {earlier['io_driver']}, and now ringd uses {driver}")
    version = re.search(r"ringd-\S+", subprocess.check_output([arguments.ringd, "--version"], text=True))
    results = earlier or {
        "format": publish.FORMAT,
        "quick": arguments.quick,
        "machine": machine,
        "version": version[0] if version else "unknown version",
        "io_driver": driver,
        "references": runner.results["references"],
        "commands": [],
        "steps": {},
        "finished": [],
        "failures": [],
    }
    results["binaries"] = results.get("binaries", {}) | binaries
    if any(step in plan.PEER_STEPS for step in steps):
        paths = {program: getattr(arguments, program) for program in peers.PROGRAMS}
        runner.programs |= {name: (paths[peer.program],) for name, peer in peers.PEERS.items()}
        results["peer_versions"] = peers.versions(paths)
    results["commands"].append(arguments.command)
    folder = results_folder(publish.FOLDER, arguments.resume.parent if earlier else arguments.output)
    print(f"{machine['load_at_start']:.1f} cores are busy; results go to {folder}", file=sys.stderr)
    return replace(runner, results=results, output=folder, go_bench=arguments.apiserver_bench)


def run(arguments: argparse.Namespace) -> int:
    options.exclusive(arguments, "output", "resume", "render")
    if arguments.render:
        print(publish.write(publish.read(arguments.render)))
        return 0
    steps = selected_steps(arguments)
    runner = open_run(arguments, steps)
    results, folder = runner.results, runner.output
    Steps(runner, arguments).run(steps)
    parts = [*report.perf_regions(results).values(), report.disturbed_rounds(results)]
    tables = "\n\n".join(filter(None, parts))
    print(tables)
    (folder / "tables.md").write_text(f"{tables}\n")
    (folder / "headlines.svg").write_text(report.headline_image(results))
    if reason := publish.refusal(results):
        print(f"the run is not published: {reason}")
    elif publish.is_complete(results):
        print(publish.write(results))
    else:
        print(f"steps are unfinished: pass {folder / 'results.json'} to --resume, or to --render to publish the rest")
    is_done = all(step.is_optional or step.name in results["finished"] for step in steps)
    return int(bool(results["failures"]) or not is_done)
