"""The files that the image with a shell adds: bash, coreutils, grep and sed, with their libraries and licences.

As a program, `shell.py ARCHITECTURE DIRECTORY` fetches them from conda-forge, which needs py-rattler.
"""

import asyncio
import importlib
import shutil
import sys
from pathlib import Path

import system
from toolchain import PLATFORMS

VERSIONS = {
    "bash": "5.2.37",
    "coreutils": "9.11",
    "grep": "3.12",
    "sed": "4.10",
    "ncurses": "6.6",
    "pcre2": "10.47",
    "readline": "8.3",
}
PROGRAM_PACKAGES = ("bash", "coreutils", "grep", "sed")
LIBRARIES = {"ncurses": "libtinfo.so.6", "pcre2": "libpcre2-8.so.0", "readline": "libreadline.so.8"}
# The exit code of this program if conda-forge, or the mirror in use, lacks a package for the architecture.
UNAVAILABLE = 3
LOCAL_PROGRAMS = ("bash", "cat", "env", "grep", "sed", "sleep")


async def fetch(architecture: str, directory: Path) -> list[str]:
    """Unpacks the newest build of each package into a directory of its name. Returns the packages not found."""
    rattler = importlib.import_module("rattler")
    streaming = importlib.import_module("rattler.package_streaming")
    specs = [f"{name} =={version}" for name, version in VERSIONS.items()]
    found = await rattler.Gateway().query(["conda-forge"], [PLATFORMS[architecture]], specs, recursive=False)
    records = sorted((record for group in found for record in group), key=lambda record: record.build_number)
    newest = {record.name.normalized: record for record in records}
    if missing := sorted(VERSIONS.keys() - newest.keys()):
        return missing
    shutil.rmtree(directory, ignore_errors=True)
    # Installing the packages would write this machine's paths into the binaries, so they are only unpacked.
    for name, record in newest.items():
        await streaming.download_and_extract(rattler.Client(), record.url, directory / name, record.sha256)
    return []


def fetched(directory: Path) -> dict[str, bytes]:
    """The files by their paths in the image, from the directory that `fetch` filled."""
    files = {}
    for package in PROGRAM_PACKAGES:
        for program in (directory / package / "bin").iterdir():
            # The packages' few scripts name an interpreter on the machine that built them.
            if (content := program.read_bytes()).startswith(b"\x7fELF"):
                files[f"usr/bin/{program.name}"] = content
    for package, library in LIBRARIES.items():
        files[f"lib64/{library}"] = (directory / package / "lib" / library).read_bytes()
    for package, version in VERSIONS.items():
        licence = directory / package / "info/licenses/COPYING"
        files[f"usr/share/licenses/{package}-{version}/COPYING"] = licence.read_bytes()
    return files


def of_this_machine() -> dict[str, bytes]:
    """This machine's shell and a few tools, for tests that must not download anything."""
    programs = [Path(shutil.which(name) or name) for name in LOCAL_PROGRAMS]
    files: dict[str, bytes] = system.of_this_machine(programs)
    return files | {f"usr/bin/{program.name}": program.read_bytes() for program in programs}


if __name__ == "__main__":
    if packages := asyncio.run(fetch(sys.argv[1], Path(sys.argv[2]))):
        print(f"conda-forge has no {', '.join(packages)} for {sys.argv[1]}", file=sys.stderr)
    system.exit_after_fetch(UNAVAILABLE if packages else 0)
