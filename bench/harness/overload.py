"""Offers ringd and etcd more than they can carry, and plots what comes of it: throughput and p99 against the load.

First each server shows the most that it carries, in closed loop. Then calls arrive on a schedule at growing multiples of
that, whatever the server does. Clients wait five seconds for a call, then give it up; they make none while they have
thousands under way, and bear it when the server refuses one. A thousand leases are renewed beside it all, on a
connection of their own. Loads are durable puts, and lists of a hundred keys. Servers run on core 0 and the load on
core 1, in turn.

What comes out, in target/overload/<time>/: report.html and results.json; a table on the terminal. Ends with 1 when ringd,
offered five times what it carries, does less than 80 % of its best, or keep-alives wait longer there than when it is just
full.
"""

import argparse
import dataclasses
import json
import pathlib
import subprocess
import sys

from . import report
from .charts import Axis, Line, lines
from .compare import build
from .machine import ROOT, TARGET, Failure, command_line, results_folder
from .network import isolated_machine
from .runs import TemporaryDirectory
from .server import Server, exit_code, settle

KEYS, VALUE_BYTES = 100_000, 256
OURS, THEIRS = "ringd", "etcd 3.7.5"
# Of what a server carries.
SHARES = (0.5, 0.9, 1.5, 2.0, 3.0, 5.0)
FULL, OVERLOADED = 0.9, 5.0
# What is asked of ringd when it is overloaded: of its best throughput, and of the keep-alives' p99 when it was full.
THROUGHPUT_LEAST, RENEWALS_MOST = 0.8, 1.0
# Time that the machine itself may take from a keep-alive.
RENEWALS_SLACK_US = 2_000
DEADLINE_SECONDS, RENEWALS_A_SECOND = 5, 500


@dataclasses.dataclass(frozen=True)
class Load:
    """A kind of calls; `flags` of the load generator, and on how many connections they come when too many do."""

    name: str
    title: str
    command: str
    flags: tuple = ()
    connections: int = 32
    streams: int = 4096


LOADS = (
    Load("puts", "Durable puts", "put"),
    Load("lists", "Lists of 100 keys", "range", ("--prefix-digits", 2), streams=1024),
)


def parse():
    parser = argparse.ArgumentParser(
        prog="scripts/bench overload", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="a smoke run: nothing is judged but that it works")
    parser.add_argument("--seconds", type=float, help="of each run (5)")
    parser.add_argument("--only", choices=[load.name for load in LOADS], help="one kind of load")
    parser.add_argument("--etcd", type=pathlib.Path, metavar="PATH", help="instead of etcd 3.7.5")
    parser.add_argument("--no-etcd", action="store_true", help="ringd alone")
    parser.add_argument("--ringd", type=pathlib.Path, metavar="PATH", help="instead of building it")
    parser.add_argument("--loader", type=pathlib.Path, metavar="PATH", help="a ringd-bench instead of building it")
    parser.add_argument("--debug", action="store_true", help="debug builds")
    parser.add_argument("--output", type=pathlib.Path, help="folder for the results instead of target/overload/<time>")
    arguments = parser.parse_args()
    arguments.seconds = arguments.seconds or (0.5 if arguments.quick else 5)
    return arguments


def say(text):
    print(f"overload: {text}", file=sys.stderr, flush=True)


def measure(server, load, arguments):
    """What a server carries, and what it does at each multiple of that."""
    usual = ("--keys", KEYS, "--value-bytes", VALUE_BYTES, "--seconds", arguments.seconds, *load.flags)
    beside = ("--renewal-rate", RENEWALS_A_SECOND)
    most = server.load(load.command, *usual, *beside, "--connections", 16, "--streams", 32)["rate"]
    say(f"{load.name} on {server.name}: {most:.0f}/s at most")
    points = []
    for share in SHARES[::3] if arguments.quick else SHARES:
        settle([server], 4)
        clients = ("--connections", load.connections, "--streams", load.streams)
        patience = ("--rate", most * share, "--deadline", DEADLINE_SECONDS, "--refusals", 1)
        try:
            seen = server.load(load.command, *usual, *beside, *clients, *patience)
        except Failure as failure:
            if server.name == OURS:
                raise
            # An etcd may lose its leadership by so much.
            say(f"{load.name} on {server.name}: {share:g} × offered, and it broke down: {str(failure).splitlines()[0]}")
            break
        point = {
            "share": share,
            "offered": most * share,
            "rate": seen["rate"],
            "p99_us": seen["p99_us"],
            "renewals_p99_us": seen["beside"]["renewals"]["p99_us"],
            **{key: seen[key] for key in ("refused_share", "given_up_share", "client_busy", "rss_bytes")},
        }
        points.append(point)
        say(f"{load.name} on {server.name}: {told(point)}")
    return {"most": most, "points": points}


def measure_anew(name, program, directory, loader, load, arguments):
    """The same of a server of its own: after an overload some have to work for long."""
    with TemporaryDirectory(directory) as own:
        server = Server(name, program, own, loader)
        try:
            server.await_ready()
            server.load("fill", "--keys", KEYS, "--value-bytes", VALUE_BYTES)
            return measure(server, load, arguments)
        finally:
            server.stop()


def told(point):
    return (
        f"{point['share']:g} × offered, {point['rate']:.0f}/s done, p99 {point['p99_us'] / 1e3:.1f} ms; "
        f"{point['refused_share']:.0%} refused, {point['given_up_share']:.0%} given up or not made; keep-alives' p99 "
        f"{point['renewals_p99_us'] / 1e3:.1f} ms; the load's core busy for {point['client_busy']:.0%}"
    )


def judge(found):
    """What ringd misses of what is asked of it, in words."""
    missed = []
    for name, servers in found.items():
        points = {point["share"]: point for point in servers[OURS]["points"]}
        full, overloaded = points[FULL], points[OVERLOADED]
        best = max(servers[OURS]["most"], *(point["rate"] for point in points.values()))
        if overloaded["rate"] < THROUGHPUT_LEAST * best:
            missed.append(f"{name}: {overloaded['rate']:.0f}/s done at {OVERLOADED:g} × what it carries, {best:.0f}/s at best")
        if overloaded["renewals_p99_us"] > RENEWALS_MOST * full["renewals_p99_us"] + RENEWALS_SLACK_US:
            waits = [f"{point['renewals_p99_us'] / 1e3:.1f} ms" for point in (full, overloaded)]
            missed.append(f"{name}: keep-alives' p99 is {waits[0]} when it is full, and {waits[1]} when overloaded")
    return missed


# The report.

TIMES = Axis("offered, in times of what the server carries", "linear", lambda value: f"{value:g} ×")
CHARTS = (
    ("rate", "Throughput", "answered in time, of what the server carries", Axis("", "linear", lambda share: f"{share:.0%}")),
    ("p99_us", "p99 of answered calls", "from when a call was due; lower is better", Axis("p99", "log", report.microseconds)),
    ("renewals_p99_us", "p99 of keep-alives beside", "lower is better", Axis("p99", "log", report.microseconds)),
)


def page(results):
    about = results["machine"]
    sections = [
        '<header><div class="bar-top"><h1>Overload</h1><button id="theme" type="button">Light or dark</button></div>'
        f"<p>{about['cpu']}, {about['cores']} cores, {about['time']}, commit {about['commit'][:12]}, "
        f"{about['load_at_start']:.1f} cores busy at the start.</p></header>\n<main>"
    ]
    for load in LOADS:
        if load.name in results["found"]:
            cards = [chart(results, load, *each) for each in CHARTS]
            sections.append(report.section(load.title, "Open loop; clients wait five seconds.", cards))
    return report.document("Overload", sections, "scripts/overload")


def chart(results, load, key, title, about, axis):
    drawn = []
    for server, found in report.ordered(results, results["found"][load.name]):
        scale = found["most"] if key == "rate" else 1
        points = [(point["share"], point[key] / scale) for point in found["points"]]
        tips = {at: told(point) for at, point in enumerate(found["points"])}
        drawn.append(Line(report.style(results, server), server, points, tips))
    return report.figure(results, title, about, [line.name for line in drawn], lines(title, TIMES, axis, drawn))


# The run.


def programs_of(arguments, ringd):
    programs = {OURS: ringd}
    if arguments.no_etcd:
        return programs
    if not arguments.etcd:
        subprocess.run([ROOT / "scripts/setup-tests", "reference"], check=True)
    return {**programs, THEIRS: arguments.etcd or TARGET / "reference/reference"}


def run(arguments):
    work = TARGET / "tmp"
    ringd, loader, _ = build(arguments)
    programs = programs_of(arguments, ringd)
    output = results_folder("overload", arguments.output)
    found = {}
    with TemporaryDirectory(work) as directory:
        results = {"machine": isolated_machine(directory), "ours": OURS, "references": [*programs][1:], "found": found}
        results["settings"] = {
            "form": "quick" if arguments.quick else "default",
            "seconds": arguments.seconds,
            "rounds": 1,
            "debug": arguments.debug,
            "command": command_line("scripts/overload"),
        }
        for load in (load for load in LOADS if arguments.only in (None, load.name)):
            for name, program in programs.items():
                found.setdefault(load.name, {})[name] = measure_anew(name, program, directory, loader, load, arguments)
    (output / "results.json").write_text(json.dumps(results, indent=1))
    (output / "report.html").write_text(page(results))
    missed = [] if arguments.quick else judge(found)
    for each in missed:
        say(f"MISSED: {each}")
    print(f"report: {output / 'report.html'}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(exit_code(run, parse(), say))
