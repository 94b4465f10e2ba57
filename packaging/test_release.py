"""Tests what a release for both architectures has beyond its programs: image indexes, sources and SBOMs.

`python3 packaging/test_release.py` makes one from stand-ins for the programs and for Debian's mirror, and builds
nothing. With `RINGD_PACKAGES=target/packages` it takes the one that scripts/package has made. Needs dpkg and skopeo.
"""

import contextlib
import hashlib
import io
import itertools
import json
import lzma
import os
import re
import runpy
import subprocess
import tarfile
import tempfile
import unittest
from pathlib import Path
from unittest import mock
from urllib.parse import unquote

from test_packages import ROOT, need, run

import shell
import toolchain
from archive import Archive
from debian import ARCHITECTURES
from mirror import RELEASE, Mirror, MirrorError, Source, version_key

ELF_MACHINES = {"x86_64": 62, "aarch64": 183}
# In the stand-in for the mirror, the security suite has the second version of glibc.
OLD_GLIBC, NEW_GLIBC = "2.36-9+deb12u9", "2.36-9+deb12u10"
SHELL_GLIBC = "2.41-12"


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def program(architecture: str, name: str) -> bytes:
    return b"\x7fELF".ljust(18, b"\0") + ELF_MACHINES[architecture].to_bytes(2, "little") + name.encode()


def members(archive: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {member.name: tar.extractfile(member).read() for member in tar if member.isfile() or member.islnk()}


class Suite:
    """A suite of a stand-in for Debian's mirror, in a directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.indexes = {"source/Sources.xz": ""} | {f"binary-{each}/Packages.xz": "" for each in ARCHITECTURES.values()}

    def write(self, path: str, content: bytes) -> str:
        (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / path).write_bytes(content)
        return f" {sha256(content)} {len(content)} "

    def add_source(self, name: str, version: str) -> None:
        files = (f"{name}_{version.partition('-')[0]}.orig.tar.xz", f"{name}_{version}.debian.tar.xz")
        lines = "".join(f"{self.write(f'pool/{file}', file.encode())}{file}\n" for file in files)
        control = f"Source: {name}\nVersion: {version}\nChecksums-Sha256:\n{lines}"
        lines += f"{self.write(f'pool/{name}_{version}.dsc', control.encode())}{name}_{version}.dsc\n"
        entry = f"Package: {name}\nVersion: {version}\nChecksums-Sha256:\n{lines}Directory: pool\n\n"
        self.indexes["source/Sources.xz"] += entry

    def add_binary(self, name: str, version: str, fields: str = "", paths: tuple[str, ...] = ()) -> None:
        for architecture, platform in ARCHITECTURES.items():
            files = Archive(0)
            files.add(f"./usr/share/doc/{name}/copyright", b"Copyright.")
            for path in paths:
                files.add(f"./{path}", b"Licence." if "licenses" in path else program(architecture, path))
            data = files.finish()
            header = f"!<arch>\n{'debian-binary':<48}{4:<10}`\n2.0\n{'data.tar':<48}{len(data):<10}`\n"
            file = f"pool/{name}_{version}_{platform}.deb"
            digest = self.write(file, header.encode() + data).split()[0]
            entry = f"Package: {name}\n{fields}Version: {version}\nFilename: {file}\nSHA256: {digest}\n\n"
            self.indexes[f"binary-{platform}/Packages.xz"] += entry

    def publish(self) -> tuple[str, str]:
        release = "SHA256:\n"
        for name, text in self.indexes.items():
            release += f"{self.write(f'dists/suite/main/{name}', lzma.compress(text.encode(), preset=0))}main/{name}\n"
        self.write("dists/suite/InRelease", release.encode())
        return self.directory.as_uri(), "suite"


def stand_in_mirror(directory: Path, keyring: str = "absent") -> Mirror:
    main, security, newer = (Suite(directory / name) for name in ("main", "security", "newer"))
    for suite, version in ((main, OLD_GLIBC), (security, NEW_GLIBC), (newer, SHELL_GLIBC)):
        suite.add_source("glibc", version)
        for name in ("libc6", "libc6-dev"):
            suite.add_binary(name, version, "Source: glibc\n")
    main.add_binary("base-files", "1.0-1", paths=("usr/share/common-licenses/LGPL-2.1",))
    main.add_binary("linux-libc-dev", "1.0-1")
    for name in {*shell.PROGRAM_PACKAGES, *shell.LIBRARIES, "base-files"} - {"libc6"}:
        newer.add_source(name, "1.0-1")
        if name == "bash":
            fields = "Source: bash (1.0-1)\nBuilt-Using: readline (= 8.2-1)\n"
            newer.add_binary(name, "1.0-1+b2", fields, ("usr/bin/bash",))
        else:
            newer.add_binary(name, "1.0-1")
    newer.add_source("readline", "8.2-1")
    releases = {RELEASE: [main.publish(), security.publish()], shell.RELEASE: [newer.publish()]}
    return Mirror(directory / "cache", releases, directory / keyring)


def package_stand_ins(directory: Path) -> Path:
    """Runs scripts/package without a compiler and without a network."""

    def build(architecture: str, compiler: toolchain.Toolchain, _pgo: bool) -> dict[str, Path]:
        assert f"--sysroot={directory}/glibc-{NEW_GLIBC}-{ARCHITECTURES[architecture]} " in compiler.rustflags
        paths = {name: directory / name for name in ("ringd", "ringctl")}
        for name, path in paths.items():
            path.write_bytes(program(architecture, name))
        return paths

    main = runpy.run_path(str(ROOT / "scripts/package"))["main"]
    main.__globals__.update(TOOLS=directory, build=build, conda_python=Path, certificates=lambda _: {})
    main.__globals__.update(Mirror=lambda _: stand_in_mirror(directory))
    with (
        mock.patch("sys.argv", ["package", f"--output={directory}/packages"]),
        mock.patch.object(toolchain, "choose", return_value=toolchain.Toolchain({})),
        contextlib.redirect_stdout(io.StringIO()),
    ):
        main()
    return directory / "packages"


class Release(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        need("skopeo", "dpkg-deb")
        cls.directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        made = os.environ.get("RINGD_PACKAGES")
        cls.packages = Path(made).resolve() if made else package_stand_ins(cls.directory)
        [archive] = cls.packages.glob("ringd-*-sources.tar")
        cls.version = archive.name.split("-")[1]
        cls.sources = {name.split("/", 1)[1]: content for name, content in members(archive.read_bytes()).items()}
        [index] = cls.packages.glob("etcd-v*[0-9]-image.tar")
        cls.etcd = index.name.split("-")[1]

    def tarball(self, architecture: str) -> dict[str, bytes]:
        files = members((self.packages / f"ringd-{self.version}-linux-{architecture}.tar.gz").read_bytes())
        return {name.split("/", 1)[1]: content for name, content in files.items()}

    def pull(self, image: str, architecture: str) -> dict[str, bytes]:
        """The files that a node of the architecture gets."""
        pulled = Path(tempfile.mkdtemp(dir=self.directory))
        platform = ARCHITECTURES[architecture]
        run("skopeo", "--insecure-policy", f"--override-arch={platform}", "copy", image, f"dir:{pulled}")
        manifest = json.loads((pulled / "manifest.json").read_text())
        config, layer = (pulled / each["digest"].split(":")[1] for each in (manifest["config"], *manifest["layers"]))
        self.assertEqual(json.loads(config.read_text())["architecture"], platform)
        return members(layer.read_bytes())

    def assert_has_source(self, name: str, version: str) -> None:
        control = self.sources[f"debian/{name}_{version.split(':')[-1]}.dsc"].decode()
        listed = re.findall(r"^ (\w{64}) \d+ (\S+)$", control, re.MULTILINE)
        self.assertTrue(listed)
        for digest, file in listed:
            self.assertEqual(sha256(self.sources[f"debian/{file}"]), digest)

    def built_using(self, architecture: str) -> str:
        deb = self.packages / f"ringd_{self.version}_{ARCHITECTURES[architecture]}.deb"
        [version] = re.findall(r"^glibc \(= (\S+)\)$", run("dpkg-deb", "--field", deb, "Built-Using"))
        return version

    def test_each_index_gives_each_architecture_its_own_programs(self) -> None:
        etcd = {"usr/local/bin/etcd": "ringd", "usr/local/bin/etcdctl": "ringctl"}
        images = {
            f"ringd-{self.version}-image.tar:{self.version}": {"usr/bin/ringd": "ringd", "usr/bin/ringctl": "ringctl"},
            f"etcd-{self.etcd}-image.tar:{self.etcd}": etcd,
            f"etcd-{self.etcd}-shell-image.tar:{self.etcd}-shell": etcd,
        }
        for architecture, machine in ELF_MACHINES.items():
            programs = self.tarball(architecture)
            for image, paths in images.items():
                files = self.pull(f"oci-archive:{self.packages}/{image}", architecture)
                for path, name in paths.items():
                    self.assertEqual(sha256(files[path]), sha256(programs[name]), f"{path} in {image}")
                machines = {content[18] for content in files.values() if content.startswith(b"\x7fELF")}
                self.assertEqual(machines, {machine}, image)
                self.assertEqual("usr/bin/bash" in files, "shell" in image)

    def test_documented_pushes_copy_both_architectures(self) -> None:
        pages = "".join(page.read_text() for page in ROOT.glob("docs/**/*.md")).replace("\\\n", "")
        commands = re.findall(r"^skopeo copy .*", pages, re.MULTILINE)
        self.assertTrue(commands)
        for number, command in enumerate(commands):
            pushed = f"oci:{self.directory}/pushed:{number}"
            words = re.sub(r"docker://\S+", pushed, command).replace("target/packages", str(self.packages)).split()
            run(*words, "--insecure-policy")
            index = json.loads(run("skopeo", "inspect", "--raw", pushed))
            platforms = [manifest["platform"]["architecture"] for manifest in index.get("manifests", [])]
            self.assertEqual(platforms, ["amd64", "arm64"], command)

    def test_images_of_single_architectures_keep_their_file_names(self) -> None:
        summed = (self.packages / "SHA256SUMS").read_text().split()
        for architecture, platform in ARCHITECTURES.items():
            self.assertIn(f"ringd-{self.version}-image-{architecture}.tar", summed)
            self.assertIn(f"etcd-{self.etcd}-image-{platform}.tar", summed)
            self.assertIn(f"etcd-{self.etcd}-shell-image-{platform}.tar", summed)

    def test_deb_notices_and_sbom_name_the_glibc_whose_source_is_released(self) -> None:
        for architecture, platform in ARCHITECTURES.items():
            version = self.built_using(architecture)
            self.assert_has_source("glibc", version)
            self.assertIn(f"glibc (= {version})", self.tarball(architecture)["THIRD-PARTY-NOTICES"].decode())
            sbom = json.loads((self.packages / f"ringd-{self.version}-linux-{architecture}.cdx.json").read_text())
            components = {component["name"]: component for component in sbom["components"]}
            purl = f"pkg:deb/debian/glibc@{version}?arch={platform}&distro=debian-12"
            self.assertEqual(unquote(components["glibc"]["purl"]), purl)
            self.assertEqual(components.pop("debian")["type"], "operating-system")
            self.assertEqual([name for name, component in components.items() if "purl" not in component], [])
            for name, product in {
                "glibc": "gnu:glibc",
                "rust-std": "rust-lang:rust",
                "zstd": "facebook:zstandard",
            }.items():
                self.assertRegex(components[name]["cpe"], rf"^cpe:2\.3:a:{product}:[\d.]+(:\*){{7}}$")

    def test_every_package_in_the_image_with_a_shell_has_its_source_and_its_licence(self) -> None:
        for architecture in ARCHITECTURES:
            image = f"oci-archive:{self.packages}/etcd-{self.etcd}-shell-image.tar:{self.etcd}-shell"
            files = self.pull(image, architecture)
            listed = re.findall(r"^(\S+) \(= (\S+)\)$", files[shell.SOURCES_FILE].decode(), re.MULTILINE)
            for name, version in listed:
                self.assert_has_source(name, version)
            for package in ("bash", "coreutils", "grep", "sed", *shell.LIBRARIES):
                status = files[f"var/lib/dpkg/status.d/{package}"].decode()
                self.assertIn(re.search(r"Source: (\S+) \((\S+)\)", status).groups(), listed)
                self.assertIn(f"usr/share/doc/{package}/copyright", files)

    def test_sources_have_ringd_and_instructions_with_the_flags_of_the_packages(self) -> None:
        own = members(self.sources["ringd.tar.gz"])
        for name in ("Cargo.lock", ".cargo/config.toml", "ringctl/src/main.rs"):
            self.assertEqual(own[f"ringd/{name}"], (ROOT / name).read_bytes())
        self.assertIn(f"RUSTFLAGS='{toolchain.RUSTFLAGS}'", self.sources["README.md"].decode())
        self.assertIn(f"tar xf ringd-{self.version}-sources.tar", self.sources["README.md"].decode())


class Mirrors(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.mirror = stand_in_mirror(self.directory)

    def test_security_update_is_chosen(self) -> None:
        self.assertEqual(self.mirror.binary("libc6-dev", "arm64").sources, (Source("glibc", NEW_GLIBC),))

    def test_rebuilt_package_names_its_source_and_those_linked_into_it(self) -> None:
        expected = (Source("bash", "1.0-1"), Source("readline", "8.2-1"))
        self.assertEqual(self.mirror.binary("bash", "amd64", shell.RELEASE).sources, expected)

    def test_shell_has_the_glibc_of_its_own_release(self) -> None:
        versions = {package.name: package.version for package in shell.fetch(self.mirror, "x86_64")}
        self.assertEqual(versions["libc6"], SHELL_GLIBC)

    def test_another_version_never_replaces_a_missing_source(self) -> None:
        with self.assertRaisesRegex(MirrorError, r"no source package glibc \(= 2.36-8\)"):
            self.mirror.source(Source("glibc", "2.36-8"))

    def test_changed_file_is_refused(self) -> None:
        (self.directory / "newer/pool/sed_1.0.orig.tar.xz").write_text("changed")
        with self.assertRaisesRegex(MirrorError, "wrong checksum"):
            self.mirror.source(Source("sed", "1.0-1"))

    def test_unsigned_release_file_is_refused_if_there_is_a_keyring(self) -> None:
        need("gpgv")
        (self.directory / "keyring").touch()
        with self.assertRaisesRegex(MirrorError, "no valid signature"):
            stand_in_mirror(self.directory, "keyring").binary("libc6", "amd64")

    def test_versions_sort_as_in_dpkg(self) -> None:
        need("dpkg")
        versions = [OLD_GLIBC, NEW_GLIBC, "2.36-9", "2.36-9+b1", "2.36-9~bpo1", "2.36-10", "2.36", "2.36a-1", "1:1.0-1"]
        for lower, higher in itertools.pairwise(sorted([*versions, "2.36.1-1", "2.36~rc1-1"], key=version_key)):
            self.assertEqual(subprocess.call(["dpkg", "--compare-versions", lower, "lt", higher]), 0, (lower, higher))


if __name__ == "__main__":
    unittest.main()
