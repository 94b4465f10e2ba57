"""Builds or fetches the programs that a benchmark was not given."""

import shutil
import subprocess
from argparse import Namespace
from pathlib import Path

from .machine import ROOT, TARGET, Failure, say

REFERENCE = "etcd 3.7.5"
ETCD_TOOLS = TARGET / "reference"


def built(arguments: Namespace, package: str) -> Path:
    """The package's main program. Its other programs are beside it."""
    if not shutil.which("cargo"):
        raise Failure(f"cargo is not installed, and {package} is built with it; or pass its path, see --help")
    # Always together, since another selection has other features, and compiles the dependencies again.
    selection = ["-p", package] if package == "ringctl" else ["-p", "ringd", "-p", "ringd-bench"]
    say(f"building {package}")
    profile = [] if arguments.debug else ["--release"]
    subprocess.run(["cargo", "build", "--quiet", "--locked", *profile, *selection], cwd=ROOT, check=True)
    return TARGET / ("debug" if arguments.debug else "release") / package


def tool(name: str) -> Path:
    """A program from scripts/setup-tests."""
    if subprocess.run([ROOT / "scripts/setup-tests", name]).returncode != 0:
        raise Failure(f"failed to set up {name}; see above, or --help for how to pass a program of yours")
    return TARGET / name / name


def require(path: Path) -> Path:
    if not path.is_file():
        build = "cargo build --release -p ringd -p ringd-bench -p ringctl"
        command = "scripts/setup-tests reference" if path.parent == ETCD_TOOLS else build
        raise Failure(f"{path} does not exist; run `{command}`, or see --help")
    return path
