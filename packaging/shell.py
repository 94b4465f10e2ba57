"""The files that the image with a shell adds: Debian's bash, coreutils, grep and sed, with libraries and licences."""

import shutil
from collections.abc import Sequence
from pathlib import Path, PurePosixPath

import system
from debian import ARCHITECTURES
from mirror import Binary, Mirror

PROGRAM_PACKAGES = ("bash", "coreutils", "grep", "sed")
PROGRAM_DIRECTORIES = ("usr/bin", "usr/sbin")
# Users' scripts may use any option of an earlier image's tools, so this is the newest stable release.
RELEASE = "13"
LIBRARIES = {
    "libacl1": ("libacl.so.1",),
    "libattr1": ("libattr.so.1",),
    # Programs that users add to the image may need more of glibc than these tools do.
    "libc6": ("libc.so.6", "libdl.so.2", "libm.so.6", "libpthread.so.0", "libresolv.so.2", "librt.so.1"),
    "libcap2": ("libcap.so.2",),
    "libgmp10": ("libgmp.so.10",),
    "libpcre2-8-0": ("libpcre2-8.so.0",),
    "libselinux1": ("libselinux.so.1",),
    "libssl3t64": ("libcrypto.so.3",),
    "libsystemd0": ("libsystemd.so.0",),
    "libtinfo6": ("libtinfo.so.6",),
    "libzstd1": ("libzstd.so.1",),
    "zlib1g": ("libz.so.1",),
}
LOADERS = ("usr/lib64/ld-linux-x86-64.so.2", "usr/lib/ld-linux-aarch64.so.1")
# The licences to which the copyright files refer, and the release, by which scanners choose advisories.
BASE_FILES = ("usr/share/common-licenses/", "etc/os-release", "etc/debian_version")
LOCAL_PROGRAMS = ("bash", "cat", "env", "grep", "sed", "sleep")

SOURCES_FILE = "usr/share/licenses/SOURCES"
SOURCES_NOTICE = """\
The shell, its tools and their libraries are unmodified files of Debian's packages.
Their licences are in /usr/share/doc. The file {archive}, which is
released with this image, contains these source packages:

"""


def fetch(mirror: Mirror, architecture: str) -> list[Binary]:
    names = (*PROGRAM_PACKAGES, *LIBRARIES, "base-files")
    return [mirror.binary(name, ARCHITECTURES[architecture], RELEASE) for name in names]


def path_in_image(package: str, name: str) -> str | None:
    """Where a file of a package goes, or `None` if the image does without it."""
    path = PurePosixPath(name)
    if package in PROGRAM_PACKAGES and str(path.parent) in PROGRAM_DIRECTORIES:
        return f"usr/bin/{path.name}"
    # Programs name their loader without /usr, and the image has no links for that.
    if name in LOADERS:
        return name.removeprefix("usr/")
    is_library = path.name in LIBRARIES.get(package, ())
    return name if is_library or name == f"usr/share/doc/{package}/copyright" or name.startswith(BASE_FILES) else None


def status(package: Binary) -> bytes:
    """The package's entry in dpkg's database, from which scanners learn what an image contains."""
    source = package.sources[0]
    fields = {
        "Package": package.name,
        "Status": "install ok installed",
        "Architecture": package.architecture,
        "Source": f"{source.name} ({source.version})",
        "Version": package.version,
    }
    return "".join(f"{field}: {value}\n" for field, value in fields.items()).encode()


def files(packages: Sequence[Binary], sources_archive: str) -> dict[str, bytes]:
    """The files by their paths in the image."""
    found = {}
    for package in packages:
        found[f"var/lib/dpkg/status.d/{package.name}"] = status(package)
        for name, content in package.files.items():
            if path := path_in_image(package.name, name):
                found[path] = content
    sources = sorted({source for package in packages for source in package.sources})
    notice = SOURCES_NOTICE.format(archive=sources_archive) + "".join(f"{source}\n" for source in sources)
    return found | {SOURCES_FILE: notice.encode()}


def of_this_machine() -> dict[str, bytes]:
    """This machine's shell and a few tools, for tests that must not download anything."""
    programs = [Path(shutil.which(name) or name) for name in LOCAL_PROGRAMS]
    libraries: dict[str, bytes] = system.of_this_machine(programs)
    return libraries | {f"usr/bin/{program.name}": program.read_bytes() for program in programs}
