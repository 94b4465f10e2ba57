"""Builds a ringd that the compiler has optimised by a profile of its work, and leaves it in target/optimized/ringd.

A first build counts what it does under the benchmarks' loads, on free ports; the second is guided by those counts. Takes
about a quarter of an hour. Needs two cores, taskset, and Rust by rustup, whose component llvm-tools it adds.
"""

import os
import pathlib
import shutil
import subprocess
import urllib.request
from functools import partial

from . import scenarios
from .figures import OURS
from .machine import ROOT, TARGET, Failure, say
from .options import Option
from .runner import Runner, Settings

OPTIMIZED = TARGET / "optimized"
KEYS_MAX, OBJECT_KEYS, SECONDS = 300_000, 10_000, 1
CONTROL_PLANE_NODES = 30_000
# Values that share pages, and that have pages of their own; the stages' own lie in leaves.
LONG_VALUES = (4096, 65_536)
OPTIONS = (
    Option("--rustflags", "", "for packages: build ringd with these flags too, and strip"),
    Option("--glibc", None, "link for it with cargo-zigbuild, and strip", metavar="VERSION"),
)


def rustc_prints(what):
    return subprocess.run(["rustc", "--print", what], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def profdata():
    """The llvm-profdata of the compiler's own LLVM: that of another can't read the counts."""
    program = pathlib.Path(rustc_prints("target-libdir")).parent / "bin/llvm-profdata"
    if not program.exists() and shutil.which("rustup"):
        subprocess.run(["rustup", "component", "add", "llvm-tools"], cwd=ROOT, check=True)
    if not program.exists():
        raise Failure(f"there is no {program}; install Rust by rustup, which has it in the component llvm-tools")
    return program


def build(name, more_flags, glibc=None, strip=False):
    """Builds ringd with more flags of the compiler. The target is named so that build scripts go without it. With
    `glibc`, cargo-zigbuild links it for that version."""
    host, directory = rustc_prints("host-tuple"), OPTIMIZED / name
    flags = "\x1f".join([*os.environ.get("RUSTFLAGS", "").split(), *more_flags])
    subcommand, target = ("zigbuild", f"{host}.{glibc}") if glibc else ("build", host)
    command = ["cargo", subcommand, "--profile=dist", "--locked", "-p", "ringd", "--bin", "ringd", "--target", target]
    environment = {**os.environ, "CARGO_ENCODED_RUSTFLAGS": flags, "CARGO_TARGET_DIR": str(directory)}
    if strip:
        environment["CARGO_PROFILE_RELEASE_STRIP"] = "debuginfo"
    subprocess.run(command, cwd=ROOT, check=True, env=environment)
    return directory / host / "dist/ringd"


def load(server, stage):
    """Every scenario of a stage for a moment, but those whose rate comes from etcd's."""
    keys, values = ("--keys", min(stage.keys, KEYS_MAX)), ("--value-bytes", stage.value_bytes)
    server.load("fill", *keys, *values)
    for scenario in stage.scenarios:
        if scenario.share_of is None:
            flags = (*(keys if scenario.usual_flags else ()), *values, "--seconds", SECONDS, *scenario.flags)
            server.load(scenario.command, *flags, follower=scenario.follower)
    if stage is scenarios.LISTS:
        maintain(server)


def maintain(server):
    """What no scenario does. Code that never ran would be made small instead of fast."""
    for value_bytes in LONG_VALUES:
        for command in ("fill", "get"):
            server.load(command, "--keys", 1000, "--value-bytes", value_bytes, "--seconds", SECONDS, *scenarios.FEW)
    server.hashes()
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{server.address}/v3/maintenance/snapshot", b"{}", timeout=60) as backup:
        while backup.read(1 << 20):
            pass
    server.leader.restart()


def load_objects(server):
    """Kubernetes-sized objects with watches and compactions, then reads of them from the page file."""
    keys = ("--keys", OBJECT_KEYS)
    for flags in ((), ("--rate", 1000)):
        server.load("objects", *keys, "--warm-up", 0, "--seconds", 3 * SECONDS, "--compact-interval", SECONDS, *flags)
    server.leader.restart()
    for command in ("objects-get", "objects-list"):
        server.load(command, *keys, "--seconds", SECONDS)


def load_control_plane(server):
    """The mix of a large cluster, with apiservers that list everything again."""
    flags = ("--warm-up", 2 * SECONDS, "--seconds", 4 * SECONDS, "--compact-interval", 2 * SECONDS)
    server.load("control-plane", "--nodes", CONTROL_PLANE_NODES, *flags, "--relist")


def train(program, loader=TARGET / "release/ringd-bench"):
    runner = Runner(Settings(), {OURS: (program,)}, loader, work=OPTIMIZED)
    plan = [(stage.title, stage.members, partial(load, stage=stage)) for stage in scenarios.STAGES]
    plan += [("Kubernetes-sized objects", 1, load_objects), ("a control plane", 1, load_control_plane)]
    for title, members, work in plan:
        say(f"counting: {title}")
        with runner.cluster(OURS, size=members) as cluster:
            work(cluster)
            # The counts are written at a clean exit.
            cluster.stop()


def run(arguments):
    merger, counts, profile = profdata(), OPTIMIZED / "counts", OPTIMIZED / "ringd.profdata"
    subprocess.run(["cargo", "build", "--release", "--locked", "-p", "ringd-bench", "--bin", "ringd-bench"], cwd=ROOT, check=True)
    shutil.rmtree(counts, ignore_errors=True)
    # The profile identifies functions by symbol name, which depends on cargo's packages and settings but not on the
    # linker. So the two builds differ only in the linker: zig cannot link an instrumented binary.
    strip = bool(arguments.rustflags or arguments.glibc)
    flags = arguments.rustflags.split()
    train(build("counting", [*flags, f"-Cprofile-generate={counts}"], strip=strip))
    subprocess.run([merger, "merge", "--output", profile, counts], check=True)
    shutil.copy(build("guided", [*flags, f"-Cprofile-use={profile}"], arguments.glibc, strip), OPTIMIZED / "ringd")
    print(OPTIMIZED / "ringd")
    return 0
