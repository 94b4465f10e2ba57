"""Compares ringd's reactor with other runtimes over io_uring: glommio, monoio, compio and tokio-uring.

Each has the same job, in bench/executors: accept connections, read a request of 256 bytes, write it durably together with
those that came meanwhile, answer. Every connection has one request under way. Servers run on core 0, the load on core 1,
in turn and in rounds, each time on a new file; the medians count. ringd has two threads on its core, for sockets and for the
file, the others have one for both. With no write what is left is the executor and its sockets.

The load makes sure that each answer is its request's, and that the file has what was acknowledged. Prints a table and keeps
the figures in target/executors/<time>/results.json. A runtime that can't start here is named with the reason.
"""

import argparse
import dataclasses
import json
import os
import statistics
import subprocess
import sys
import time

from . import tables
from .machine import ROOT, TARGET, Failure, command_line, results_folder
from .network import isolated_machine
from .runs import TemporaryDirectory
from .server import SERVER_CORE

OURS = "ringd"
RUNTIMES = (OURS, "glommio", "monoio", "compio", "tokio-uring")
LOAD_CORE = "1"
PACKAGE = ROOT / "bench/executors"
START_SECONDS, CHECK_SECONDS = 20, 60
LISTENING = "listening on "


@dataclasses.dataclass(frozen=True)
class Work:
    """What all runtimes do in turn."""

    title: str
    connections: int
    writes: bool = True


WORK = (
    Work("Durable writes, 1 connection", 1),
    Work("Durable writes, 64 connections", 64),
    Work("Durable writes, 512 connections", 512),
    Work("No write, 512 connections", 512, writes=False),
)


class NotStarted(Exception):
    """Why a runtime does not serve on this machine."""


def parse():
    parser = argparse.ArgumentParser(
        prog="scripts/executors", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="a smoke run: its figures mean nothing")
    parser.add_argument("--seconds", type=float, help="of each run (3)")
    parser.add_argument("--rounds", type=int, help="of all (5)")
    parser.add_argument("--only", choices=RUNTIMES, metavar="RUNTIME", help=f"one of {', '.join(RUNTIMES)}")
    parser.add_argument("--debug", action="store_true", help="a debug build")
    arguments = parser.parse_args()
    arguments.seconds = arguments.seconds or (0.3 if arguments.quick else 3)
    arguments.rounds = arguments.rounds or (1 if arguments.quick else 5)
    return arguments


def say(text):
    print(f"executors: {text}", file=sys.stderr, flush=True)


def build(debug):
    """The program. Its dependencies are heavy, so it is no part of the workspace and has a folder of its own."""
    target = PACKAGE / "target"
    command = ["cargo", "build", "--locked", "--target-dir", target, *([] if debug else ["--release"])]
    subprocess.run(command, cwd=PACKAGE, check=True)
    return target / ("debug" if debug else "release") / "executors"


def await_address(server, output, errors):
    """Where a server listens, once it says so."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        has_ended = server.poll() is not None
        said = output.read_text()
        if said.startswith(LISTENING) and said.endswith("\n"):
            return said.removeprefix(LISTENING).strip()
        if has_ended:
            raise NotStarted(reason(errors.read_text()))
        time.sleep(0.01)
    raise NotStarted(f"it does not listen after {START_SECONDS} s")


def reason(errors):
    """What a program that ended said last; a panic's advice is none."""
    lines = [line for line in errors.splitlines() if line.strip() and not line.startswith("note: ")]
    return lines[-1].removeprefix("executors: ") if lines else "it ended without a word"


def measure(program, runtime, work, seconds, directory):
    """What the load saw of a new server."""
    output, errors = directory / "output", directory / "errors"
    command = ["taskset", "-c", SERVER_CORE, program, runtime, "--directory", directory]
    command += [] if work.writes else ["--no-write"]
    with open(output, "wb") as out, open(errors, "wb") as err:
        # A backtrace would hide the reason.
        server = subprocess.Popen(command, stdout=out, stderr=err, env={**os.environ, "RUST_BACKTRACE": "0"})
    try:
        address = await_address(server, output, errors)
        load = ["taskset", "-c", LOAD_CORE, program, "load", address, "--process", str(server.pid)]
        load += ["--connections", str(work.connections), "--seconds", str(seconds)]
        load += ["--file", directory / "log"] if work.writes else []
        run = subprocess.run(load, capture_output=True, text=True, timeout=seconds + CHECK_SECONDS)
        if run.returncode != 0:
            said = f"{reason(run.stderr)}; the server said: {reason(errors.read_text())}"
            raise Failure(f"{work.title} on {runtime}: {said}")
        return json.loads(run.stdout)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{work.title} on {runtime}: the load has not ended after {error.timeout:.0f} s") from error
    finally:
        server.kill()
        server.wait()


def compare(program, runtimes, arguments, work_directory):
    """{title: {runtime: medians}}, and {runtime: why it was not measured}."""
    rounds, missing = {}, {}
    for number in range(arguments.rounds):
        for work in WORK:
            for runtime in (each for each in runtimes if each not in missing):
                with TemporaryDirectory(work_directory) as directory:
                    try:
                        seen = measure(program, runtime, work, arguments.seconds, directory)
                    except NotStarted as error:
                        missing[runtime] = str(error)
                        say(f"{runtime} does not start: {error}")
                        continue
                rounds.setdefault(work.title, {}).setdefault(runtime, []).append(seen)
        say(f"round {number + 1} of {arguments.rounds}: done")
    return {title: {name: median(every) for name, every in seen.items()} for title, seen in rounds.items()}, missing


def median(rounds):
    return {key: statistics.median(each[key] for each in rounds) for key in rounds[0]}


def run(arguments):
    work_directory = TARGET / "tmp"
    work_directory.mkdir(parents=True, exist_ok=True)
    program = build(arguments.debug)
    with TemporaryDirectory(work_directory) as directory:
        about = isolated_machine(directory)
    found, missing = compare(program, [arguments.only] if arguments.only else RUNTIMES, arguments, work_directory)
    settings = {
        "form": "quick" if arguments.quick else "default",
        "seconds": arguments.seconds,
        "rounds": arguments.rounds,
        "debug": arguments.debug,
        "command": command_line("scripts/executors"),
    }
    results = {"machine": about, "settings": settings, "found": found, "missing": missing}
    (results_folder("executors") / "results.json").write_text(json.dumps(results, indent=1))
    print("{cpu}, Linux {kernel}, commit {commit:.12}, {load_at_start:.1f} cores busy\n".format(**about))
    print(tables.executors_table(results))
    return 0


def main():
    arguments = parse()
    try:
        return run(arguments)
    except (Failure, subprocess.CalledProcessError) as failure:
        say(failure)
        return 1
    except KeyboardInterrupt:
        say("stopped")
        return 130


if __name__ == "__main__":
    sys.exit(main())
