"""Measures every published comparison with etcd in one run of about 90 minutes, on an otherwise idle machine.

A complete run is written into PERF.md, README.md and docs/images/headlines.svg. Every run leaves results.json, which is
saved after each round, tables.md and headlines.svg in target/release-figures/<time>/. A round that ends in an error is
repeated once, and PERF.md names it; if it fails again, the other steps still run.

Headlines have --rounds of --seconds, and the other steps three short rounds. At full load, probes find each server's
best number of requests in flight. A round with over 2 % steal time is repeated, and the output says if it stays above.

A step that measures latencies starts again with a lighter load if a server uses over 70 % of its core or falls behind.
If the lightest load saturates a server too, PERF.md says so, and the step has no headline.

Exits with 1 after such an error, or if a step is unfinished. A size that is not sustained is no error.
"""

import argparse
import hashlib
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from .. import options, repeatable
from ..figures import OURS, Json
from ..large_cluster import node_count
from ..machine import Failure, results_folder
from ..options import Option
from ..programs import built, tool
from ..runner import Runner, Settings, require_machine
from . import plan, publish, report
from .steps import Steps

SETTLE_SECONDS = 2
QUICK_NODES, QUICK_SECONDS = (60, 60), 1.0


def size_pair(text: str) -> tuple[int, int]:
    ours, theirs = map(node_count, text.split(","))
    return ours, theirs


OPTIONS = (
    *options.BINARIES,
    options.program("--etcd", "etcd 3.6 or newer"),
    options.GO_BENCH,
    *(
        Option(f"--{step.name}-nodes", step.first_nodes, "of the first probes: RINGD,ETCD", QUICK_NODES, type=size_pair)
        for step in plan.LARGE
    ),
    Option("--rounds", repeatable.ROUNDS, "of a headline", type=options.at_least(1)),
    Option("--seconds", repeatable.SECONDS, "of a headline's round", type=options.at_least(1.0)),
    repeatable.NO_PROBES,
    repeatable.STEAL_RETRIES,
    Option("--minutes", 0.0, "skips what would end later"),
    Option("--only", None, "a step; may be repeated", action="append", choices=[step.name for step in plan.STEPS]),
    Option("--probe", False, "only probes the sizes of the large clusters"),
    options.QUICK,
    options.OUTPUT,
    Option("--resume", None, "continues the run of a results.json, with the same binaries", type=Path, metavar="FILE"),
    Option("--render", None, "only publishes a results.json, even with unfinished steps", type=Path, metavar="FILE"),
)


def provide_binaries(arguments: argparse.Namespace, earlier: Json) -> Json:
    """Completes the arguments from the earlier run, or by building. Returns each binary's path and checksum."""
    makers = {
        "ringd": lambda: built(arguments, "ringd"),
        "loader": lambda: built(arguments, "ringd-bench"),
        "etcd": lambda: tool("reference"),
        "apiserver_bench": lambda: tool("apiserver-bench"),
    }
    paths = {
        name: getattr(arguments, name) or (Path(earlier["binaries"][name]["path"]) if earlier else make())
        for name, make in makers.items()
    }
    vars(arguments).update(paths)
    paths["steady_client"] = arguments.apiserver_bench.with_name("steady-client")
    found = {}
    for name, path in paths.items():
        if not path.is_file():
            raise Failure(f"{path} does not exist")
        found[name] = {"path": str(path), "sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
        if earlier and earlier["binaries"][name]["sha256"] != found[name]["sha256"]:
            raise Failure(f"{path} is not the binary that the run began with")
    return found


def open_run(arguments: argparse.Namespace) -> Runner:
    earlier = publish.read(arguments.resume) if arguments.resume else {}
    if earlier and earlier["quick"] != arguments.quick:
        raise Failure("--resume needs --quick exactly if the run began with it")
    if arguments.output and (arguments.output / "results.json").exists():
        raise Failure(f"{arguments.output} already has a run; pass --resume or another directory")
    form = "quick" if arguments.quick else "default"
    require_machine(form)
    binaries = provide_binaries(arguments, earlier)
    # Except in a smoke test, each step has its own seconds and rounds.
    settings = Settings(form, QUICK_SECONDS, rounds=1, settle_seconds=SETTLE_SECONDS, minutes=arguments.minutes)
    runner = Runner.open(arguments, {OURS: arguments.ringd}, settings)
    machine = runner.results["machine"]
    if earlier and any(machine[fact] != earlier["machine"][fact] for fact in ("cpu", "cores", "network")):
        raise Failure("the run began on another machine or network")
    runner.add_reference(arguments.etcd)
    version = re.search(r"ringd-\S+", subprocess.check_output([arguments.ringd, "--version"], text=True))
    results = earlier or {
        "format": publish.FORMAT,
        "quick": arguments.quick,
        "machine": machine,
        "version": version[0] if version else "unknown version",
        "binaries": binaries,
        "references": runner.results["references"],
        "commands": [],
        "steps": {},
        "finished": [],
        "failures": [],
    }
    results["commands"].append(arguments.command)
    folder = results_folder(publish.FOLDER, arguments.resume.parent if earlier else arguments.output)
    print(f"{machine['load_at_start']:.1f} cores are busy; results go to {folder}", file=sys.stderr)
    return replace(runner, results=results, output=folder, go_bench=arguments.apiserver_bench)


def run(arguments: argparse.Namespace) -> int:
    options.exclusive(arguments, "output", "resume", "render")
    if arguments.render:
        print(publish.write(publish.read(arguments.render)))
        return 0
    runner = open_run(arguments)
    results, folder = runner.results, runner.output
    candidates = plan.LARGE if arguments.probe else plan.STEPS
    steps = [step for step in candidates if not arguments.only or step.name in arguments.only]
    Steps(runner, arguments).run(steps)
    tables = "\n\n".join(filter(None, [*report.perf_regions(results).values(), report.disturbed_rounds(results)]))
    print(tables)
    (folder / "tables.md").write_text(f"{tables}\n")
    (folder / "headlines.svg").write_text(report.headline_image(results))
    if reason := publish.refusal(results):
        print(f"the run is not published: {reason}")
    elif publish.is_complete(results):
        print(publish.write(results))
    else:
        print(f"steps are unfinished: pass {folder / 'results.json'} to --resume, or to --render to publish the rest")
    is_done = arguments.probe or all(step.is_optional or step.name in results["finished"] for step in steps)
    return int(bool(results["failures"]) or not is_done)
