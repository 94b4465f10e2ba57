"""Writes the node's images without a registry: `images.py DIRECTORY`. ringd's have the layout of the packages."""

import gzip
import sys
from pathlib import Path
from unittest import mock

import archive
import etcd_layout
import image
import system
from tools import RINGCTL, RINGD, ROOT, TARGET, VERSION, run

TOOLS = TARGET / "kubelet"
ARCHITECTURE = run("uname", "-m").strip()
TIME = 1_700_000_000
# The names and tags that kubeadm expects. The controller manager is 1.33's nevertheless.
KUBERNETES_IMAGES = {
    "pause:3.10.1": ("busybox", "sleep", "2147483647"),
    "coredns:v1.12.1": ("coredns",),
    "kube-apiserver:v1.34.3": ("kube-apiserver",),
    "kube-controller-manager:v1.34.3": ("kube-controller-manager",),
    "kube-scheduler:v1.34.3": ("kube-scheduler",),
    "etcd:3.6.14-0": ("etcd",),
}
ETCD = TARGET / "etcd-3.6/reference"


# With a registry of their own, kubeadm finds ringd's image only if the manual's configuration names it.
@mock.patch.object(image, "REGISTRY", "kubernetes.invalid")
def write_kubernetes_images(directory: Path) -> None:
    libraries = system.of_this_machine([TOOLS / "bin/kubelet", ETCD])
    for reference, command in KUBERNETES_IMAGES.items():
        files = archive.Archive(TIME)
        program = f"bin/{command[0]}"
        source = ETCD if command == ("etcd",) else TOOLS / program
        for path, content in (libraries | {program: source.read_bytes()}).items():
            files.add(path, content, 0o755)
        name, tag = reference.split(":")
        settings = {"Env": ["PATH=/bin"], "Entrypoint": command}
        (directory / name).write_bytes(image.assemble(name, [tag], ARCHITECTURE, settings, files.finish(), TIME))


def main(work: Path) -> None:
    # Compression would take minutes.
    image.compressed = archive.compressed = etcd_layout.compressed = lambda content, _: gzip.compress(content, 0)
    for name in ("images", "packages", "bin"):
        (work / name).mkdir()
    write_kubernetes_images(work / "images")
    programs = {}
    for name, path in {"ringd": RINGD, "ringctl": RINGCTL}.items():
        run("strip", "--strip-debug", "-o", work / "bin" / name, path)
        programs[name] = (work / "bin" / name).read_bytes()
    files = system.of_this_machine([RINGD, RINGCTL])
    files[system.CERTIFICATES] = Path("/", system.CERTIFICATES).read_bytes()
    (work / "images/ringd").write_bytes(image.image(VERSION, ARCHITECTURE, programs, files, TIME))
    etcd = etcd_layout.etcd_version(ROOT)
    packages = etcd_layout.packages((etcd, VERSION), ARCHITECTURE, programs, {}, files, None, TIME)
    [store] = (name for name in packages if "-image-" in name)
    # The manual names the file for amd64.
    (work / "packages" / store.replace("arm64", "amd64")).write_bytes(packages[store])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
