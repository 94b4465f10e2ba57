"""Compares ringd with etcd 3.5.1: the server on core 0, the load on core 1, the servers in turn.

The workloads, with 256-byte values and a million keys loaded first:
  put    16 connections x 32 streams, durable puts of random keys; the revision must rise by exactly the puts
  get    16 connections x 32 streams, linearizable gets of random keys
  put 1  one put in flight
  get 1  one get in flight
  watch  one key with 1000 watches, each on its own stream, and at most four puts whose events are undelivered

The goals, for put and get: at least 8 times etcd's rate, at most 1/8 of its CPU per call and 1/4 of its p99; and no
more resident memory than etcd once the keys are loaded. Prints a table, writes target/bench/<time>/results.json, and
exits with 1 if a goal is missed or a run fails. etcd comes from scripts/setup-tests.
"""

import argparse
import contextlib
import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys

from . import others
from .machine import ROOT, TARGET, results_folder
from .network import isolated_machine
from .objects import Json
from .runs import TemporaryDirectory
from .scenarios import DEEP, SHALLOW
from .server import Server, exit_code

ETCD = TARGET / "etcd-3.5.1/etcd"
# The arguments of ringd-bench, by title.
WORKLOADS: dict[str, tuple[object, ...]] = {
    "put": ("put", *DEEP),
    "get": ("get", *DEEP),
    "put 1": ("put", *SHALLOW),
    "get 1": ("get", *SHALLOW),
    "watch": ("watch", "--connections", 10, "--streams", 100),
}
VALUE_BYTES = 256


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench goals", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="a smoke test, without goals or a results file")
    parser.add_argument("--seconds", type=float, default=10.0, help="per run (10)")
    parser.add_argument("--rounds", type=int, default=2, help="(2)")
    parser.add_argument("--keys", type=int, default=1_000_000, help="(1000000)")
    parser.add_argument("--h2load", action="store_true", help="cross-check the gets with h2load")
    parser.add_argument("--only", choices=["ringd", "etcd"], help="one server, without goals or a results file")
    parser.add_argument("--ringd", type=pathlib.Path, metavar="PATH", help="instead of building it")
    parser.add_argument("--loader", type=pathlib.Path, metavar="PATH", help="a ringd-bench instead of building it")
    if parser.parse_args().quick:
        parser.set_defaults(seconds=0.5, rounds=1, keys=10_000)
    arguments = parser.parse_args()
    if arguments.h2load and not shutil.which("h2load"):
        parser.error("h2load is not installed")
    if (os.cpu_count() or 1) < 2:
        parser.error("the server and the load need a core each, and this machine has one")
    return arguments


def build(arguments: argparse.Namespace) -> None:
    missing = [name for name, given in (("ringd", arguments.ringd), ("ringd-bench", arguments.loader)) if not given]
    if missing:
        packages = [word for name in missing for word in ("-p", name, "--bin", name)]
        subprocess.run(["cargo", "build", "--quiet", "--release", *packages], cwd=ROOT, check=True)
    if arguments.only != "ringd" and not ETCD.exists():
        subprocess.run([ROOT / "scripts/setup-tests", "etcd-3.5.1"], check=True)


def measure(servers: list[Server], arguments: argparse.Namespace, directory: pathlib.Path) -> Json:
    """Loads the keys, then runs every workload on each server in turn. Returns the rounds' medians, by server."""
    found: Json = {}
    for server in servers:
        print(f"loading {arguments.keys} keys into {server.name}", file=sys.stderr)
        filled = server.load("fill", "--keys", arguments.keys, "--value-bytes", VALUE_BYTES, *DEEP)
        found[server.name] = {"loaded": {key: filled[key] for key in ("rate", "rss_bytes", "rss_anonymous_bytes")}}
    rounds: dict[tuple[str, str], list[Json]] = {}
    for number in range(1, arguments.rounds + 1):
        for title, (command, *flags) in WORKLOADS.items():
            flags += ["--value-bytes", VALUE_BYTES, "--seconds", arguments.seconds]
            if command != "watch":
                flags += ["--keys", arguments.keys, "--seed", number]
            for server in servers:
                result = server.load(command, *flags)
                rounds.setdefault((server.name, title), []).append(result)
                print(f"round {number}: {server.name} {title}: {result['rate']:.0f}/s", file=sys.stderr)
    for (name, title), results in rounds.items():
        figures = [key for key, value in results[0].items() if isinstance(value, int | float)]
        found[name][title] = {key: statistics.median(result[key] for result in results) for key in figures}
        found[name][title]["rates"] = [result["rate"] for result in results]
    if arguments.h2load:
        for server in servers:
            rate = others.h2load(server, "etcdserverpb.KV/Range", others.get_message(), arguments.seconds, directory)
            found[server.name]["h2load_get_rate"] = rate
    return found


def print_table(found: Json) -> None:
    print(f"{'':16}{'calls/s':>10}{'p50 us':>10}{'p90 us':>10}{'p99 us':>10}{'CPU us':>10}{'load busy':>11}")
    for title in WORKLOADS:
        for name, figures in found.items():
            result = figures[title]
            columns = "".join(f"{result[key]:10.0f}" for key in ("rate", "p50_us", "p90_us", "p99_us"))
            print(f"{title:8}{name:8}{columns}{result['server_cpu_us']:10.2f}{result['client_busy']:11.0%}")
    for name, figures in found.items():
        resident = figures["loaded"]["rss_bytes"] / 2**20
        anonymous = figures["loaded"]["rss_anonymous_bytes"] / 2**20
        print(f"{name}: {resident:.0f} MiB resident with the keys loaded ({anonymous:.0f} without files' pages)")
        if figures.get("h2load_get_rate"):
            print(f"{name}: {figures['h2load_get_rate']:.0f} gets/s by h2load")


def check_goals(ringd: Json, etcd: Json) -> list[Json]:
    goals = []
    for title in ("put", "get"):
        ours, theirs = ringd[title], etcd[title]
        goals += [
            (f"{title}: times etcd's rate", ours["rate"] / theirs["rate"], 8),
            (f"{title}: etcd's CPU a call over ours", theirs["server_cpu_us"] / max(ours["server_cpu_us"], 1e-3), 8),
            (f"{title}: etcd's p99 over ours", theirs["p99_us"] / ours["p99_us"], 4),
        ]
    goals.append(("etcd's memory over ours", etcd["loaded"]["rss_bytes"] / ringd["loaded"]["rss_bytes"], 1))
    return [{"goal": name, "reached": ratio, "asked": asked, "met": ratio >= asked} for name, ratio, asked in goals]


def run(arguments: argparse.Namespace) -> int:
    build(arguments)
    programs = {"etcd": ETCD, "ringd": arguments.ringd or TARGET / "release/ringd"}
    with TemporaryDirectory(TARGET / "tmp") as directory, contextlib.ExitStack() as stack:
        machine = isolated_machine(directory)
        servers = []
        for name in [arguments.only] if arguments.only else programs:
            server = Server(name, programs[name], directory, arguments.loader or TARGET / "release/ringd-bench")
            stack.callback(server.stop)
            server.await_ready()
            servers.append(server)
        found = measure(servers, arguments, directory)
    print("{cpu}, {cores} cores, Linux {kernel}, commit {commit:.12}".format(**machine))
    print("{load_at_start:.1f} cores busy at the start".format(**machine))
    print("disk: 4 KiB and fdatasync {p50_us:.0f} us at p50, {p99_us:.0f} us at p99".format(**machine["sync"]))
    print_table(found)
    if arguments.quick or arguments.only:
        return 0
    goals = check_goals(found["ringd"], found["etcd"])
    for goal in goals:
        verdict = "met" if goal["met"] else "MISSED"
        print(f"{goal['goal']}: {goal['reached']:.2f}, at least {goal['asked']} asked: {verdict}")
    settings = {"seconds": arguments.seconds, "rounds": arguments.rounds, "keys": arguments.keys}
    results = machine | settings | {"found": found, "goals": goals}
    (results_folder("bench") / "results.json").write_text(json.dumps(results, indent=1))
    return int(not all(goal["met"] for goal in goals))


if __name__ == "__main__":
    sys.exit(exit_code(run, parse()))
