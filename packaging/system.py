"""What an image has of a system besides ringd: the public CA certificates.

As a program, `system.py DIRECTORY`, it fetches them, and needs py-rattler.
"""

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

# A package of conda-forge, which keeps every build.
CERTIFICATES_PACKAGE = "ca-certificates ==2026.10.18 hbd8a1cb_0"
CERTIFICATES = "etc/ssl/certs/ca-certificates.crt"


async def fetch(directory: Path) -> None:
    """Fetches the package, and installs it in a directory."""
    import rattler

    found = await rattler.Gateway().query(["conda-forge"], ["noarch"], [CERTIFICATES_PACKAGE], recursive=False)
    records = [record for of_spec in found for record in of_spec]
    if len(records) != 1:
        sys.exit(f"conda-forge has {len(records)} packages for {CERTIFICATES_PACKAGE}")
    await rattler.install(records, target_prefix=directory, show_progress=False)


def fetched(directory: Path) -> dict[str, bytes]:
    """The files of an image, by their paths there, from the directory that `fetch` made."""
    return {CERTIFICATES: (directory / "ssl/cacert.pem").read_bytes()}


def of_this_machine(programs: list[Path]) -> dict[str, bytes]:
    """The libraries that programs of this machine load. An image has no loader cache, so they go beside libc."""
    # ldd fails for a static program.
    loaded = subprocess.run(["ldd", *programs], check=False, stdout=subprocess.PIPE, text=True).stdout
    libraries = dict(re.findall(r"^\s+([^/\s]+) => (/\S+) \(0x", loaded, re.MULTILINE))
    places = {Path(libraries["libc.so.6"]).with_name(name): path for name, path in libraries.items()}
    places |= {Path(loader): loader for loader in re.findall(r"^\s+(/\S+) ", loaded, re.MULTILINE)}
    return {str(place.relative_to("/")): Path(path).read_bytes() for place, path in places.items()}


def exit_after_fetch(code: int) -> NoReturn:
    """Skips the interpreter's finalization, during which a thread of py-rattler can abort the process."""
    sys.stderr.flush()
    os._exit(code)


if __name__ == "__main__":
    asyncio.run(fetch(Path(sys.argv[1])))
    exit_after_fetch(0)
