"""A tarball and images with the file names, paths and defaults of etcd's, for installers that expect etcd."""

import re
from collections.abc import Mapping
from pathlib import Path

import image
from archive import Archive, compressed
from debian import ARCHITECTURES

REPOSITORY = "etcd"
# The suffix of tags like those of registry.k8s.io/etcd. Raise it for each release with the same etcd version: kubeadm
# upgrades only to a higher tag.
IMAGE_REVISION = 4
# Each name with the program behind it. ringctl acts as etcdctl or etcdutl under those names.
NAMES = {"etcd": "ringd", "etcdctl": "ringctl", "etcdutl": "ringctl", "ringctl": "ringctl"}
BIN = "usr/local/bin"
FILES = image.FILES | {
    "etc/passwd": "root:x:0:0:root:/root:/sbin/nologin\nnobody:x:65534:65534::/:/sbin/nologin\n",
    "etc/group": "root:x:0:\nnobody:x:65534:\n",
}
# As in etcd's image. There is no ETCD_DATA_DIR and no volume: installers pass their own.
CONFIG = {
    "User": "0",
    "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
    "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
    "Cmd": [f"/{BIN}/etcd"],
    "WorkingDir": "/var/lib/etcd",
}


def etcd_version(root: Path) -> str:
    """The etcd version that the server reports. Read from the source, since a cross-compiled binary cannot be run."""
    source = root / "src/config/lib.rs"
    found = re.search(r'^pub const ETCD_VERSION: &str = "([0-9.]+)";$', source.read_text(), re.MULTILINE)
    if not found:
        raise ValueError(f"{source} does not define ETCD_VERSION")
    return found[1]


def tarball(name: str, programs: Mapping[str, bytes], texts: Mapping[str, bytes], time: int) -> bytes:
    """The programs are copies and not links, because installers extract single files."""
    archive = Archive(time)
    for file, program in NAMES.items():
        archive.add(f"{name}/{file}", programs[program], 0o755)
    for file, content in texts.items():
        archive.add(f"{name}/{file}", content)
    return compressed(archive.finish(), time)


def root_file_system(programs: Mapping[str, bytes], system: Mapping[str, bytes], time: int) -> bytes:
    """The image's only layer. The programs are hard links, because `docker cp` does not follow a symbolic link."""
    files = Archive(time)
    for name, content in sorted(system.items()):
        files.add(name, content, 0o755 if ".so" in name or name.startswith("usr/bin/") else 0o644)
    for name, text in FILES.items():
        files.add(name, text.encode())
    first_names: dict[str, str] = {}
    for name, program in NAMES.items():
        path = f"{BIN}/{name}"
        if first_names.setdefault(program, path) == path:
            files.add(path, programs[program], 0o755)
        else:
            files.add_link(path, first_names[program], is_hard=True)
    if "usr/bin/bash" in system:
        files.add_link("usr/bin/sh", "bash")
        files.add_link("bin", "usr/bin")
    for directory, mode in {"root": 0o700, "var/etcd": 0o755, "var/lib/etcd": 0o755}.items():
        files.add_directory(directory, mode)
    for directory in image.TEMPORARY_DIRECTORIES:
        files.add_directory(directory, 0o1777)
    return files.finish()


def packages(
    versions: tuple[str, str],
    architecture: str,
    programs: Mapping[str, bytes],
    texts: Mapping[str, bytes],
    system: Mapping[str, bytes],
    shell: Mapping[str, bytes] | None,
    time: int,
) -> dict[str, bytes]:
    """The packages by file name. `versions` are etcd's and ringd's. Without `shell`, that image is left out."""
    etcd, ringd = versions
    platform = ARCHITECTURES[architecture]
    name = f"etcd-v{etcd}-linux-{platform}"
    made = {f"{name}.tar.gz": tarball(name, programs, texts, time)}
    config = CONFIG | {"Labels": {"org.opencontainers.image.title": "ringd", "org.opencontainers.image.version": ringd}}
    variants = {"": system} | ({"-shell": {**system, **shell}} if shell else {})
    for suffix, files in variants.items():
        tags = [f"{etcd}-{IMAGE_REVISION}{suffix}", f"v{etcd}{suffix}"]
        layer = root_file_system(programs, files, time)
        made[f"etcd-v{etcd}{suffix}-image-{platform}.tar"] = image.assemble(
            REPOSITORY, tags, architecture, config, layer, time
        )
    return made
