"""Runs temporary members, a continuous backup and a replicator, in a state in which they export all their series."""

import contextlib
import http.client
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from .programs import TIMEOUT_SECONDS, output
from .relay import STALL_AFTER_BYTES, relay

FEATURES = ["--metrics=extensive", "--metrics-prefixes=/a/", "--audit-log=audit.jsonl", "--leader-priority=1"]


def url(port: int) -> str:
    return f"http://127.0.0.1:{port}"


def fetch(port: int, path: str) -> str:
    """The body of a successful response, or else an empty string."""
    try:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else ""
    except (OSError, http.client.HTTPException):
        return ""


class Deployment:
    """Its processes and files last until `stack` is closed."""

    def __init__(self, stack: contextlib.ExitStack, ringd: Path, ringctl: Path) -> None:
        self.stack = stack
        self.ringd = ringd
        self.ringctl = ringctl
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.processes: dict[Path, subprocess.Popen[bytes]] = {}

    def reserve_port(self) -> int:
        """The socket stays bound, so the kernel assigns its port to nobody else. A server can still listen on it."""
        holder = self.stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return int(holder.getsockname()[1])

    def spawn(self, name: str, program: Path, *arguments: str) -> None:
        path = self.directory / f"{name}.log"
        with path.open("wb") as log:
            process = subprocess.Popen([program, *arguments], cwd=self.directory, env={}, stdout=log, stderr=log)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.processes[path] = process

    def wait(self, missing: Callable[[], str]) -> None:
        """Polls `missing` until it names nothing."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while what := missing():
            for log, process in self.processes.items():
                if process.poll() is not None:
                    sys.exit(f"reference: the {log.stem} exited:\n{log.read_text()[-2000:]}")
            if time.monotonic() > deadline:
                sys.exit(f"reference: timed out waiting for {what}")
            time.sleep(0.2)

    def wait_until_served(self, port: int, path: str) -> None:
        self.wait(lambda: "" if fetch(port, path) else url(port) + path)

    def control(self, port: int, *arguments: str, stdin: bytes = b"") -> None:
        output(self.ringctl, f"--endpoints={url(port)}", "--command-timeout=60s", *arguments, stdin=stdin)

    def start_member(self, name: str, peer_port: int, advertised_port: int, *flags: str) -> int:
        port = self.reserve_port()
        clients = [f"--listen-client-urls={url(port)}", f"--advertise-client-urls={url(port)}"]
        peers = [f"--listen-peer-urls={url(peer_port)}", f"--initial-advertise-peer-urls={url(advertised_port)}"]
        resources = ["--cores=1", "--memory-budget=128MiB", "--unsafe-no-fsync"]
        self.spawn(name, self.ringd, f"--name={name}", *clients, *peers, *resources, *flags)
        return port

    def start_cluster(self) -> int:
        """Starts a leader that has a quota and keeps sending a snapshot to a learner. Returns its client port."""
        peer_port = self.reserve_port()
        relayed = self.stack.enter_context(relay(peer_port))
        leader = self.start_member("leader", peer_port, relayed, "--snapshot-catchup-entries=1", *FEATURES)
        self.wait_until_served(leader, "/readyz")
        self.control(leader, "quota", "set", "/a/", "--bytes=1GiB", "--keys=100")
        for index in range(4):
            self.control(leader, "put", f"/a/{index}", stdin=random.Random(index).randbytes(STALL_AFTER_BYTES))
        joining = self.reserve_port()
        self.control(leader, "member", "add", "learner", "--learner", f"--peer-urls={url(joining)}")
        # This writes a checkpoint, after which the log no longer has the entries that the learner needs.
        self.control(leader, "defrag")
        members = f"--initial-cluster=leader={url(relayed)},learner={url(joining)}"
        self.start_member("learner", joining, joining, members, "--initial-cluster-state=existing")
        return leader

    def start_standby(self) -> int:
        peer_port = self.reserve_port()
        standby = self.start_member("standby", peer_port, peer_port)
        self.wait_until_served(standby, "/readyz")
        return standby

    def start_ringctl(self, name: str, source: int, *command: str) -> int:
        """Starts a command that follows the cluster at `source`, and returns the port of its metrics."""
        port = self.reserve_port()
        flags = [f"--endpoints={url(source)}", f"--listen-metrics=127.0.0.1:{port}", f"--spool-dir={self.directory}"]
        self.spawn(name, self.ringctl, *command, *flags)
        return port
