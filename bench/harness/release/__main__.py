"""Measures every published comparison with etcd in one run of about an hour, on an otherwise idle machine.

A complete run is written into PERF.md, README.md and docs/images/headlines.svg. Every run leaves results.json, which is
saved after each round, tables.md and headlines.svg in target/release-figures/<time>/. A round that ends in an error is
repeated once, and PERF.md names it; if it fails again, the other steps still run.

Exits with 1 after such an error, or if a step is unfinished. A size that is not sustained is no error.
"""

import argparse
import hashlib
import os
import pathlib
import re
import signal
import subprocess
import sys

from .. import compare, network
from ..figures import Json
from ..large_cluster.__main__ import node_counts
from ..machine import ROOT, TARGET, Failure, command_line, disk, memory_bytes, results_folder
from ..runs import Comparison, Settings
from ..server import exit_code
from . import chart, plan, publish, report
from .runner import Runner

SETTLE_SECONDS = 2
QUICK_NODES = (60, 60)


def size_pair(text: str) -> tuple[int, int]:
    ours, theirs = node_counts(text)
    return ours, theirs


def program(text: str) -> pathlib.Path:
    if not os.path.isfile(text) or not os.access(text, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return pathlib.Path(text).resolve()


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench release", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, path = parser.add_argument, pathlib.Path
    add("--ringd", type=program, metavar="PATH", help="a release build, instead of building it")
    add("--loader", type=program, metavar="PATH", help="likewise for ringd-bench")
    add("--etcd", type=program, metavar="PATH", help="likewise for etcd, 3.6 or newer")
    add("--apiserver-bench", type=program, metavar="PATH", help="likewise; steady-client must be beside it")
    for step in plan.LARGE:
        text = f"the sizes of the first probes of the step {step.name} %(default)s"
        add(f"--{step.name}-nodes", type=size_pair, default=step.first_nodes, metavar="RINGD,ETCD", help=text)
    add("--minutes", type=float, default=0, help="skips what would end later; 0 for no limit (%(default)s)")
    add("--only", action="append", choices=[step.name for step in plan.STEPS], help="a step; may be repeated")
    add("--probe", action="store_true", help="only probes the sizes of the large clusters")
    add("--quick", action="store_true", help="a smoke test of every step, which is never published")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--output", type=path, metavar="DIRECTORY", help="for the results")
    add("--resume", type=path, metavar="FILE", help="continues the run of a results.json, with the same binaries")
    add("--render", type=path, metavar="FILE", help="only publishes a results.json, even one with unfinished steps")
    parser.set_defaults(debug=False)
    if parser.parse_args().quick:
        parser.set_defaults(**{f"{step.name}_nodes": QUICK_NODES for step in plan.LARGE})
    return parser.parse_args()


def provide_binaries(arguments: argparse.Namespace, earlier: Json) -> Json:
    """Completes the arguments from the earlier run, or by building. Returns each binary's path and checksum."""
    options = ("ringd", "loader", "etcd", "apiserver_bench")
    for option in options if earlier else ():
        setattr(arguments, option, getattr(arguments, option) or pathlib.Path(earlier["binaries"][option]["path"]))
    arguments.ringd, arguments.loader, _ = compare.build(arguments)
    for option, tool in (("etcd", "reference"), ("apiserver_bench", "apiserver-bench")):
        if not getattr(arguments, option):
            subprocess.run([ROOT / "scripts/setup-tests", tool], check=True)
            setattr(arguments, option, TARGET / tool / tool)
    paths = {option: getattr(arguments, option) for option in options}
    paths["steady_client"] = arguments.apiserver_bench.with_name("steady-client")
    found = {}
    for name, path in paths.items():
        if not path.is_file():
            raise Failure(f"{path} does not exist")
        found[name] = {"path": str(path), "sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
        if earlier and earlier["binaries"][name]["sha256"] != found[name]["sha256"]:
            raise Failure(f"{path} is not the binary that the run began with")
    return found


def open_run(arguments: argparse.Namespace) -> Comparison:
    earlier = publish.read(arguments.resume) if arguments.resume else {}
    if earlier and earlier["quick"] != arguments.quick:
        raise Failure("--resume needs --quick exactly if the run began with it")
    if arguments.output and (arguments.output / "results.json").exists():
        raise Failure(f"{arguments.output} already has a run; pass --resume or another directory")
    form, work = "quick" if arguments.quick else "default", TARGET / "tmp"
    compare.prepare(work, form)
    binaries = provide_binaries(arguments, earlier)
    machine = network.isolated_machine(work) | {"disk": disk(work), "memory_bytes": memory_bytes()[0]}
    if earlier and any(machine[fact] != earlier["machine"][fact] for fact in ("cpu", "cores", "network")):
        raise Failure("the run began on another machine or network")
    programs, _ = compare.name_all(arguments.ringd, [arguments.etcd], work, arguments.loader)
    version = re.search(r"ringd-\S+", subprocess.check_output([arguments.ringd, "--version"], text=True))
    results = earlier or {
        "format": publish.FORMAT,
        "quick": arguments.quick,
        "machine": machine,
        "version": version[0] if version else "unknown version",
        "binaries": binaries,
        "references": list(programs)[:1],
        "commands": [],
        "steps": {},
        "finished": [],
        "failures": [],
    }
    results["commands"].append(command_line("scripts/bench release"))
    folder = results_folder(publish.FOLDER, arguments.resume.parent if earlier else arguments.output)
    print(f"{machine['load_at_start']:.1f} cores are busy; results go to {folder}", file=sys.stderr)
    # Each step has its own seconds and rounds.
    settings = Settings(form, seconds=0, rounds=0, keys=None, settle_seconds=SETTLE_SECONDS, minutes=arguments.minutes)
    return Comparison(settings, programs, arguments.loader, work, folder, results)


def run(arguments: argparse.Namespace) -> int:
    if arguments.render:
        print(publish.write(publish.read(arguments.render)))
        return 0
    comparison = open_run(arguments)
    results, folder = comparison.results, comparison.output
    candidates = plan.LARGE if arguments.probe else plan.STEPS
    steps = [step for step in candidates if not arguments.only or step.name in arguments.only]
    Runner(comparison, arguments).run(steps)
    tables = "\n\n".join(report.perf_regions(results).values())
    print(tables)
    (folder / "tables.md").write_text(f"{tables}\n")
    (folder / "headlines.svg").write_text(chart.svg(results))
    if reason := publish.refusal(results):
        print(f"the run is not published: {reason}")
    elif publish.is_complete(results):
        print(publish.write(results))
    else:
        print(f"steps are unfinished: pass {folder / 'results.json'} to --resume, or to --render to publish the rest")
    is_done = arguments.probe or all(step.is_optional or step.name in results["finished"] for step in steps)
    return int(bool(results["failures"]) or not is_done)


if __name__ == "__main__":
    # Unwinding stops the servers and deletes their stores.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(exit_code(run, parse()))
