"""The entry point of all benchmarks: `scripts/bench NAME [ARGUMENTS]`."""

import argparse
import importlib
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass

from .machine import ROOT, Failure, say
from .options import ABSENT, UsageError


@dataclass(frozen=True)
class Benchmark:
    # A module of this package, with `OPTIONS`, `run` and its help as the docstring.
    module: str
    summary: str
    tools: tuple[str, ...] = ("taskset",)


BENCHMARKS = {
    "release": Benchmark(
        "release.command", "the figures of PERF.md and the README, in one run", ("taskset", "openssl")
    ),
    "hosts": Benchmark("hosts.command", "the headlines on your own machines, over SSH, with all cores", ("openssl",)),
    "builds": Benchmark("builds.command", "a build against an older one and etcd; fails if it is worse"),
    "shapes": Benchmark("shapes.command", "CPU time and memory beside etcd, on many shapes of work at two sizes"),
    "endurance": Benchmark(
        "endurance.command", "an hour with every feature on, and a fault a minute", ("iptables", "ss")
    ),
    "largest-cluster": Benchmark(
        "largest_cluster", "50 000 nodes with two million pods on three members", ("taskset", "openssl")
    ),
    "large-store": Benchmark("large_store", "a store of 30 GB in a memory budget of 2 GiB"),
    "inspect": Benchmark("inspecting", "ringctl's commands, large snapshots, and the first screen of its page"),
    "optimize": Benchmark("optimize", "a PGO build of ringd, trained on the headline loads", ("taskset", "openssl")),
}
HELP_FLAGS = {"-h", "--help"}


def usage() -> str:
    rows = "".join(f"  {name:17}{benchmark.summary}\n" for name, benchmark in BENCHMARKS.items())
    return (
        f"usage: scripts/bench NAME [ARGUMENTS]\n\n{rows}\n"
        "`scripts/bench NAME --help` lists a benchmark's arguments.\n"
        "`cargo bench` runs the microbenchmarks. docs/internals/benchmarking.md describes the method."
    )


def parse(name: str, words: list[str]) -> argparse.Namespace:
    plan = importlib.import_module(f"{__package__}.{BENCHMARKS[name].module}")
    parser = argparse.ArgumentParser(
        prog=f"scripts/bench {name}",
        description=plan.__doc__,
        epilog=getattr(plan, "EPILOG", None),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    for option in plan.OPTIONS:
        option.add_to(parser)
    command = " ".join([parser.prog, *words]).replace(f"{ROOT}/", "")
    given = parser.parse_args(words)
    arguments = argparse.Namespace(**ABSENT | vars(given), run=plan.run, command=command)
    for option in plan.OPTIONS:
        option.complete(arguments)
    return arguments


def main(arguments: list[str]) -> int:
    if arguments and arguments[0] in HELP_FLAGS:
        print(usage())
        return 0
    if not arguments:
        print(usage(), file=sys.stderr)
        return 2
    name = arguments.pop(0)
    if name not in BENCHMARKS:
        print(f"bench: unknown benchmark {name!r}\n{usage()}", file=sys.stderr)
        return 2
    if sys.platform != "linux":
        print(f"{name}: ringd runs on Linux only, and this is {sys.platform}", file=sys.stderr)
        return 1
    missing = [tool for tool in BENCHMARKS[name].tools if not shutil.which(tool)]
    if missing and HELP_FLAGS.isdisjoint(arguments):
        print(f"{name}: install {' and '.join(missing)} first", file=sys.stderr)
        return 1
    # Unwinding stops the servers and deletes their stores.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        parsed = parse(name, arguments)
        return int(parsed.run(parsed))
    except (UsageError, Failure, subprocess.SubprocessError) as failure:
        say(f"{name}: {failure}")
        return 2 if isinstance(failure, UsageError) else 1
    except KeyboardInterrupt:
        say(f"{name}: stopped")
        return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
