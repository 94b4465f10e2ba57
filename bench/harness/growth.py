"""How cost grows with the number of keys: the same work with 1, 10 and 30 million of them.

ringd is filled in order and asked at once, while only the writes have been in memory; etcd gets the same data from ringd's
backup, so the time of its own puts is not spent. Then both answer random gets and lists of 500 keys, and start anew. The
server has core 0, the load has core 1.

Prints a table and keeps the figures in target/growth/<time>/results.json. Takes about 20 minutes.
"""

import argparse
import json
import pathlib
import subprocess
import sys

from . import tables
from .compare import build
from .machine import ROOT, TARGET, command_line, results_folder
from .network import isolated_machine
from .runs import TemporaryDirectory
from .server import Server, exit_code, settle

OURS, THEIRS = "ringd", "etcd 3.7.5"
TOOLS = TARGET / "reference"
KEYS, QUICK_KEYS = (1_000_000, 10_000_000, 30_000_000), (1_000, 5_000)
VALUE_BYTES = 256
# For thirty million keys; the default is half of the machine.
BUDGET = "--memory-budget=16GiB"
GETS = ("--connections", 16, "--streams", 32)
LISTS = ("--connections", 4, "--streams", 1, "--limit", 500)
# For checkpoints after the fill, and for a server of thirty million keys to begin.
SETTLED_SECONDS, READY_SECONDS = 60, 300


def parse():
    parser = argparse.ArgumentParser(
        prog="scripts/bench growth", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="a smoke run: its figures mean nothing")
    parser.add_argument("--keys", type=int, action="append", help="instead of those; may be repeated")
    parser.add_argument("--etcd-keys", type=int, default=10_000_000, help="the most that etcd gets (%(default)s)")
    parser.add_argument("--seconds", type=float, help="of each run (5)")
    parser.add_argument("--ringd", type=pathlib.Path, metavar="PATH", help="instead of building it")
    parser.add_argument("--loader", type=pathlib.Path, metavar="PATH", help="a ringd-bench instead of building it")
    parser.add_argument("--debug", action="store_true", help="debug builds")
    arguments = parser.parse_args()
    arguments.keys = arguments.keys or (QUICK_KEYS if arguments.quick else KEYS)
    arguments.seconds = arguments.seconds or (0.3 if arguments.quick else 5.0)
    return arguments


def say(text):
    print(f"growth: {text}", file=sys.stderr, flush=True)


def gets(server, keys, seconds):
    return server.load("get", *GETS, "--keys", keys, "--seconds", seconds)["rate"]


def measure(server, keys, seconds):
    """What a server does that has its keys, and what it takes."""
    found = {"first_get_rate": gets(server, keys, seconds)}
    settle([server], SETTLED_SECONDS)
    found["get_rate"] = gets(server, keys, seconds)
    found["list_rate"] = server.load("range", *LISTS, "--keys", keys, "--seconds", seconds)["rate"]
    found["rss_bytes"] = server.memory()["rss_bytes"]
    found["restart_seconds"] = server.restart()
    found["restarted_rss_bytes"] = server.memory()["rss_bytes"]
    return found


def ours(program, keys, arguments, directory, backup):
    """ringd's figures. Leaves a backup where etcd is to have the same."""
    server = Server(OURS, (program, BUDGET), directory, arguments.loader)
    try:
        server.await_ready()
        filled = server.load("fill", "--keys", keys, "--value-bytes", VALUE_BYTES)["rate"]
        found = {"fill_rate": filled, "filled_rss_bytes": server.memory()["rss_bytes"]}
        found |= measure(server, keys, arguments.seconds)
        if backup:
            save = [TOOLS / "etcdctl", "--endpoints", server.address, "--command-timeout=900s", "snapshot", "save", backup]
            subprocess.run(save, capture_output=True, check=True)
        return found
    finally:
        server.stop()


def theirs(keys, arguments, directory, backup):
    restored = directory / THEIRS.replace(" ", "-")
    subprocess.run([TOOLS / "etcdutl", "snapshot", "restore", backup, "--data-dir", restored], capture_output=True, check=True)
    backup.unlink()
    server = Server(THEIRS, TOOLS / "reference", directory, arguments.loader)
    try:
        server.await_ready(READY_SECONDS)
        return measure(server, keys, arguments.seconds)
    finally:
        server.stop()


def run(arguments):
    subprocess.run([ROOT / "scripts/setup-tests", "reference"], check=True)
    ringd, arguments.loader, _ = build(arguments)
    work = TARGET / "tmp"
    with TemporaryDirectory(work) as directory:
        results = {"machine": isolated_machine(directory), "ours": OURS, "references": [THEIRS], "found": {}}
    results["settings"] = {
        "form": "quick" if arguments.quick else "default",
        "seconds": arguments.seconds,
        "rounds": 1,
        "debug": arguments.debug,
        "command": command_line("scripts/growth"),
    }
    for keys in arguments.keys:
        with TemporaryDirectory(work) as directory:
            backup = directory / "backup.db" if keys <= arguments.etcd_keys else None
            found = results["found"][keys] = {OURS: ours(ringd, keys, arguments, directory, backup)}
            say(f"{keys} keys: {found[OURS]}")
            if backup:
                found[THEIRS] = theirs(keys, arguments, directory, backup)
                say(f"{keys} keys: {found[THEIRS]}")
    (results_folder("growth") / "results.json").write_text(json.dumps(results, indent=1))
    print(tables.markdown_table(tables.GROWTH_HEADINGS, tables.growth_rows(results)))
    return 0


def main():
    return exit_code(run, parse(), say)


if __name__ == "__main__":
    sys.exit(main())
