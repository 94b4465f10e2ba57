"""A server under load: its process on its core, the load generator on another, what it takes of memory and disk."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from . import gateway
from .figures import Json
from .machine import Failure
from .peers import PEERS
from .process import Process, allocated_bytes, pinned, until

CORES = os.cpu_count() or 1
SERVER_CORE, LOAD_CORE = "0", str(min(1, CORES - 1))
# The keys, and room for the history that the puts leave.
QUOTA_BYTES = 16 << 30
READY_SECONDS, RESTART_SECONDS = 60, 300


@dataclass(frozen=True)
class Place:
    """Where a member of a cluster is: its name, its client port, and every member's peer port by name. Behind a
    proxy, it listens on another port than the one that its peers use."""

    member: str
    client: int
    peers: dict[str, int]
    listen: int | None = None

    @property
    def peer(self) -> int:
        return self.peers[self.member]

    def identity_flags(self, data: Path) -> list[str]:
        cluster = ",".join(f"{member}={peer_url(port)}" for member, port in self.peers.items())
        flags = ["--name", self.member, "--data-dir", str(data), "--initial-cluster", cluster]
        return [*flags, "--initial-advertise-peer-urls", peer_url(self.peer)]

    def flags(self, data: Path) -> list[str]:
        url = f"{'https' if gateway.TLS in os.environ else 'http'}://127.0.0.1:{self.client}"
        flags = [*self.identity_flags(data), "--listen-client-urls", url, "--advertise-client-urls", url]
        return [*flags, "--listen-peer-urls", peer_url(self.listen or self.peer), *tls_flags()]


def peer_url(port: int) -> str:
    return f"{'https' if gateway.CERT in os.environ else 'http'}://127.0.0.1:{port}"


def file_name(name: str) -> str:
    return re.sub(r"[^\w.-]", "-", name)


@dataclass(eq=False)
class Server(Process):
    """One server on the first `cores`, with its data directory and its log in `directory`. The load has the core
    behind the server's, or the machine's last."""

    name: str
    program: Sequence[object]
    directory: Path
    loader: Path
    place: Place
    cores: int = 1
    # They come last, so they override the launcher's own.
    flags: Sequence[str] = ()

    def __post_init__(self) -> None:
        self.load_core = str(min(self.cores, CORES - 1))
        self.address = f"127.0.0.1:{self.place.client}"
        self.data = self.directory / file_name(self.name)
        usual = ("--log-level", "warn", f"--quota-backend-bytes={QUOTA_BYTES}")
        if peer := PEERS.get(self.name):
            # A variable could give the peer an object store or a collector of traces.
            command = ["env", "-i", *self.program, *peer.arguments(self.address, self.data, os.environ)]
        else:
            command = [*self.program, *self.place.flags(self.data), *usual, *self.flags]
        cores = SERVER_CORE if self.cores == 1 else f"0-{self.cores - 1}"
        super().__init__(self.name, self.directory / f"{self.data.name}.log", command, cores)

    def await_ready(self, seconds: float = READY_SECONDS) -> float:
        """Waits until a linearizable read succeeds, or a peer listens. Returns the seconds since the start."""
        serves = gateway.listens if self.name in PEERS else gateway.count
        until(f"{self.name} serves", lambda: serves(self.address), self, seconds=seconds, poll=0.005)
        return time.monotonic() - self.started_at

    def restart(self) -> float:
        self.stop()
        self.start()
        return self.await_ready(RESTART_SECONDS)

    def load(
        self, command: object, *flags: object, seconds_max: float | None = None, of: Sequence[Process] = ()
    ) -> Json:
        """Runs the load on its core and returns what it saw, with the CPU and memory of this server or `of` others."""
        processes = ",".join(str(each.process.pid) for each in of or [self])
        words = [self.loader, command, "--address", self.address, "--process", processes, *flags]
        title = f"the {command} load on {self.name}"
        try:
            run = subprocess.run(pinned(words, self.load_core), capture_output=True, text=True, timeout=seconds_max)
        except subprocess.TimeoutExpired as error:
            raise Failure(f"{title} has not ended after {error.timeout:.0f} s; {self.log_end()}") from error
        if run.returncode != 0:
            raise Failure(f"{title} failed: {run.stderr.strip()}\n{self.log_end()}")
        return dict(json.loads(run.stdout))

    @contextmanager
    def writing(self, load: Callable[[], Json], setup_writes: int = 0) -> Iterator[Future[Json]]:
        """Runs a load in the background. Enters once it has made more than the writes of its setup."""
        revision = gateway.revision(self.address) + setup_writes
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(load)
            while not future.done() and gateway.revision(self.address) <= revision:
                time.sleep(0.02)
            yield future

    def file_bytes(self) -> dict[str, int]:
        """Bytes that the data directory takes on the disk: the log's and the others'."""
        log = allocated_bytes(self.data / "member/wal")
        others = allocated_bytes(self.data, lambda path: path.parent.name != "wal")
        return {"wal_bytes": log, "store_bytes": others, "file_bytes": log + others}

    def copy(self, directory: Path) -> Server:
        """Another server, not yet started, on what a kill -9 would leave now. This one stands still meanwhile."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            shutil.copytree(self.data, directory / self.data.name, symlinks=True)
        finally:
            self.process.send_signal(signal.SIGCONT)
        client, listen = free_ports(2)
        return replace(self, directory=directory, place=replace(self.place, client=client, listen=listen))


def tls_flags() -> list[str]:
    if gateway.CERT not in os.environ:
        return []
    files = {"cert-file": gateway.CERT, "key-file": gateway.KEY, "trusted-ca-file": gateway.CA}
    flags = [*(f"{flag}={os.environ[variable]}" for flag, variable in files.items()), "client-cert-auth"]
    return [f"--{side}{flag}" for side in ("", "peer-") for flag in flags]


def settle(servers: Sequence[Process], seconds_max: float) -> None:
    """Waits until no server works on what the load left behind, so that one's rest is not measured as another's."""
    deadline = time.monotonic() + seconds_max
    while time.monotonic() < deadline:
        before = [server.cpu_seconds() for server in servers]
        time.sleep(0.25)
        # A twentieth of the core, all together.
        if sum(server.cpu_seconds() for server in servers) - sum(before) <= 0.25 * 0.05 + 1e-9:
            return


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports
