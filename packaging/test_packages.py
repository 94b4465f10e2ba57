"""Installs the packages as their users do, and runs them: outside of the repository, in a network of their own.

`python3 packaging/test_packages.py` packages what `cargo build --workspace` has left in target/debug. With
`RINGD_PACKAGES=target/packages` it takes those that scripts/package has made. Needs root, etcdctl from
scripts/setup-tests, for the Debian package dpkg, and for the image skopeo, umoci and runc.
"""

import configparser
import contextlib
import ctypes
import fcntl
import json
import os
import platform
import re
import runpy
import shlex
import shutil
import socket
import struct
import subprocess
import tarfile
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

from etcd_layout import IMAGE_REVISION

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
ETCDCTL = TARGET / "reference/etcdctl"
DATA = "var/lib/ringd"
DOCUMENTS = "usr/share/doc/ringd"
SECONDS_TO_START = 30
PLATFORM = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def run(*command: object) -> str:
    """What a command prints that has to succeed."""
    done = subprocess.run([str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode:
        raise AssertionError(f"{command} ends with {done.returncode}: {done.stdout}")
    return done.stdout


@contextlib.contextmanager
def running(*command: object) -> Iterator[subprocess.Popen]:
    with subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


def wait_until(condition: Callable[[], bool], process: subprocess.Popen) -> None:
    deadline = time.monotonic() + 4 * SECONDS_TO_START
    while not condition():
        if process.poll() is not None or time.monotonic() > deadline:
            raise AssertionError(f"gave up waiting for {process.args}; its exit code is {process.returncode}")
        time.sleep(0.1)


def have_own_network_and_mounts() -> None:
    """Leaves this process, and what it starts, a loopback device alone, and mounts that nobody else sees."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise unittest.SkipTest(f"a network and mounts of its own: {os.strerror(ctypes.get_errno())}")
    run("mount", "--make-rprivate", "/")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", IFF_UP))


def need(*programs: str) -> None:
    missing = [program for program in programs if not shutil.which(program)]
    if missing:
        raise unittest.SkipTest(f"not installed: {', '.join(missing)}")


class Packages(unittest.TestCase):
    directory: Path
    packages: Path

    @classmethod
    def setUpClass(cls) -> None:
        have_own_network_and_mounts()
        # In memory, for changes of a file system can't be kept on one that is such changes itself, as a container's.
        temporary = tempfile.TemporaryDirectory(prefix="ringd-packages-")
        cls.addClassCleanup(temporary.cleanup)
        cls.directory = Path(temporary.name)
        run("mount", "-t", "tmpfs", "tmpfs", cls.directory)
        cls.addClassCleanup(run, "umount", "--lazy", cls.directory)
        made = os.environ.get("RINGD_PACKAGES")
        cls.packages = Path(made).resolve() if made else cls.directory / "packages"
        if not made:
            built = cls.directory / "built"
            built.mkdir()
            for program in ("ringd", "ringctl"):
                run("strip", "-o", built / program, TARGET / "debug" / program)
            run("env", "RINGD_GZIP_LEVEL=0", ROOT / "scripts/package", "--programs", built, "--output", cls.packages)

    def package(self, pattern: str) -> Path:
        found = list(self.packages.glob(pattern))
        self.assertEqual(len(found), 1, f"{pattern} in {self.packages}")
        return found[0]

    def machine(self) -> Path:
        """This machine's file system without the repository, in a directory of its own. Changes stay there."""
        place = self.directory / self._testMethodName
        changed, work, root = place / "changed", place / "work", place / "root"
        for directory in (changed, work, root):
            directory.mkdir(parents=True)
        run("mount", "-t", "overlay", "-o", f"lowerdir=/,upperdir={changed},workdir={work}", "overlay", root)
        self.addCleanup(run, "umount", "--recursive", "--lazy", root)
        run("mount", "--rbind", "/dev", root / "dev")
        run("mount", "-t", "proc", "proc", root / "proc")
        run("mount", "-t", "tmpfs", "tmpfs", root / ROOT.relative_to("/"))
        return root

    def serves(self, command: list[object], environment: dict[str, str] | None = None) -> None:
        """That a server starts, keeps what it is given, and ends well."""
        log = self.directory / f"{self._testMethodName}.log"
        with log.open("w") as output:
            server = subprocess.Popen([str(word) for word in command], env=environment, stdout=output, stderr=output)
        try:
            deadline = time.monotonic() + SECONDS_TO_START
            while subprocess.run([ETCDCTL, "put", "key", "value"], capture_output=True).returncode:
                self.assertIsNone(server.poll(), log.read_text())
                self.assertLess(time.monotonic(), deadline, log.read_text())
                time.sleep(0.05)
            self.assertEqual(run(ETCDCTL, "get", "key"), "key\nvalue\n")
            server.terminate()
            self.assertEqual(server.wait(SECONDS_TO_START), 0, log.read_text())
        finally:
            server.kill()
            server.wait()

    def unit_serves(self, root: Path, unit: str) -> None:
        """That the unit is sound, and that what it starts serves, as systemd would start it."""
        if shutil.which("systemd-analyze"):
            run("chroot", root, "systemd-analyze", "verify", f"/{unit}")
        else:
            print(f"SKIPPED, the verification of {unit} needs systemd-analyze", flush=True)
        parser = configparser.ConfigParser(strict=False, interpolation=None)
        parser.optionxform = str  # type: ignore[assignment, method-assign]
        parser.read(root / unit)
        service = parser["Service"]
        user = service["User"]
        variables = shlex.split((root / service["EnvironmentFile"].lstrip("-/")).read_text(), comments=True)
        environment = dict(variable.split("=", 1) for variable in [service["Environment"], *variables])
        environment["PATH"] = "/usr/sbin:/usr/bin:/sbin:/bin"
        run("chroot", root, "install", "-d", "-o", user, "-m", service["StateDirectoryMode"], f"/{DATA}")
        self.serves(["chroot", f"--userspec={user}:{user}", root, *shlex.split(service["ExecStart"])], environment)
        self.assertIn("sound; revision 2,", run("chroot", root, "ringctl", "verify", "--data-dir", f"/{DATA}"))

    def assert_manual_is_complete(self, root: Path, units: Path) -> None:
        """That every page and image is installed, and that the links of the pages and of the units resolve."""
        installed = root / DOCUMENTS
        for file in filter(Path.is_file, ROOT.glob("docs/**/*")):
            self.assertTrue((installed / file.relative_to(ROOT)).is_file(), file)
        for unit in ROOT.glob("packaging/*.service"):
            [path] = re.findall(r"^Documentation=file:///(.+)", (units / unit.name).read_text(), re.MULTILINE)
            self.assertTrue((root / path).is_file(), path)
        broken = [
            f"{page.relative_to(installed)}: {link}"
            for page in installed.rglob("*.md")
            for link in re.findall(r'(?:\]\(|src=")([^\s#)"]+)', page.read_text())
            if ":" not in link and not (page.parent / link).exists()
        ]
        self.assertFalse(broken)

    def test_tarball_has_the_manual_with_working_links(self) -> None:
        root = self.directory / self._testMethodName
        (root / DOCUMENTS).mkdir(parents=True)
        tarball = self.package(f"ringd-*-linux-{platform.machine()}.tar.gz")
        run("tar", "xf", tarball, "-C", root / DOCUMENTS, "--strip-components=1")
        self.assertTrue((root / DOCUMENTS / "docs/README.md").is_file())
        self.assert_manual_is_complete(root, root / DOCUMENTS)

    def test_debian_package_has_the_manual_with_working_links_and_the_copyright(self) -> None:
        need("dpkg")
        root = self.directory / self._testMethodName
        # Not --install: on a minimal system, dpkg is configured to leave out /usr/share/doc.
        run("dpkg", "--extract", self.package(f"ringd_*_{PLATFORM}.deb"), root)
        for name in ("seccomp-ringd.json", "grafana-ringd.json"):
            self.assertEqual((root / DOCUMENTS / "docs" / name).read_bytes(), (ROOT / "docs" / name).read_bytes())
        self.assertTrue((root / DOCUMENTS / "copyright").is_file())
        self.assert_manual_is_complete(root, root / "usr/lib/systemd/system")

    def test_a_tarball(self) -> None:
        root = self.machine()
        with tarfile.open(self.package(f"ringd-*-linux-{platform.machine()}.tar.gz")) as archive:
            archive.extractall(self.directory / "tarball")
        [unpacked] = (self.directory / "tarball").iterdir()
        for file, place in {
            "ringd": "usr/bin/ringd",
            "ringctl": "usr/bin/ringctl",
            "ringd.default": "etc/default/ringd",
            "ringd.service": "etc/systemd/system/ringd.service",
        }.items():
            shutil.copy(unpacked / file, root / place)
        run("chroot", root, "useradd", "--system", "ringd")
        self.unit_serves(root, "etc/systemd/system/ringd.service")

    def test_a_debian_package(self) -> None:
        need("dpkg")
        root = self.machine()
        architecture = run("dpkg", "--print-architecture").strip()
        shutil.copy(self.package(f"ringd_*_{architecture}.deb"), root / "ringd.deb")
        run("chroot", root, "dpkg", "--install", "/ringd.deb")
        self.unit_serves(root, "usr/lib/systemd/system/ringd.service")
        run("chroot", root, "dpkg", "--purge", "ringd")
        self.assertFalse((root / "usr/bin/ringd").exists())
        self.assertTrue((root / DATA / "member").exists(), "the data is gone")

    def test_upgrade_succeeds_without_quorum_and_obeys_policy_rc_d(self) -> None:
        need("dpkg", "deb-systemd-invoke")
        root = self.machine()
        architecture = run("dpkg", "--print-architecture").strip()
        shutil.copy(self.package(f"ringd_*_{architecture}.deb"), root / "ringd.deb")
        (root / "run/systemd/system").mkdir(parents=True, exist_ok=True)
        calls, policy = root / "systemctl.calls", root / "usr/sbin/policy-rc.d"

        def script(path: Path, body: str) -> None:
            path.unlink(missing_ok=True)
            path.write_text(f"#!/bin/sh\n{body}\n")
            path.chmod(0o755)

        def dpkg(*arguments: str) -> tuple[str, str]:
            calls.write_text("")
            return run("chroot", root, "dpkg", *arguments), calls.read_text()

        # A restart fails, as it does when the member finds no quorum.
        script(root / "usr/bin/systemctl", 'echo "$*" >>/systemctl.calls; case "$*" in *restart*) exit 1; esac')
        policy.unlink(missing_ok=True)
        self.assertNotIn("start", dpkg("--install", "/ringd.deb")[1])
        printed, called = dpkg("--install", "/ringd.deb")
        self.assertIn("try-restart ringd.service", called)
        self.assertIn("may lack a quorum", printed)
        self.assertIn("stop ringd.service", dpkg("--remove", "ringd")[1])
        script(policy, "exit 101")
        for arguments in (("--install", "/ringd.deb"), ("--install", "/ringd.deb"), ("--remove", "ringd")):
            self.assertNotRegex(dpkg(*arguments)[1], "start|stop|--now")

    def test_an_image(self) -> None:
        need("skopeo", "umoci", "runc")
        image = self.package(f"ringd-*-image-{platform.machine()}.tar")
        layout, bundle = self.directory / "layout", self.directory / "bundle"
        # It can be read in both forms that it has.
        version = image.name.split("-")[1]
        run("skopeo", "inspect", f"oci-archive:{image}:{version}")
        run("skopeo", "copy", "--insecure-policy", f"docker-archive:{image}", f"oci:{layout}:ringd")
        run("umoci", "unpack", "--image", f"{layout}:ringd", bundle)
        file = bundle / "config.json"
        config = json.loads(file.read_text())
        config["process"]["terminal"] = False
        # The data is in the image's own directory, and the network is the test's.
        config["mounts"] = [mount for mount in config["mounts"] if mount["destination"] != f"/{DATA}"]
        config["linux"]["namespaces"].remove({"type": "network"})
        file.write_text(json.dumps(config))
        runc = ("runc", "--root", self.directory / "runc")
        self.serves([*runc, "run", "--bundle", bundle, f"ringd-{os.getpid()}"])
        data = bundle / "rootfs" / DATA
        self.assertEqual((data / "member").stat().st_uid, config["process"]["user"]["uid"])
        self.assertNotEqual(config["process"]["user"]["uid"], 0)
        printed = run("chroot", bundle / "rootfs", "/usr/bin/ringctl", "version")
        self.assertTrue(printed.startswith("ringctl version: "), printed)
        self.backs_up(bundle)

    def backs_up(self, bundle: Path) -> None:
        """That `backup run` stores a full backup from a container, with its default spool directory."""
        data = self.directory / f"{self._testMethodName}-source"
        source = [TARGET / "reference/reference", "--data-dir", data]
        with running(*source), running(*self.container(bundle, "ringctl", "backup", "run", "/tmp/backup")) as backup:
            wait_until(lambda: any((bundle / "rootfs/tmp/backup").glob("*/*.full")), backup)

    def test_images_have_only_names_that_no_registry_can_have(self) -> None:
        for image in self.packages.glob("*-image-*.tar"):
            docker = json.loads(run("tar", "xOf", image, "manifest.json"))[0]["RepoTags"]
            index = json.loads(run("tar", "xOf", image, "index.json"))["manifests"]
            containerd = [manifest["annotations"]["io.containerd.image.name"] for manifest in index]
            kind = image.name.split("-")[0]
            self.assertEqual({name.split(":")[0] for name in docker}, {f"ringd.invalid/{kind}"})
            self.assertEqual(containerd, docker)

    def test_chart_archive_names_the_image_and_all_packages_have_the_alert_rules(self) -> None:
        helm = TARGET / "deployment-tools/helm"
        need(str(helm), "dpkg")
        chart = self.package("ringd-*.tgz")
        version = chart.stem.removeprefix("ringd-")
        self.assertIn(f"\nversion: {version}\n", run(helm, "show", "chart", chart))
        values = "auth.client.secureTransport=true,metrics.prometheusRule.enabled=true"
        rendered = run(helm, "template", chart, f"--set={values}")
        self.assertIn(f'"ringd.invalid/ringd:{version}"', rendered)
        self.assertIn("RingdNoLeader", rendered)
        tarball = self.package(f"ringd-*-linux-{platform.machine()}.tar.gz")
        for listing in (run("tar", "tf", tarball), run("dpkg", "--contents", self.package(f"*_{PLATFORM}.deb"))):
            self.assertIn("/ringd-alerts.yaml\n", listing)

    def test_seccomp_profile_allows_every_traced_system_call(self) -> None:
        need("strace")
        work = self.directory / "traced"
        work.mkdir()
        run("tar", "xf", self.package(f"ringd-*-linux-{platform.machine()}.tar.gz"), "-C", work, "--strip-components=1")

        def traced(program: str, *arguments: object) -> list[object]:
            return ["strace", "-DDD", "-ff", "-e", "raw=all", "-o", work / "trace", work / program, *arguments]

        # The server takes over a directory of etcd's, so that the import is traced too.
        self.serves([TARGET / "reference/reference", "--data-dir", work / "data"])
        for driver, cores in (("auto", 1), ("auto", 2), ("epoll", 1), ("epoll", 2)):
            flags = (f"--data-dir={work}/data", f"--io-driver={driver}", f"--cores={cores}")
            target = work / f"backup-{driver}-{cores}"
            with running(*traced("ringd", *flags)), running(*traced("ringctl", "backup", "run", target)) as backup:
                wait_until(lambda: any(target.glob("*/*.full")), backup)
                for command in (("put", "key", "v" * 100_000), ("defrag",), ("snapshot", "save", work / "saved.db")):
                    run(*traced("ringctl", "--command-timeout=1m", *command))
        run(*traced("ringctl", "export", f"--data-dir={work}/data", "--etcd-version=3.7"))
        traces = "".join(file.read_text() for file in work.glob("trace.*"))
        called = set(re.findall(r"^(\w+)\(", traces, re.MULTILINE))
        rules = json.loads((work / "docs/seccomp-ringd.json").read_text())["syscalls"]
        self.assertLessEqual({"sched_setattr", "epoll_ctl", "fallocate"}, called)
        self.assertEqual(called - {name for rule in rules for name in rule["names"]}, set())

    def test_etcd_tarball_has_single_files_that_report_etcds_version(self) -> None:
        tarball = self.package(f"etcd-v*-linux-{PLATFORM}.tar.gz")
        name = tarball.name.removesuffix(".tar.gz")
        version = name.split("-")[1].removeprefix("v")
        for program, argument, first_line in (
            ("etcd", "--version", f"etcd Version: {version}"),
            ("etcdctl", "version", f"etcdctl version: {version}"),
            ("etcdutl", "version", f"etcdutl version: {version}"),
        ):
            directory = self.directory / f"only-{program}"
            directory.mkdir()
            run("tar", "xzf", tarball, "-C", directory, "--strip-components=1", f"{name}/{program}")
            self.assertEqual(run(directory / program, argument).splitlines()[0], first_line)

    def etcd_bundle(self, variant: str) -> Path:
        """Unpacks an image in etcd's layout for runc, after checking its tags and defaults."""
        need("skopeo", "umoci", "runc")
        image = self.package(f"etcd-v*[0-9]{variant}-image-{PLATFORM}.tar")
        version = re.split("-v?", image.name)[1]
        for tag in (f"{version}-{IMAGE_REVISION}{variant}", f"v{version}{variant}"):
            run("skopeo", "inspect", f"docker-archive:{image}:ringd.invalid/etcd:{tag}")
            config = json.loads(run("skopeo", "inspect", "--config", f"oci-archive:{image}:{tag}"))["config"]
            self.assertNotIn("Entrypoint", config)
            self.assertNotIn("ETCD_", " ".join(config["Env"]))
        layout, bundle = (self.directory / f"{self._testMethodName}-{name}" for name in ("layout", "bundle"))
        run("skopeo", "copy", "--insecure-policy", f"docker-archive:{image}", f"oci:{layout}:etcd")
        run("umoci", "unpack", "--image", f"{layout}:etcd", bundle)
        return bundle

    def container(self, bundle: Path, *command: str, data: Path | None = None) -> list[object]:
        """The runc command for a container in the test's network, with `data` mounted at /var/lib/etcd."""
        config = json.loads((bundle / "config.json").read_text())
        config["root"]["path"] = str(bundle / "rootfs")
        config["process"]["terminal"] = False
        config["process"]["args"] = list(command) or config["process"]["args"]
        config["linux"]["namespaces"] = [each for each in config["linux"]["namespaces"] if each["type"] != "network"]
        if data:
            config["mounts"].append({"destination": "/var/lib/etcd", "source": str(data), "options": ["bind"]})
        own = Path(tempfile.mkdtemp(dir=self.directory))
        (own / "config.json").write_text(json.dumps(config))
        return ["runc", "--root", self.directory / "runc", "run", "--bundle", own, f"ringd-{own.name}"]

    def test_etcd_image_serves_as_root_without_arguments(self) -> None:
        bundle = self.etcd_bundle("")
        self.serves(self.container(bundle))
        self.assertEqual((bundle / "rootfs/var/lib/etcd/default.etcd").stat().st_uid, 0)
        self.assertFalse((bundle / "rootfs/bin").exists())
        self.backs_up(bundle)

    def test_etcd_image_takes_over_etcds_volume_and_returns_it(self) -> None:
        bundle, data = self.etcd_bundle(""), self.directory / "volume"
        etcd = [TARGET / "reference/reference", "--data-dir", data]
        self.serves(etcd)
        self.serves(self.container(bundle, "etcd", "--data-dir=/var/lib/etcd", data=data))
        export = ("ringctl", "export", "--data-dir=/var/lib/etcd", "--etcd-version=3.7")
        run(*self.container(bundle, *export, data=data))
        self.serves(etcd)
        # Each of the three servers has put the key once.
        status = run(*self.container(bundle, "etcdutl", "snapshot", "status", "member/snap/db", "-wjson", data=data))
        self.assertIn('"revision":4,', status)

    def test_etcd_image_with_a_shell_runs_scripts(self) -> None:
        bundle = self.etcd_bundle("-shell")
        script = (
            f"etcd 2>/tmp/log & until etcdctl put key value || test $SECONDS -gt {SECONDS_TO_START}; do sleep 0.1; done;"
            "etcdctl get key | sed s/^/:/"
        )
        for shell in ("/bin/sh", "/bin/bash"):
            self.assertIn(":key\n:value\n", run(*self.container(bundle, shell, "-c", script)))


class Texts(unittest.TestCase):
    def texts(self) -> str:
        files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("packaging/**/*.yaml")]
        return "\n".join(file.read_text() for file in files)

    def test_no_example_runs_an_image_that_a_stranger_could_publish(self) -> None:
        self.assertEqual(re.findall(r"(?<![\w./-])ringd(?:/etcd)?:v?\d+\.\S*|load or pull", self.texts()), [])

    def test_examples_of_apiserver_overrides_separate_servers_by_semicolons(self) -> None:
        examples = re.findall(r"--etcd-servers-overrides=([^`\s]+)", self.texts())
        self.assertTrue(examples)
        for example in examples:
            expanded = run("bash", "-c", f"NEW=https://a:2379,https://b:2379; printf %s {example}")
            # kube-apiserver splits at commas first, and wants GROUP/RESOURCE#SERVERS in every part.
            for override in expanded.split(","):
                self.assertRegex(override, r"^[\w.]*/\w+#https://[^#]+$")

    def test_units_that_fail_at_once_never_reach_the_start_limit(self) -> None:
        for file in ROOT.glob("packaging/*.service"):
            unit = configparser.ConfigParser(strict=False, interpolation=None)
            unit.read(file)
            # The defaults are systemd's.
            interval = int(unit["Unit"].get("StartLimitIntervalSec", "10"))
            burst = int(unit["Unit"].get("StartLimitBurst", "5"))
            self.assertGreater(burst * int(unit["Service"]["RestartSec"].removesuffix("s")), interval, file.name)


class Builds(unittest.TestCase):
    def test_ringd_is_the_pgo_build_only_for_this_machine(self) -> None:
        package = runpy.run_path(str(ROOT / "scripts/package"))
        [other] = set(package["ARCHITECTURES"]) - {platform.machine()}
        for architecture, pgo, is_optimized in (
            (platform.machine(), True, True),
            (platform.machine(), False, False),
            (other, True, False),
        ):
            with mock.patch("subprocess.run", return_value=mock.Mock(returncode=0)) as started:
                built = package["build"](architecture, package["Toolchain"]({}, "+crt-static --sysroot"), pgo)
            commands = [call.args[0] for call in started.call_args_list]
            optimize = [ROOT / "scripts/bench", "optimize", "--rustflags=+crt-static --sysroot"]
            self.assertEqual(optimize in commands, is_optimized)
            self.assertIn("+crt-static --sysroot", started.call_args.kwargs["env"]["RUSTFLAGS"])
            self.assertEqual(built["ringd"] == TARGET / "optimized/ringd", is_optimized)
            self.assertEqual("ringd" in commands[-1], not is_optimized)
            self.assertEqual(built["ringctl"], TARGET / f"{architecture}-unknown-linux-gnu/dist/ringctl")


if __name__ == "__main__":
    unittest.main()
