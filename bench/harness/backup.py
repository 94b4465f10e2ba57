"""Takes a backup of ringd and of etcd beside puts at a fixed rate: how long it takes, and what the puts and the memory feel.

ringd is filled first; etcd gets the same data from ringd's backup. Puts of 256 bytes arrive on a schedule, in windows of
five seconds: some before the backup, and as many as it takes beside it. The server has core 0, load and etcdctl have core
1. The backup goes to memory, since the machine that takes one has another disk as a rule.

Prints a table and keeps the figures in target/backup/<time>/results.json.
"""

import argparse
import json
import pathlib
import statistics
import subprocess
import sys
import threading
import time

from . import tables
from .compare import build
from .machine import ROOT, TARGET, Failure, command_line, results_folder
from .network import isolated_machine
from .runs import TemporaryDirectory
from .server import Server, exit_code, settle

OURS, THEIRS = "ringd", "etcd 3.7.5"
TOOLS = TARGET / "reference"
IN_MEMORY = pathlib.Path("/dev/shm")
VALUE_BYTES, WINDOW_SECONDS, WINDOWS_BEFORE = 4096, 5, 3
SETTLED_SECONDS, REST_SECONDS, BACKUP_SECONDS_MAX = 60, 20, 900


def parse():
    parser = argparse.ArgumentParser(
        prog="scripts/bench backup", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="a smoke run: its figures mean nothing")
    parser.add_argument("--keys", type=int, help=f"of {VALUE_BYTES} bytes each (1000000)")
    parser.add_argument("--rate", type=int, default=5000, help="puts a second (%(default)s)")
    parser.add_argument("--rounds", type=int, help="backups of each server (3)")
    parser.add_argument("--no-etcd", action="store_true", help="ringd alone")
    parser.add_argument("--ringd", type=pathlib.Path, metavar="PATH", help="instead of building it")
    parser.add_argument("--loader", type=pathlib.Path, metavar="PATH", help="a ringd-bench instead of building it")
    parser.add_argument("--debug", action="store_true", help="debug builds")
    arguments = parser.parse_args()
    arguments.keys = arguments.keys or (10_000 if arguments.quick else 1_000_000)
    arguments.rounds = arguments.rounds or (1 if arguments.quick else 3)
    return arguments


def say(text):
    print(f"backup: {text}", file=sys.stderr, flush=True)


def puts(server, rate):
    """A window of puts at a fixed rate; its p99."""
    flags = ("--keys", 100_000, "--value-bytes", 256, "--rate", rate, "--seconds", WINDOW_SECONDS)
    return server.load("put", *flags)["p99_us"]


class Backup(threading.Thread):
    """etcdctl at work, and the most memory that the server has meanwhile."""

    def __init__(self, server, file):
        super().__init__()
        self.server, self.file, self.seconds, self.most_bytes, self.said = server, file, None, 0, ""

    def run(self):
        began = time.monotonic()
        command = ["taskset", "-c", self.server.load_core, TOOLS / "etcdctl", "--endpoints", self.server.address]
        command += ["--command-timeout", f"{BACKUP_SECONDS_MAX}s", "snapshot", "save", self.file]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            while process.poll() is None:
                self.most_bytes = max(self.most_bytes, self.server.memory()["rss_anonymous_bytes"])
                time.sleep(0.2)
            self.seconds = time.monotonic() - began
            self.said = process.stderr.read() if process.returncode else ""


def measure(server, arguments, file):
    """What backups of a server take, one after the other, and what is felt of them: the medians, and the worst."""
    settle([server], SETTLED_SECONDS)
    rounds = [one_round(server, arguments.rate, file) for _ in range(arguments.rounds)]
    every = {key: [value for each in rounds for value in each[key]] for key in ("alone", "beside")}
    return {
        "seconds": statistics.median(each["seconds"] for each in rounds),
        "bytes": file.stat().st_size,
        "alone_p99_us": statistics.median(every["alone"]),
        "beside_p99_us": statistics.median(every["beside"]),
        "longest_p99_us": max(every["beside"]),
        "more_bytes": max(each["more_bytes"] for each in rounds),
    }


def one_round(server, rate, file):
    """Windows of puts without a backup, then a backup with as many beside it as it takes."""
    if file.exists():
        # So much memory given back keeps a virtual machine busy for some seconds.
        file.unlink()
        time.sleep(REST_SECONDS)
    alone = [puts(server, rate) for _ in range(WINDOWS_BEFORE)]
    before = server.memory()["rss_anonymous_bytes"]
    backup, beside = Backup(server, file), []
    backup.start()
    while backup.is_alive():
        beside.append(puts(server, rate))
    if backup.said:
        raise Failure(f"the backup of {server.name} failed: {backup.said}")
    more = max(backup.most_bytes - before, 0)
    seen = {"seconds": backup.seconds, "alone": alone, "beside": beside, "more_bytes": more}
    say(f"{server.name}: {seen}")
    return seen


def compare(programs, arguments, directory, file):
    found = {}
    for name, program in programs.items():
        if name != OURS:
            restored = directory / name.replace(" ", "-")
            subprocess.run([TOOLS / "etcdutl", "snapshot", "restore", file, "--data-dir", restored], capture_output=True, check=True)
        server = Server(name, program, directory, arguments.loader)
        try:
            server.await_ready(300)
            if name == OURS:
                server.load("fill", "--keys", arguments.keys, "--value-bytes", VALUE_BYTES)
            found[name] = measure(server, arguments, file)
        finally:
            server.stop()
    return found


def run(arguments):
    subprocess.run([ROOT / "scripts/setup-tests", "reference"], check=True)
    ringd, arguments.loader, _ = build(arguments)
    programs = {OURS: ringd} if arguments.no_etcd else {OURS: ringd, THEIRS: TOOLS / "reference"}
    work = TARGET / "tmp"
    with TemporaryDirectory(work) as directory, TemporaryDirectory(IN_MEMORY if IN_MEMORY.is_dir() else work) as other:
        results = {"machine": isolated_machine(directory), "ours": OURS, "references": [*programs][1:]}
        results["settings"] = {
            "form": "quick" if arguments.quick else "default",
            "seconds": WINDOW_SECONDS,
            "rounds": arguments.rounds,
            "debug": arguments.debug,
            "command": command_line("scripts/backup"),
        }
        results["found"] = compare(programs, arguments, directory, other / "backup.db")
    (results_folder("backup") / "results.json").write_text(json.dumps(results, indent=1))
    print(tables.markdown_table(["", *programs], tables.backup_rows(results)))
    return 0


def main():
    return exit_code(run, parse(), say)


if __name__ == "__main__":
    sys.exit(main())
