"""Builds the criterion benchmarks of two commits, each in a temporary worktree, and runs them."""

import argparse
import fcntl
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ..figures import OURS, Json
from ..machine import ROOT, TARGET, Failure, say, temporary_directory
from ..process import output_of
from .report import OLD

# The builds stay there, which shortens the next run.
WORK = TARGET / "builds-micro"
BENCH = "hot"
SOURCES = "bench/micro"


def git(*words: object) -> str:
    return output_of("git", "-C", ROOT, *words).strip()


def remove_worktree(path: Path) -> None:
    shutil.rmtree(path, ignore_errors=True)
    git("worktree", "prune")


def check_out(name: str, path: Path, stack: ExitStack) -> Path:
    """Returns the folder of the commit's benchmarks."""
    if not (commit := git("rev-parse", "--revs-only", "--end-of-options", f"{name}^{{commit}}")):
        raise Failure(f"{name} is not a commit")
    # A run that was killed has left its worktree.
    remove_worktree(path)
    stack.callback(remove_worktree, path)
    git("worktree", "add", "--quiet", "--detach", path, commit)
    say(f"{name} is {commit[:12]}")
    if not (path / SOURCES).is_dir():
        raise Failure(f"{name} is older than the benchmarks in {SOURCES}")
    return path / SOURCES


def build(tree: Path, profile: str) -> str:
    command = ["cargo", "bench", "--quiet", "--locked", "--profile", profile, "--bench", BENCH, "--no-run"]
    command += ["--message-format", "json-render-diagnostics"]
    environment = os.environ | {"CARGO_TARGET_DIR": str(WORK / "build")}
    run = subprocess.run(command, cwd=tree, env=environment, stdout=subprocess.PIPE, text=True)
    for message in map(json.loads, run.stdout.splitlines()):
        if run.returncode == 0 and message.get("executable") and message["target"]["name"] == BENCH:
            return str(message["executable"])
    raise Failure(f"failed to build the benchmarks in {tree}; see above, and --own-benches")


@contextmanager
def programs(arguments: argparse.Namespace) -> Iterator[dict[str, str]]:
    WORK.mkdir(parents=True, exist_ok=True)
    with (WORK / ".lock").open("w") as lock, ExitStack() as stack:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise Failure(f"another run works in {WORK}") from error
        old, new = check_out(arguments.old, WORK / "a", stack), check_out(arguments.new or "HEAD", WORK / "b", stack)
        if not arguments.own_benches:
            shutil.rmtree(old)
            shutil.copytree(new, old)
        yield {OLD: build(WORK / "a", arguments.profile), OURS: build(WORK / "b", arguments.profile)}


def read(folder: Path) -> Json:
    """Criterion's median of each benchmark."""
    found = {}
    for about in sorted(folder.rglob("new/benchmark.json")):
        median = json.loads(about.with_name("estimates.json").read_text())["median"]
        found[json.loads(about.read_text())["full_id"]] = {"ns": median["point_estimate"]}
    if not found:
        raise Failure("no benchmark has that name")
    return found


def measure(program: str, seconds: float, pattern: str, seconds_max: float) -> Json:
    flags = ["--bench", "--noplot", "--measurement-time", seconds, "--warm-up-time", max(0.1, seconds / 4)]
    with temporary_directory(WORK) as folder:
        os.environ["CRITERION_HOME"] = str(folder)
        cores = "0" if shutil.which("taskset") else None
        output_of(program, *flags, *([pattern] if pattern else []), cores=cores, timeout=seconds_max)
        return {"rows": read(folder)}
