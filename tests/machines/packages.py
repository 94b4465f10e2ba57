"""Fetches Debian's packages from this host's mirror, and unpacks them into a cache. Nothing is installed."""

import lzma
import os
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

USER_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
CACHE = Path(os.environ.get("RINGD_CACHE") or USER_CACHE / "ringd") / "machines"
MODULES = "crc32c_generic virtio_pci virtio_console virtio_blk loop ext4 xfs btrfs sd_mod scsi_debug".split()


def output(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


@dataclass(frozen=True)
class Suite:
    name: str
    architecture: str

    def directory(self) -> Path:
        return CACHE / f"{self.name}-{self.architecture}"

    def apt(self, program: str, *arguments: str, cwd: Path | None = None) -> str:
        """Runs apt with sources, lists and locks of its own, so it needs no root."""
        state = self.directory() / "apt"
        options = {
            "Dir::State::Lists": state / "lists",
            "Dir::State::Status": "/dev/null",
            "Dir::Cache": state,
            "Dir::Cache::pkgcache": "pkgcache.bin",
            "Dir::Etc::SourceList": state / "sources.list",
            "Dir::Etc::SourceParts": "/dev/null",
            "APT::Architecture": self.architecture,
            "APT::Architectures": self.architecture,
        }
        return output(program, *(f"-o{name}={value}" for name, value in options.items()), *arguments, cwd=cwd)

    def update(self) -> None:
        state = self.directory() / "apt"
        (state / "lists/partial").mkdir(parents=True, exist_ok=True)
        mirrors = output("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
        if not mirrors:
            raise RuntimeError("apt knows no mirror of Debian; run `apt-get update` on a Debian host")
        options = "target=Packages signed-by=/usr/share/keyrings/debian-archive-keyring.gpg"
        (state / "sources.list").write_text(f"deb [{options}] {mirrors[0]} {self.name} main\n")
        self.apt("apt-get", "update", "--error-on=any")

    def unpack(self, packages: list[str], scratch: Path) -> Path:
        self.apt("apt-get", "download", *packages, cwd=scratch)
        for package in scratch.glob("*.deb"):
            output("dpkg-deb", "--extract", package, scratch / "root")
        return scratch / "root"

    def files(self, *packages: str) -> Path:
        """A directory with the contents of the packages."""
        cached = self.directory() / "+".join(packages)
        if not cached.exists():
            self.update()
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                self.unpack(list(packages), Path(scratch)).rename(cached)
        return cached


@dataclass(frozen=True)
class Kernel:
    suite: Suite
    metapackage: str

    def files(self) -> Path:
        """A directory with `vmlinuz` and `modules`."""
        cached = self.suite.directory() / self.metapackage
        if not cached.exists():
            self.suite.update()
            needed = self.suite.apt("apt-cache", "depends", "--important", "--recurse", self.metapackage)
            packages = re.findall(r"^linux-(?:image|binary|modules)-\d\S*(?<!-unsigned)$", needed, re.MULTILINE)
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                root = self.suite.unpack(packages, Path(scratch))
                kept = Path(scratch, "kept")
                copy_modules(root, kept / "modules")
                shutil.copy(next(root.rglob("vmlinuz*")), kept / "vmlinuz")
                kept.rename(cached)
        return cached


def copy_modules(root: Path, directory: Path) -> None:
    """Copies MODULES and their dependencies. Each `NAME.order` lists the files to load, or none if it is built in."""
    paths = {path.name.split(".")[0].replace("-", "_"): path for path in root.rglob("*.ko*")}
    directory.mkdir(parents=True)

    def copy(name: str) -> list[str]:
        if name not in paths:
            return []
        content = paths[name].read_bytes()
        if paths[name].suffix == ".xz":
            content = lzma.decompress(content)
        (directory / f"{name}.ko").write_bytes(content)
        needed = b",".join(re.findall(rb"\0depends=([^\0]*)", content)).decode().replace("-", "_").split(",")
        return [file for dependency in needed for file in copy(dependency)] + [name]

    for name in MODULES:
        (directory / f"{name}.order").write_text(" ".join(copy(name)))
