"""A container image, written without a container engine.

The file is an OCI image layout as a tar, with docker's older `manifest.json` in it, as `docker save` writes them:
`docker load`, `podman load` and `skopeo` take it.
"""

import datetime
import hashlib
import json
from collections.abc import Mapping, Sequence

from archive import Archive, compressed
from debian import ARCHITECTURES

# As Debian's `useradd --system` gives them out. A number, for only of one does Kubernetes know that it isn't root.
USER = 999
DATA = "var/lib/ringd"
# No image is published, and the names on Docker Hub are not ours. The domain `invalid` never resolves (RFC 6761), so a
# node that has not loaded the image cannot pull somebody else's.
REGISTRY = "ringd.invalid"
TEMPORARY_DIRECTORIES = ("tmp", "var/tmp")
FILES = {
    "etc/passwd": f"root:x:0:0::/:/sbin/nologin\nringd:x:{USER}:{USER}::/{DATA}:/sbin/nologin\n",
    "etc/group": f"root:x:0:\nringd:x:{USER}:\n",
    # Engines put their own in its place.
    "etc/hosts": "127.0.0.1 localhost\n::1 localhost\n",
    # Without it glibc would ask the network before that file.
    "etc/nsswitch.conf": "hosts: files dns\n",
}


class Layout:
    """An image layout in the making: blobs by their checksum."""

    def __init__(self, time: int) -> None:
        self._archive = Archive(time)

    def add(self, kind: str, content: bytes) -> dict:
        """Adds a blob, and returns its descriptor."""
        digest = hashlib.sha256(content).hexdigest()
        self._archive.add(f"blobs/sha256/{digest}", content)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    def add_json(self, kind: str, content: dict) -> dict:
        """Adds a blob of JSON, and returns its descriptor."""
        return self.add(kind, json.dumps(content).encode())

    def finish(self, repository: str, tags: Sequence[str], manifest: dict, config: dict, layer: dict) -> bytes:
        """The whole file, which names the image `REGISTRY/REPOSITORY:TAG` for each tag."""
        names = [f"{REGISTRY}/{repository}:{tag}" for tag in tags]
        manifests = [
            {
                **manifest,
                "annotations": {
                    "io.containerd.image.name": name,
                    "org.opencontainers.image.ref.name": tag,
                },
            }
            for name, tag in zip(names, tags, strict=True)
        ]
        config_path, layer_path = (f"blobs/{each['digest'].replace(':', '/')}" for each in (config, layer))
        files = {
            "oci-layout": {"imageLayoutVersion": "1.0.0"},
            "index.json": {"schemaVersion": 2, "manifests": manifests},
            "manifest.json": [{"Config": config_path, "RepoTags": names, "Layers": [layer_path]}],
        }
        for file, content in files.items():
            self._archive.add(file, json.dumps(content).encode())
        return self._archive.finish()


def image(
    version: str, architecture: str, programs: Mapping[str, bytes], system: Mapping[str, bytes], time: int
) -> bytes:
    """An image of the programs, and of the files that they need of a system, libraries above all."""
    files = Archive(time)
    for name, content in sorted(system.items()):
        files.add(name, content, 0o755 if ".so" in name else 0o644)
    for name, text in FILES.items():
        files.add(name, text.encode())
    for name, content in programs.items():
        files.add(f"usr/bin/{name}", content, 0o755)
    files.add_directory(DATA, 0o700, USER)
    for directory in TEMPORARY_DIRECTORIES:
        files.add_directory(directory, 0o1777)
    settings = {
        "User": f"{USER}:{USER}",
        "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
        "Env": ["PATH=/usr/bin", f"ETCD_DATA_DIR=/{DATA}"],
        "Entrypoint": ["ringd"],
        "Volumes": {f"/{DATA}": {}},
        "Labels": {"org.opencontainers.image.version": version},
    }
    return assemble("ringd", [version], architecture, settings, files.finish(), time)


def assemble(
    repository: str, tags: Sequence[str], architecture: str, settings: Mapping[str, object], content: bytes, time: int
) -> bytes:
    """An image of one layer, the tar file `content`, whose containers start with `settings`."""
    created = datetime.datetime.fromtimestamp(time, datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    layout = Layout(time)
    layer = layout.add("layer.v1.tar+gzip", compressed(content, time))
    config = layout.add_json("config.v1+json", {
        "created": created,
        "architecture": ARCHITECTURES[architecture],
        "os": "linux",
        "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(content).hexdigest()}"]},
        "history": [{"created": created, "created_by": "scripts/package"}],
    })
    manifest = layout.add_json("manifest.v1+json", {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": [layer],
    })
    platform = {"architecture": ARCHITECTURES[architecture], "os": "linux"}
    return layout.finish(repository, tags, {**manifest, "platform": platform}, config, layer)
