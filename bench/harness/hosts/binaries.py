"""Builds the programs for the hosts, checks that they run there, and copies them."""

import os
import platform
import shutil
import struct
import subprocess
from argparse import Namespace
from dataclasses import dataclass
from pathlib import Path

from ..machine import ROOT, TARGET, Failure, say
from ..process import until
from ..programs import built, tool
from .connection import Host

# By `e_machine` in an ELF header, as `uname -m` names them.
ARCHITECTURES = {62: "x86_64", 183: "aarch64"}
GO_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
ELF_MAGIC, ELF_MACHINE_OFFSET = b"\x7fELF", 18
TRIAL_SECONDS = 30


@dataclass(frozen=True)
class Program:
    # Its file on the hosts, and the option that names a prebuilt one.
    name: str
    option: str
    # With these arguments it prints its help, which has this flag.
    trial: tuple[str, ...]
    flag: str


RINGD = Program("ringd", "ringd", ("--help",), "data-dir")
ETCD = Program("etcd", "etcd", ("--help",), "data-dir")
LOADER = Program("ringd-bench", "loader", ("objects", "--help"), "--resume-watches")
PEER_PROGRAMS = (Program("kine", "kine", ("--help",), "--endpoint"), Program("t4", "t4", ("run", "--help"), "data-dir"))


def architecture_of(path: Path) -> str:
    with path.open("rb") as file:
        header = file.read(ELF_MACHINE_OFFSET + 2)
    if not header.startswith(ELF_MAGIC) or len(header) < ELF_MACHINE_OFFSET + 2:
        raise Failure(f"{path} is not a Linux binary; a script or a wrapper cannot be copied to the hosts")
    (number,) = struct.unpack_from("<H", header, ELF_MACHINE_OFFSET)
    return ARCHITECTURES.get(number, f"ELF machine {number}")


def for_this_machine(arguments: Namespace, program: Program) -> Path:
    given: Path | None = getattr(arguments, program.option)
    if program in PEER_PROGRAMS:
        return given or tool(program.name)
    return given or (tool("reference") if program is ETCD else built(arguments, program.name))


class StaticBuilds:
    """Builds what the options do not name, once for each architecture."""

    def __init__(self, arguments: Namespace) -> None:
        self.arguments = arguments
        self.paths: dict[tuple[str, str], Path] = {}

    def path(self, program: Program, architecture: str) -> Path:
        given: Path | None = getattr(self.arguments, program.option)
        if given:
            return given
        if program in PEER_PROGRAMS:
            if architecture != platform.machine():
                advice = f"pass a static one for {architecture} with --{program.option}, or --no-peers"
                raise Failure(f"{program.name} is built only for this machine's architecture; {advice}")
            return tool(program.name)
        if (program.name, architecture) not in self.paths:
            compiler = "go" if program is ETCD else "cargo"
            advice = f"pass a static {program.name} for {architecture} with --{program.option}"
            if architecture not in GO_ARCHITECTURES:
                raise Failure(f"programs are built only for {' and '.join(GO_ARCHITECTURES)}; {advice}")
            if not shutil.which(compiler):
                raise Failure(f"{compiler} is not installed; install it, or {advice}")
            say(f"building a static {program.name} for {architecture}, which takes minutes the first time")
            paths = [build_etcd(architecture)] if program is ETCD else build_ringd(architecture)
            self.paths |= {(path.name, architecture): path for path in paths}
        return self.paths[program.name, architecture]


def build_ringd(architecture: str) -> list[Path]:
    command = [str(ROOT / "scripts/package"), "--for-bench", architecture]
    return list(map(Path, subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()))


def build_etcd(architecture: str) -> Path:
    """The program of target/reference, without cgo, which would tie it to this machine's C library."""
    path = TARGET / "reference-static" / architecture / ETCD.name
    environment = os.environ | {"CGO_ENABLED": "0", "GOARCH": GO_ARCHITECTURES[architecture]}
    command = ["go", "build", "-mod=readonly", "-o", str(path), "."]
    subprocess.run(command, cwd=ROOT / "tests/reference", env=environment, check=True)
    return path


def check_architecture(host: Host, program: Program, path: Path) -> None:
    if (found := architecture_of(path)) != (wanted := host.facts["architecture"]):
        advice = f"pass another with --{program.option}, or leave that option out to build one"
        raise Failure(f"{host.name} is {wanted}, and {path} is built for {found}; {advice}")


def install(host: Host, program: Program, path: Path) -> None:
    say(f"{host.name}: copying {program.name}, {path.stat().st_size >> 20} MiB")
    host.upload(path, program.name, 0o700)
    try:
        host.call("start", "trial", [f"./{program.name}", *program.trial], host.facts["cpus"][0], {})
        ended = until("it has ended", lambda: host.call("poll")["ended"], seconds=TRIAL_SECONDS, poll=0.02)
        printed = "".join(host.call("read", "trial").values())
        if program.flag not in printed:
            problem = printed.strip()[-500:] or "no output"
            raise Failure(f"it ended with status {ended['trial']}, and printed no help of {program.name}: {problem}")
    except Failure as failure:
        advice = f"--{program.option} needs a static build, and --directory a file system without noexec"
        problem = str(failure).removeprefix(f"{host.name}: ")
        raise Failure(f"{path} does not run on {host.name}: {problem}; {advice}") from None
    host.call("remove", "trial")
