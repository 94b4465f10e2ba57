"""What the tests on the hosts share. Each of them ends with the check that the hosts are as they were."""

import functools
import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import lab
from harness.figures import Json
from harness.machine import TARGET
from harness.process import output_of, until

WAIT_SECONDS = 300
# A load that lasts until the test ends it, and is light.
ENDLESS = ("--only", "lone", "--seconds", 1000)
EXISTING = {"ringd": "a user's program", "ringd-bench-000000000000/one/data": "another run's data"}


@functools.cache
def programs() -> list[object]:
    """Debug builds have hundreds of MB of symbols, which would be copied to every host."""
    options: list[object] = ["--etcd", TARGET / "reference/reference"]
    for option, variable, name in (("--ringd", "RINGD_BINARY", "ringd"), ("--loader", "LOADER", "ringd-bench")):
        stripped = lab.LAB / f"the user's {name}"
        output_of("strip", "-o", stripped, os.environ.get(variable, TARGET / "debug" / name))
        options += [option, stripped]
    return options


def files(host: str) -> dict[str, str]:
    """The files in a host's directory with their first bytes, and its empty directories."""
    top = lab.home(host) / lab.DIRECTORY
    found = {}
    for parent, directories, names in os.walk(top):
        if not directories and not names:
            found[parent] = "an empty directory"
        for path in map(Path(parent).joinpath, names):
            with path.open(errors="replace") as file:
                found[str(path.relative_to(top))] = file.read(100)
    return found


class OnHosts(unittest.TestCase):
    def setUp(self) -> None:
        self.servers = lab.start()
        self.folder = Path(tempfile.mkdtemp(dir=lab.LAB))
        for host in lab.ADDRESSES:
            for name, text in EXISTING.items():
                path = lab.home(host) / lab.DIRECTORY / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(text)
                # The benchmark's user could change or remove it.
                for each in (path, path.parent):
                    os.chown(each, lab.USER_ID, lab.USER_ID)

    def tearDown(self) -> None:
        self.assert_hosts_are_clean()

    def assert_hosts_are_clean(self) -> None:
        # sshd keeps a session whose connection was cut, until TCP gives up.
        left = [name for name in lab.processes().values() if not name.startswith("sshd")]
        self.assertNotIn("ringd", left)
        self.assertEqual({host: files(host) for host in lab.ADDRESSES}, dict.fromkeys(lab.ADDRESSES, EXISTING))
        self.await_agents()

    def await_agents(self) -> None:
        def have_ended() -> bool:
            return all(name.startswith("sshd") for name in lab.processes().values())

        until("the agents and their programs have ended", have_ended, seconds=60, poll=0.05)

    def start(self, *options: object) -> subprocess.Popen[bytes]:
        command = lab.bench_command("--quick", "--output", self.folder, *programs(), *options)
        with (self.folder / "log").open("w") as log:
            bench = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        self.addCleanup(bench.wait)
        self.addCleanup(bench.kill)
        return bench

    def start_endless(self, *options: object) -> subprocess.Popen[bytes]:
        """Returns when members and a load generator run."""
        bench = self.start(*ENDLESS, *options)

        def is_loading() -> bool:
            return "planned" in self.log() and "ringd-bench" in lab.processes().values()

        until("the load runs", lambda: bench.poll() is not None or is_loading(), seconds=WAIT_SECONDS, poll=0.05)
        self.assertIsNone(bench.poll(), self.log())
        self.assertIn("ringd", lab.processes().values())
        return bench

    def finish(self, bench: subprocess.Popen[bytes], status: int, *texts: str) -> None:
        self.assertEqual(bench.wait(WAIT_SECONDS), status, self.log())
        for text in texts:
            self.assertIn(text, self.log())
        self.assertNotIn("Traceback", self.log())

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def results(self) -> Json:
        return json.loads((self.folder / "results.json").read_text())
