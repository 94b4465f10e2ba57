"""The entry point of all benchmarks: `scripts/bench NAME [ARGUMENTS]`."""

import os
import shutil
import sys
from dataclasses import dataclass

from .machine import ROOT


@dataclass(frozen=True)
class Benchmark:
    # A module of this package, or the path of a script in the repository.
    program: str
    summary: str
    tools: tuple[str, ...] = ("taskset",)


BENCHMARKS = {
    "release": Benchmark("release", "the figures of PERF.md and the README, in one run", ("taskset", "openssl")),
    "compare": Benchmark("compare", "ringd against etcd on many more workloads, with a report"),
    "large-cluster": Benchmark("large_cluster", "the control plane of a large Kubernetes cluster"),
    "endurance": Benchmark("endurance", "an hour with every feature on and a fault every minute", ("iptables", "ss")),
    "goals": Benchmark("goals", "puts, gets and watches against etcd 3.5.1, with goals for the ratios"),
    "overload": Benchmark("overload", "throughput and latency at up to five times the peak rate"),
    "growth": Benchmark("growth", "how costs grow from 1 to 30 million keys"),
    "restart": Benchmark("restart", "the time from process start until a server is ready"),
    "learner-join": Benchmark("learner_join", "put latency while a fourth member joins"),
    "lost-volume": Benchmark("lost_volume", "the time until a member that lost its volume votes again"),
    "lossy-link": Benchmark("bench/lossy-link.sh", "elections while a link drops packets", ("iptables", "curl")),
    "backup": Benchmark("backup", "a snapshot's duration, and put latency meanwhile"),
    "point-in-time": Benchmark("point_in_time", "the size of a continuous backup, and the speed of its restore"),
    "accounting": Benchmark("accounting", "the CPU cost of load accounting and of the audit log"),
    "stages": Benchmark("stages", "CPU time per call, by stage", ("taskset", "perf")),
    "builds": Benchmark("builds", "two ringd binaries on small values"),
    "commits": Benchmark("commits", "two commits on the microbenchmarks", ("git", "cargo")),
    "clients": Benchmark("bench/clients.sh", "ringd-client against the etcd-client crate", ("cargo",)),
    "cross-check": Benchmark("crosscheck", "ringd-bench against other load generators", ("taskset", "go")),
    "executors": Benchmark("scripts/executors", "ringd's reactor against other runtimes, at commit 0d3650a", ()),
    "optimize": Benchmark("optimize", "makes a PGO build of ringd from a profile of benchmark loads"),
}
# `scripts/bench [OPTIONS]`, without a name, is a released interface.
DEFAULT = "goals"
HELP_FLAGS = {"-h", "--help"}


def usage() -> str:
    rows = "".join(f"  {name:15}{benchmark.summary}\n" for name, benchmark in BENCHMARKS.items())
    return (
        f"usage: scripts/bench NAME [ARGUMENTS]\n\n{rows}\n"
        f"`scripts/bench NAME --help` lists a benchmark's arguments. Without a name, `{DEFAULT}` runs.\n"
        "`cargo bench` runs the microbenchmarks. docs/internals/benchmarking.md describes the method."
    )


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
    command = [str(ROOT / program)] if "/" in program else [sys.executable, "-m", f"harness.{program}"]
    os.execv(command[0], [*command, *arguments])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
