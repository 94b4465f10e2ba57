"""Tests that the packaged programs need nothing of their host, and resolve names as etcd does.

`python3 packaging/test_static.py` takes the packages that scripts/package has left in target/packages, or those in
RINGD_PACKAGES. Needs root, and etcd and the Python clients from scripts/setup-tests.
"""

import json
import os
import platform
import re
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import unittest
from pathlib import Path

from test_packages import PLATFORM, TARGET, have_own_network_and_mounts, run, running, wait_until

import system
import toolchain

sys.path.append(str(TARGET / "python-clients"))

import dns.message  # noqa: E402
import dns.rcode  # noqa: E402
import dns.rdatatype  # noqa: E402
import dns.rrset  # noqa: E402

PACKAGES = Path(os.environ.get("RINGD_PACKAGES", TARGET / "packages"))
ETCD = {"etcd": TARGET / "reference/reference", "etcdctl": TARGET / "reference/etcdctl"}
MEMBER, NOBODY = "127.0.0.2", "127.0.0.3"
ZONE = {"in-dns.test": MEMBER, "pod.service.search.test": MEMBER, "short.search.test": MEMBER, "both.test": NOBODY}
HOSTS = f"{MEMBER} in-hosts both.test dotted.test.\n{NOBODY} twice\n{MEMBER} twice\n  {MEMBER} unterminated"
RESOLV_CONF = "nameserver 127.0.0.1\nsearch other.test search.test\n"
# The sources in nsswitch.conf, a name, and whether it leads to the member.
LOOKUPS = (
    (None, "in-hosts", True),
    (None, "twice", True),
    (None, "unterminated", True),
    (None, "dotted.test", True),
    (None, "both.test.", True),
    (None, "in-dns.test", True),
    (None, "short", True),
    # The search list applies to a name with dots too, once the name alone is not found.
    (None, "pod.service", True),
    (None, "absent.test", False),
    (None, "both.test", True),
    ("dns files", "both.test", False),
    ("dns files", "in-hosts", True),
    ("foreign files dns", "in-dns.test", True),
    ("files foreign", "in-dns.test", True),
)
# A module that ends the process that loads it, as one of another glibc may.
FOREIGN_MODULE = "__attribute__((constructor)) static void load(void) { __builtin_trap(); }"


def serve_dns(server: socket.socket) -> None:
    while True:
        packet, sender = server.recvfrom(4096)
        response = dns.message.make_response(dns.message.from_wire(packet), recursion_available=True)
        [question] = response.question
        if not (address := ZONE.get(question.name.to_text(omit_final_dot=True))):
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == dns.rdatatype.A:
            response.answer.append(dns.rrset.from_text(question.name, 5, "IN", "A", address))
        server.sendto(response.to_wire(), sender)


def setUpModule() -> None:
    have_own_network_and_mounts()
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 53))
    threading.Thread(target=serve_dns, args=(server,), daemon=True).start()


def inside(root: Path, *command: str) -> list[object]:
    # etcd's releases have only Go's own resolver.
    return [shutil.which("env"), "-i", "GODEBUG=netdns=go", shutil.which("chroot"), root, *command]


def succeeds(command: list[object]) -> bool:
    return subprocess.run([str(word) for word in command], capture_output=True).returncode == 0


class Static(unittest.TestCase):
    def directory(self) -> Path:
        return Path(self.enterContext(tempfile.TemporaryDirectory()))

    def root_of_ringd(self) -> Path:
        root = self.directory()
        [tarball] = PACKAGES.glob(f"etcd-v*-linux-{PLATFORM}.tar.gz")
        run("tar", "xf", tarball, "-C", root, "--strip-components=1", "--wildcards", "*/etcd", "*/etcdctl", "*/ringctl")
        return root

    def root_of_image(self, image: Path) -> Path:
        root = self.directory()
        [layer] = json.loads(run("tar", "xOf", image, "manifest.json"))[0]["Layers"]
        run("tar", "xf", image, "-C", root, layer)
        run("tar", "xf", root / layer, "-C", root)
        return root

    def root_of_etcd(self) -> Path:
        root = self.directory()
        for name, content in system.of_this_machine(list(ETCD.values())).items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(content)
            (root / name).chmod(0o755)
        for name, program in ETCD.items():
            shutil.copy(program, root / name)
        return root

    def test_no_program_of_any_architecture_needs_a_library(self) -> None:
        tarballs = list(PACKAGES.glob("*-linux-*.tar.gz"))
        self.assertTrue(tarballs)
        for tarball in tarballs:
            with tarfile.open(tarball) as archive:
                programs = [member for member in archive if member.isfile() and member.mode & 0o100]
                self.assertGreaterEqual(len(programs), 2)
                for member in programs:
                    file = self.directory() / "program"
                    file.write_bytes(archive.extractfile(member).read())
                    self.assertNotRegex(run("readelf", "--segments", "--dynamic", file), "INTERP|NEEDED", member.name)

    def test_notices_have_the_licence_of_glibc(self) -> None:
        [tarball] = PACKAGES.glob(f"ringd-*-linux-{platform.machine()}.tar.gz")
        notices = run("tar", "xOf", tarball, "--wildcards", "*/THIRD-PARTY-NOTICES")
        self.assertIn("GNU C Library", notices)
        self.assertIn("GNU LESSER GENERAL PUBLIC LICENSE", notices)

    def test_linker_takes_glibc_only_from_debians_package(self) -> None:
        directory, architecture = self.directory(), platform.machine()
        # scripts/package has left it there. This test has no network to fetch it.
        sysroot = max(TARGET.glob(f"packages-tools/glibc-*-{PLATFORM}"))
        flags = toolchain.Toolchain({}).with_sysroot(architecture, sysroot).rustflags.split()
        (directory / "main.rs").write_text('fn main() { print!("{}", (std::env::args().count() as f64).ln()); }')
        # The first build of scripts/bench optimize links the profiler's runtime too.
        for more in ([], [f"-Cprofile-generate={directory}"]):
            trace = ("-Clink-arg=-Wl,--trace", "-Wlinker-messages")
            printed = run("rustc", *flags, *more, *trace, "--out-dir", directory, directory / "main.rs")
            inputs = re.findall(r"(/\S+)/(?:lib(?:c|m|m-[\d.]+)\.a|r?crt[1in]\.o)\b", printed)
            self.assertEqual(set(inputs), {f"{sysroot}/usr/lib/{architecture}-linux-gnu"})
            self.assertEqual(run(directory / "main"), "0")

    def test_image_with_a_shell_takes_options_that_debian_12_lacks(self) -> None:
        [image] = PACKAGES.glob(f"*-shell-image-{PLATFORM}.tar")
        script = "cd /tmp; echo old >a; echo new >b; cp --update=none b a; chmod -h 600 a; timeout -p 60 cat a; "
        script += "wc --total=only -l a b; env -a name bash -c 'echo $0'"
        self.assertEqual(run(*inside(self.root_of_image(image), "/bin/sh", "-ec", script)), "old\n2\nname\n")

    def test_images_with_a_shell_have_every_library_of_their_tools(self) -> None:
        images = list(PACKAGES.glob("*-shell-image-*.tar"))
        self.assertTrue(images)
        for image in images:
            root = self.root_of_image(image)
            files = [file for file in root.rglob("*") if file.is_file() and file.read_bytes().startswith(b"\x7fELF")]
            printed = run("readelf", "--segments", "--dynamic", *files)
            [loader] = set(re.findall(r"interpreter: /(.+)\]", printed))
            self.assertTrue((root / loader).is_file(), loader)
            needed = set(re.findall(r"Shared library: \[(.+)\]", printed))
            self.assertEqual(needed - {file.name for file in files}, set(), image.name)

    def test_programs_work_in_an_empty_root(self) -> None:
        root = self.root_of_ringd()
        with running(*inside(root, "/etcd", "--log-level=error")) as server:
            wait_until(lambda: succeeds(inside(root, "/etcdctl", "put", "key", "value")), server)
            run(*inside(root, "/etcdctl", "snapshot", "save", "/saved.db"))
            server.kill()
        with running(*inside(root, "/etcd", "--log-level=error")) as server:
            wait_until(lambda: succeeds(inside(root, "/etcdctl", "get", "key")), server)
            self.assertEqual(run(*inside(root, "/etcdctl", "get", "key")), "key\nvalue\n")
        self.assertEqual(server.returncode, 0)
        self.assertEqual(run(*inside(root, "/ringctl", "get", "key", "--from=/saved.db")), "key\nvalue\n")

    def test_clients_resolve_names_as_etcdctl_does(self) -> None:
        roots = {"etcd": self.root_of_etcd(), "ringd": self.root_of_ringd()}
        urls = [f"--{kind}-client-urls=http://{MEMBER}:2379" for kind in ("listen", "advertise")]
        with running(*inside(roots["ringd"], "/etcd", "--log-level=error", *urls)) as server:
            wait_until(lambda: succeeds([ETCD["etcdctl"], f"--endpoints={MEMBER}:2379", "get", "key"]), server)
            for program, root in roots.items():
                for sources, name, is_found in LOOKUPS:
                    with self.subTest(program=program, sources=sources, name=name):
                        self.configure(root, sources)
                        flags = (f"--endpoints={name}:2379", f"--command-timeout={30 if is_found else 2}s")
                        self.assertEqual(succeeds(inside(root, "/etcdctl", *flags, "get", "key")), is_found)

    def test_members_find_each_other_by_name(self) -> None:
        for root in (self.root_of_etcd(), self.root_of_ringd()):
            self.configure(root, "foreign files dns")
            peers = {"a": "http://pod.service:1380", "b": "http://in-hosts:2380"}
            cluster = ",".join(f"{name}={url}" for name, url in peers.items())
            first, second = (
                inside(
                    root,
                    "/etcd",
                    f"--name={name}",
                    f"--data-dir=/{name}",
                    "--log-level=error",
                    f"--initial-cluster={cluster}",
                    f"--initial-advertise-peer-urls={peers[name]}",
                    f"--listen-peer-urls=http://{MEMBER}:{port + 1}",
                    f"--listen-client-urls=http://127.0.0.1:{port}",
                    f"--advertise-client-urls=http://127.0.0.1:{port}",
                )
                for name, port in (("a", 1379), ("b", 2379))
            )
            with running(*first), running(*second) as server:
                wait_until(lambda: succeeds([ETCD["etcdctl"], "put", "key", "value"]), server)

    def configure(self, root: Path, sources: str | None) -> None:
        for name in ("etc", "usr/lib"):
            (root / name).mkdir(parents=True, exist_ok=True)
        (root / "etc/hosts").write_text(HOSTS)
        (root / "etc/resolv.conf").write_text(RESOLV_CONF)
        (root / "etc/nsswitch.conf").unlink(missing_ok=True)
        if sources:
            (root / "etc/nsswitch.conf").write_text(f"hosts: {sources}\n")
        module = root / "usr/lib/libnss_foreign.so.2"
        if not module.exists():
            compiler = ["cc", "-shared", "-nostdlib", "-o", module, "-xc", "-"]
            subprocess.run(compiler, input=FOREIGN_MODULE, text=True, check=True)


if __name__ == "__main__":
    unittest.main()
