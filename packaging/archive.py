"""Tar files that are the same for the same commit."""

import gzip
import io
import os
import tarfile
from pathlib import PurePosixPath

# The tests package large debug builds, and lower this.
GZIP_LEVEL = int(os.environ.get("RINGD_GZIP_LEVEL", "6"))


class Archive:
    """A tar file: of root's, if not said otherwise, and as old as the commit."""

    def __init__(self, time: int) -> None:
        self.time = time
        self._bytes = io.BytesIO()
        self._tar = tarfile.open(fileobj=self._bytes, mode="w", format=tarfile.GNU_FORMAT)
        self._directories = {"."}

    def add(self, name: str, content: bytes, mode: int = 0o644) -> None:
        """Adds a file, and before it the directories that it is in."""
        self._add_parents(name)
        self._add(name, content, mode, tarfile.REGTYPE, 0)

    def add_directory(self, name: str, mode: int = 0o755, owner: int = 0) -> None:
        """Adds a directory that belongs to a user and the group of the same number."""
        self._add_parents(name)
        self._directories.add(name)
        self._add(f"{name}/", b"", mode, tarfile.DIRTYPE, owner)

    def add_link(self, name: str, target: str, is_hard: bool = False) -> None:
        """Adds a symbolic link, or a hard link to an executable that was added before."""
        self._add_parents(name)
        self._add(name, b"", 0o755, tarfile.LNKTYPE if is_hard else tarfile.SYMTYPE, 0, target)

    def finish(self) -> bytes:
        """The whole file, to which nothing can be added any more."""
        self._tar.close()
        return self._bytes.getvalue()

    def _add_parents(self, name: str) -> None:
        for directory in reversed(PurePosixPath(name).parents):
            if str(directory) not in self._directories:
                self.add_directory(str(directory))

    def _add(self, name: str, content: bytes, mode: int, kind: bytes, owner: int, target: str = "") -> None:
        entry = tarfile.TarInfo(name)
        entry.linkname = target
        entry.size, entry.mode, entry.mtime, entry.type = len(content), mode, self.time, kind
        entry.uid = entry.gid = owner
        entry.uname = entry.gname = "" if owner else "root"
        self._tar.addfile(entry, io.BytesIO(content))


def compressed(content: bytes, time: int) -> bytes:
    """As `gzip` writes it, without the name of a file."""
    return gzip.compress(content, compresslevel=GZIP_LEVEL, mtime=time)
