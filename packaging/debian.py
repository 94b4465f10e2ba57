"""A Debian package, written without Debian's tools."""

import hashlib
from collections.abc import Mapping, Sequence
from pathlib import Path

from archive import Archive, compressed

HERE = Path(__file__).resolve().parent
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}

CONTROL = """\
Package: ringd
Version: {version}
Architecture: {architecture}
Maintainer: the ringd authors <ringd@localhost>
Installed-Size: {kilobytes}
Depends: init-system-helpers, passwd
Recommends: ca-certificates
{built_using}Section: database
Priority: optional
Description: etcd v3 server for large Kubernetes clusters
 It speaks etcd's gRPC API and peer protocol, and takes etcd's flags. ringctl,
 for its backups and files, comes with it.
"""


def package(
    version: str,
    architecture: str,
    programs: Mapping[str, bytes],
    documents: Mapping[str, bytes],
    time: int,
    built_using: Sequence[str] = (),
) -> bytes:
    """An `ar` archive of its format's version, what the package says of itself, and its files.

    `built_using` are the source packages that were linked into the programs, each as `NAME (= VERSION)`.
    """
    files = {f"usr/bin/{name}": (content, 0o755) for name, content in programs.items()}
    files["usr/lib/systemd/system/ringd.service"] = ((HERE / "ringd.service").read_bytes(), 0o644)
    for unit in ("ringd-backup.service", "ringd-replicate.service"):
        files[f"usr/lib/systemd/system/{unit}"] = ((HERE / unit).read_bytes(), 0o644)
    files["etc/default/ringd"] = ((HERE / "ringd.default").read_bytes(), 0o644)
    for name, content in documents.items():
        files[f"usr/share/doc/ringd/{name}"] = (content, 0o644)
    # Debian requires this name.
    files["usr/share/doc/ringd/copyright"] = (documents["LICENSE"], 0o644)
    data = Archive(time)
    for name, (content, mode) in sorted(files.items()):
        data.add(name, content, mode)

    control = Archive(time)
    kilobytes = sum(len(content) for content, _ in files.values()) // 1024
    control.add("control", CONTROL.format(
        version=version, architecture=ARCHITECTURES[architecture], kilobytes=kilobytes,
        built_using=f"Built-Using: {', '.join(built_using)}\n" if built_using else "",
    ).encode())
    control.add("conffiles", b"/etc/default/ringd\n")
    control.add("md5sums", "".join(
        f"{hashlib.md5(content).hexdigest()}  {name}\n" for name, (content, _) in sorted(files.items())
    ).encode())
    for script in ("postinst", "prerm", "postrm"):
        control.add(script, (HERE / script).read_bytes(), 0o755)

    members = {
        "debian-binary": b"2.0\n",
        "control.tar.gz": compressed(control.finish(), time),
        "data.tar.gz": compressed(data.finish(), time),
    }
    archive = b"!<arch>\n"
    for name, content in members.items():
        archive += f"{name:<16}{time:<12}{0:<6}{0:<6}{100644:<8}{len(content):<10}`\n".encode()
        archive += content + b"\n" * (len(content) % 2)
    return archive
