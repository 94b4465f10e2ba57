"""The entry point of all benchmarks: `scripts/bench NAME [ARGUMENTS]`."""

import argparse
import importlib
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass

from .machine import ROOT, Failure, say
from .options import ABSENT, UsageError


@dataclass(frozen=True)
class Benchmark:
    # A module of this package, with `OPTIONS`, `run` and its help as the docstring, or the path of a script.
    program: str
    summary: str
    tools: tuple[str, ...] = ("taskset",)
    # The arguments that make it an alias of another benchmark.
    preset: tuple[str, ...] = ()


BENCHMARKS = {
    "release": Benchmark(
        "release.command", "the figures of PERF.md and the README, in one run", ("taskset", "openssl")
    ),
    "compare": Benchmark("compare", "ringd against etcd on many more workloads, with a report"),
    "hosts": Benchmark("hosts.command", "the headlines on your own machines, over SSH, with all cores", ("openssl",)),
    "large-cluster": Benchmark("large_cluster.command", "the control plane of a large Kubernetes cluster"),
    "largest-cluster": Benchmark(
        "large_cluster.largest", "50 000 nodes with two million pods on three members", ("taskset", "openssl")
    ),
    "shapes": Benchmark("shapes.command", "CPU time and memory beside etcd, on many shapes of work at two sizes"),
    "endurance": Benchmark(
        "endurance.command", "an hour with every feature on, and a fault a minute", ("iptables", "ss")
    ),
    "goals": Benchmark("goals", "puts, gets and watches against etcd 3.5.1, with goals for the ratios"),
    "overload": Benchmark("overload", "throughput and latency at up to five times the peak rate"),
    "growth": Benchmark("growth", "how costs grow from 1 to 30 million keys"),
    "large-store": Benchmark("large_store", "a store of 30 GB in a memory budget of 2 GiB"),
    "restart": Benchmark("restart", "the time from process start until a server is ready"),
    "learner-join": Benchmark("learner_join", "put latency while a fourth member joins"),
    "lost-volume": Benchmark("lost_volume", "the time until a member that lost its volume votes again"),
    "lossy-link": Benchmark("lossy_link", "elections while a link drops packets", ("taskset", "iptables", "setpriv")),
    "backup": Benchmark("backup", "a snapshot's duration, and put latency meanwhile"),
    "point-in-time": Benchmark("point_in_time", "the size of a continuous backup, and the speed of its restore"),
    "inspect": Benchmark("inspecting", "ringctl on large snapshots, and the first screen of its page"),
    "accounting": Benchmark("accounting", "the CPU cost of load accounting and of the audit log"),
    "stages": Benchmark("stages", "CPU time per call, by stage", ("taskset", "perf")),
    "builds": Benchmark("builds.command", "a build against an older one and etcd; fails if it is worse"),
    "replication": Benchmark("builds.command", "`builds --set writes`", ("taskset", "openssl"), ("--set=writes",)),
    "commits": Benchmark("builds.command", "`builds --set micro`", ("git", "cargo"), ("--set=micro",)),
    "clients": Benchmark("bench/clients.sh", "ringd-client against the etcd-client crate", ("cargo",)),
    "cross-check": Benchmark("crosscheck", "ringd-bench against other load generators", ("taskset", "go")),
    "executors": Benchmark("scripts/executors", "ringd's reactor against other runtimes, at commit 0d3650a", ()),
    "optimize": Benchmark("optimize", "makes a PGO build of ringd from a profile of benchmark loads"),
}
# `scripts/bench [OPTIONS]`, without a name, is a released interface.
DEFAULT = "goals"
HELP_FLAGS = {"-h", "--help"}


def usage() -> str:
    rows = "".join(f"  {name:17}{benchmark.summary}\n" for name, benchmark in BENCHMARKS.items())
    return (
        f"usage: scripts/bench NAME [ARGUMENTS]\n\n{rows}\n"
        f"`scripts/bench NAME --help` lists a benchmark's arguments. Without a name, `{DEFAULT}` runs.\n"
        "`cargo bench` runs the microbenchmarks. docs/internals/benchmarking.md describes the method."
    )


def parse(name: str, words: list[str]) -> argparse.Namespace:
    plan = importlib.import_module(f"{__package__}.{BENCHMARKS[name].program}")
    parser = argparse.ArgumentParser(
        prog=f"scripts/bench {name}",
        description=plan.__doc__,
        epilog=getattr(plan, "EPILOG", None),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    for option in plan.OPTIONS:
        option.add_to(parser)
    command = " ".join([parser.prog, *words]).replace(f"{ROOT}/", "")
    given = parser.parse_args([*BENCHMARKS[name].preset, *words])
    arguments = argparse.Namespace(**ABSENT | vars(given), run=plan.run, command=command)
    for option in plan.OPTIONS:
        option.complete(arguments)
    return arguments


def main(arguments: list[str]) -> int:
    if arguments and arguments[0] in HELP_FLAGS:
        print(usage())
        return 0
    name = arguments.pop(0) if arguments and not arguments[0].startswith("-") else DEFAULT
    if name not in BENCHMARKS:
        print(f"bench: unknown benchmark {name!r}\n{usage()}", file=sys.stderr)
        return 2
    if sys.platform != "linux":
        print(f"{name}: ringd runs on Linux only, and this is {sys.platform}", file=sys.stderr)
        return 1
    program = BENCHMARKS[name].program
    missing = [tool for tool in BENCHMARKS[name].tools if not shutil.which(tool)]
    if missing and HELP_FLAGS.isdisjoint(arguments):
        print(f"{name}: install {' and '.join(missing)} first", file=sys.stderr)
        return 1
    if "/" in program:
        os.execv(ROOT / program, [str(ROOT / program), *arguments])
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
