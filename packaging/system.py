"""What an image has of a system besides ringd: the public CA certificates, and with a shell also glibc.

As a program, `system.py ARCHITECTURE DIRECTORY`, it fetches them, and needs py-rattler.
"""

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

GLIBC = "2.28"
# Packages of conda-forge, which keeps every build.
GLIBC_PACKAGES = {
    "x86_64": f"sysroot_linux-64 =={GLIBC} h4ee821c_9",
    "aarch64": f"sysroot_linux-aarch64 =={GLIBC} h585391f_9",
}
CERTIFICATES_PACKAGE = "ca-certificates ==2026.10.18 hbd8a1cb_0"

LOADERS = {"x86_64": "lib64/ld-linux-x86-64.so.2", "aarch64": "lib/ld-linux-aarch64.so.1"}
# The last three find hosts by name.
LIBRARIES = (
    "libc.so.6", "libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1",
    "libnss_dns.so.2", "libnss_files.so.2", "libresolv.so.2",
)
CERTIFICATES = "etc/ssl/certs/ca-certificates.crt"
GLIBC_LICENCES = ("usr/share/licenses/glibc/COPYING.LIB", "usr/share/licenses/glibc/LICENSES")


async def fetch(architecture: str, directory: Path) -> None:
    """Fetches the packages, and installs them in a directory."""
    import rattler

    specs = [GLIBC_PACKAGES[architecture], CERTIFICATES_PACKAGE]
    found = await rattler.Gateway().query(["conda-forge"], ["noarch"], specs, recursive=False)
    records = [record for of_spec in found for record in of_spec]
    if len(records) != len(specs):
        sys.exit(f"conda-forge has {len(records)} packages for {specs}")
    await rattler.install(records, target_prefix=directory, show_progress=False)


def fetched(architecture: str, directory: Path) -> dict[str, bytes]:
    """The files of an image, by their paths there, from the directory that `fetch` made."""
    root = directory / f"{architecture}-conda-linux-gnu/sysroot"
    loader = LOADERS[architecture]
    files = {loader: root / "lib64" / Path(loader).name, CERTIFICATES: directory / "ssl/cacert.pem"}
    files |= {f"lib64/{name}": root / "lib64" / name for name in LIBRARIES}
    licences = (root / "usr/share/licenses/glibc").iterdir()
    files |= {str(file.relative_to(root)): file for file in licences}
    return {name: file.read_bytes() for name, file in files.items()}


def of_this_machine(programs: list[Path]) -> dict[str, bytes]:
    """The libraries that programs of this machine load, where they have them here."""
    # ldd fails for a static program.
    loaded = subprocess.run(["ldd", *programs], check=False, stdout=subprocess.PIPE, text=True).stdout
    return {name.removeprefix("/"): Path(name).read_bytes() for name in re.findall(r"(/\S+) \(0x", loaded)}


def exit_after_fetch(code: int) -> NoReturn:
    """Skips the interpreter's finalization, during which a thread of py-rattler can abort the process."""
    sys.stderr.flush()
    os._exit(code)


if __name__ == "__main__":
    asyncio.run(fetch(sys.argv[1], Path(sys.argv[2])))
    exit_after_fetch(0)
