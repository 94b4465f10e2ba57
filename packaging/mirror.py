"""Fetches Debian's binary packages and their exact sources. It needs neither apt nor a Debian machine.

Everything under the GPL or the LGPL in a release comes from here, because Debian publishes the source of each binary
package with its patches and build rules. Versions are not pinned: a mirror drops one when an update replaces it.
"""

import functools
import hashlib
import io
import itertools
import lzma
import posixpath
import re
import shutil
import subprocess
import tarfile
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

ARCHIVE = "https://deb.debian.org/debian"
SECURITY = "https://deb.debian.org/debian-security"
# The suites of each release, with the URLs that their paths start from.
Releases = Mapping[str, Sequence[tuple[str, str]]]
RELEASES: Releases = {
    "12": ((ARCHIVE, "bookworm"), (ARCHIVE, "bookworm-updates"), (SECURITY, "bookworm-security")),
    "13": ((ARCHIVE, "trixie"), (ARCHIVE, "trixie-updates"), (SECURITY, "trixie-security")),
}
# The release whose glibc the static programs contain.
RELEASE = "12"
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
TIMEOUT_SECONDS = 120


class MirrorError(Exception):
    """A file is missing, or is not the one that Debian has published."""


@dataclass(frozen=True, order=True)
class Source:
    name: str
    version: str

    def __str__(self) -> str:
        """The form in the field Built-Using."""
        return f"{self.name} (= {self.version})"


@dataclass(frozen=True)
class Binary:
    name: str
    version: str
    architecture: str
    # Its own source, and then those of other packages that were linked into it.
    sources: tuple[Source, ...]
    # The contents by path. A link within the package has the content of its target.
    files: dict[str, bytes]


def version_key(version: str) -> list[list[int]]:
    """Sorts versions as dpkg does: runs of digits by value, `~` before the end, and letters before other characters."""
    epoch, _, rest = version.partition(":") if ":" in version else ("0", "", version)
    upstream, _, revision = rest.rpartition("-") if "-" in rest else (rest, "", "0")
    key = [[int(epoch)]]
    for part in (upstream, revision):
        weights = []
        for text, digits in re.findall(r"(\D*)(\d*)", part):
            weights += [-1 if each == "~" else ord(each) + (0 if each.isalpha() else 256) for each in text]
            weights += [0, int(digits or 0)]
        key.append(weights)
    return key


def unpack(package: bytes) -> dict[str, bytes]:
    """The files of a .deb, which is an `ar` archive with a header of 60 bytes before each member."""
    offset = len(b"!<arch>\n")
    while not package.startswith(b"data.tar", offset):
        size = int(package[offset + 48 : offset + 58])
        offset += 60 + size + size % 2
    data = package[offset + 60 :][: int(package[offset + 48 : offset + 58])]
    files, links = {}, {}
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        for member in archive:
            name = posixpath.normpath(member.name)
            if member.issym():
                links[name] = posixpath.normpath(posixpath.join(posixpath.dirname(name), member.linkname)).lstrip("/")
            elif content := archive.extractfile(member):
                files[name] = content.read()
    return files | {name: files[target] for name, target in links.items() if target in files}


def download(url: str) -> bytes:
    try:
        with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
            return bytes(response.read())
    except OSError as error:
        raise MirrorError(f"failed to fetch {url}: {error}") from error


def signed_text(message: bytes, keyring: Path) -> bytes:
    result = subprocess.run(
        ["gpgv", f"--keyring={keyring}", "--status-fd=2", "--output=-"], input=message, capture_output=True
    )
    # Debian signs with several keys, and gpgv fails unless it knows them all. One is enough, as it is for apt.
    if not re.search(rb"^\[GNUPG:\] GOODSIG ", result.stderr, re.MULTILINE):
        raise MirrorError(f"a release file has no valid signature of a key in {keyring}")
    return result.stdout


class Mirror:
    """Checks every file against the release files. Those are checked by TLS, and by gpgv if the keyring exists."""

    def __init__(self, cache: Path, releases: Releases = RELEASES, keyring: Path = KEYRING) -> None:
        self._cache = cache
        self._releases = releases
        self._keyring = keyring
        # Each is read once, so that an update during a long build cannot separate a package from its source.
        self._release = functools.cache(self._read_release)
        self._index = functools.cache(self._read_index)

    def binary(self, name: str, architecture: str, release: str = RELEASE) -> Binary:
        """The newest version of a package, for an architecture by Debian's name."""
        entries = list(self._entries(release, f"binary-{architecture}/Packages.xz", name))
        if not entries:
            raise MirrorError(f"Debian {release} has no package {name} for {architecture}")
        base, fields = max(entries, key=lambda entry: version_key(entry[1]["Version"]))
        # The field names a version only if that differs from the binary package's, as it does after a rebuild.
        source, _, version = fields.get("Source", name).partition(" ")
        sources = [Source(source, version.strip("()") or fields["Version"])]
        sources += [Source(*each) for each in re.findall(r"([^\s,]+) \(= (\S+)\)", fields.get("Built-Using", ""))]
        files = unpack(self._fetch(f"{base}/{fields['Filename']}", fields["SHA256"]))
        return Binary(name, fields["Version"], architecture, tuple(sources), files)

    def source(self, source: Source) -> dict[str, bytes]:
        """The files of a source package by name: the .dsc, upstream's archives and Debian's changes."""
        entries = (self._entries(release, "source/Sources.xz", source.name) for release in self._releases)
        for base, fields in itertools.chain.from_iterable(entries):
            if fields["Version"] == source.version:
                listed = (line.split() for line in fields["Checksums-Sha256"].splitlines())
                return {name: self._fetch(f"{base}/{fields['Directory']}/{name}", digest) for digest, _, name in listed}
        raise MirrorError(f"Debian has no source package {source}")

    def _entries(self, release: str, index: str, name: str) -> Iterator[tuple[str, dict[str, str]]]:
        """The fields of each version of a package, with the URL that its paths start from."""
        for base, suite in self._releases[release]:
            for paragraph in re.findall(rf"\nPackage: {re.escape(name)}\n(?:.+\n)+", self._index(base, suite, index)):
                fields = re.findall(r"^(\S+):(.*(?:\n .*)*)", paragraph, re.MULTILINE)
                yield base, {field: value.strip() for field, value in fields}

    def _read_release(self, base: str, suite: str) -> str:
        message = download(f"{base}/dists/{suite}/InRelease")
        can_verify = self._keyring.exists() and shutil.which("gpgv")
        return (signed_text(message, self._keyring) if can_verify else message).decode()

    def _read_index(self, base: str, suite: str, index: str) -> str:
        listed = re.search(rf"^ (\w{{64}}) +\d+ main/{re.escape(index)}$", self._release(base, suite), re.MULTILINE)
        if not listed:
            raise MirrorError(f"the release file of {suite} does not list {index}")
        return "\n" + lzma.decompress(self._fetch(f"{base}/dists/{suite}/main/{index}", listed[1])).decode()

    def _fetch(self, url: str, digest: str) -> bytes:
        cached = self._cache / digest
        if cached.exists() and hashlib.sha256(content := cached.read_bytes()).hexdigest() == digest:
            return content
        content = download(url)
        if hashlib.sha256(content).hexdigest() != digest:
            raise MirrorError(f"{url} has a wrong checksum; if the mirror is being updated, try again later")
        self._cache.mkdir(parents=True, exist_ok=True)
        cached.write_bytes(content)
        return content
