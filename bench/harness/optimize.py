"""Builds a ringd that the compiler has optimised by a profile of its work, and leaves it in target/optimized/ringd.

A first build counts what it does under the headline loads, on free ports: mostly pods on three members with mutual TLS.
The second is guided by those counts. Takes about a quarter of an hour. Needs two cores, taskset, OpenSSL, and Rust by
rustup, whose component llvm-tools it adds.
"""

import os
import pathlib
import shutil
import subprocess

from . import gateway, objects
from .builds.rows import SETS
from .cluster import endpoints
from .figures import OURS, OURS_ON_EPOLL
from .machine import ROOT, TARGET, Failure, say
from .options import Option
from .process import running
from .release import plan
from .runner import Runner, Settings
from .shapes.measure import FLAGS, run_steps
from .shapes.plan import SHAPES, USUAL, Cell, Setting
from .workloads import SHALLOW

OPTIMIZED = TARGET / "optimized"
TRAINING = Settings(seconds=4, keys=plan.PODS)
# The loads of `release` that need neither Go nor etcd, with the server that runs each.
HEADLINES = (
    (objects.CLUSTER, OURS),
    (objects.CLUSTER, OURS_ON_EPOLL),
    (plan.INCOMPRESSIBLE, OURS),
    (plan.MIXED, OURS),
    (plan.WATCHED, OURS),
    (plan.paced(plan.PACED_RATES[0]).workloads[""], OURS),
    (objects.STORE, OURS),
)
# Code that never ran would be made small instead of fast, so the calls that no headline makes get a moment too.
OTHER_SECONDS = 1
OTHER_SHAPES = ("value-bytes", "transaction-size", "leases", "renewal-burst", "watches-in-all")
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


def train_headlines(runner: Runner) -> None:
    for workload, name in HEADLINES:
        say(f"counting: {workload.name} on {name}")
        with workload.setup(runner, name) as cluster:
            workload.measure(runner, cluster)
            cluster.stop()


def train_control_plane(runner: Runner) -> None:
    """The mix of a large cluster, with apiservers that list everything again."""
    say("counting: a control plane")
    seconds = runner.settings.seconds
    with runner.cluster(OURS, tls=True) as cluster:
        flags = ("--nodes", runner.settings.pods(plan.PODS), "--endpoints", endpoints(cluster.members), "--warm-up", 0)
        cluster.load("control-plane", *flags, "--seconds", seconds, "--compact-interval", seconds / 2)
        # Such frequent compactions could overtake the lists again and again, and the load would never end.
        cluster.load("control-plane", *flags, "--seconds", seconds, "--compact-interval", 0, "--relist")
        cluster.stop()


def train_small_values(runner: Runner) -> None:
    say("counting: small values")
    with SETS["small"][0].setup(runner, OURS) as cluster:
        flags = ("--keys", runner.settings.keys, "--seconds", min(OTHER_SECONDS, runner.settings.seconds))
        for row in SETS["small"]:
            cluster.load(*row.flags, *flags)
        cluster.load("range", "--stream", *SHALLOW, *flags)
        cluster.hashes()
        gateway.discard_snapshot(cluster.address, timeout=60)
        cluster.stop()


def train_shapes(runner: Runner) -> None:
    for shape in (each for each in SHAPES if each.name in OTHER_SHAPES):
        say(f"counting: {shape.name}")
        with runner.cluster(OURS, *FLAGS, size=1) as cluster:
            with running(runner.loader, "shape", "--address", cluster.address, stderr=subprocess.STDOUT) as client:
                run_steps(cluster, client, Cell(shape, Setting(), USUAL))
            cluster.stop()


def train(program, loader=TARGET / "release/ringd-bench", settings=TRAINING, work=OPTIMIZED):
    """A member writes its counts at a clean exit, so each part stops its members before they would be killed."""
    programs = {OURS: (program,), OURS_ON_EPOLL: (program, "--io-driver=epoll")}
    with Runner(settings, programs, loader, work=work).scope() as runner:
        for part in (train_headlines, train_control_plane, train_small_values, train_shapes):
            part(runner)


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
