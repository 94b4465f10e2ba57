"""A process that is restarted if it exits by itself, and the resources that it uses."""

import contextlib
import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

from ..machine import Failure
from ..process import PATIENCE_SECONDS, Process, allocated_bytes, fetch, metrics
from ..server import Place


class Supervised(Process):
    """Has all its files in `directory`. Its client, peer and metrics ports begin at `port`."""

    def __init__(self, directory: Path, logs: Path, port: int) -> None:
        super().__init__(directory.name, logs / f"{directory.name}.log")
        self.directory = directory
        self.data = directory / "data"
        self.port = port
        self.address = f"127.0.0.1:{port}"
        self.peer_port = port + 1
        self.metrics_address = f"127.0.0.1:{port + 2}"
        self.is_wanted = False
        self.lock = threading.RLock()
        directory.mkdir()

    def place(self, cluster: list[Supervised]) -> Place:
        return Place(self.name, self.port, {member.name: member.peer_port for member in cluster})

    def start(self) -> None:
        with self.lock:
            super().start()
            self.is_wanted = True

    def kill(self) -> None:
        with self.lock:
            if self.is_wanted:
                self.is_wanted = False
                self.stop(signal.SIGKILL)

    @contextlib.contextmanager
    def stopped(self, how: signal.Signals) -> Iterator[None]:
        with self.lock:
            self.is_wanted = False
        try:
            self.process.send_signal(how)
            status = self.process.wait(PATIENCE_SECONDS)
            if status != -how and (how, status) != (signal.SIGTERM, 0):
                raise Failure(f"{self.name} exited with {status} after {how.name}")
            yield
        finally:
            self.stop(signal.SIGKILL)
            self.start()

    def supervise(self) -> None:
        """Raises `Failure` after it has restarted the process."""
        with self.lock:
            if self.is_wanted and (status := self.process.poll()) is not None:
                self.start()
                raise Failure(f"it exited by itself with {status}")

    def http(self, path: str) -> str:
        return fetch(self.metrics_address, path, timeout=5)

    def metrics(self) -> dict[str, float]:
        return metrics(self.metrics_address, timeout=5)

    def sample(self) -> dict[str, float] | None:
        """`None` while the process is down. The corrupt files that a repair keeps are not part of `disk`."""
        try:
            memory = self.memory()
            return {
                "pid": self.process.pid,
                "memory": memory["rss_bytes"],
                "anonymous": memory["rss_anonymous_bytes"],
                "descriptors": len(os.listdir(f"/proc/{self.process.pid}/fd")),
                "cpu_seconds": self.cpu_seconds(),
                "disk": allocated_bytes(self.directory, lambda path: ".corrupt" not in path.name),
                "wal": allocated_bytes(self.directory, lambda path: path.suffix == ".wal"),
                "set_aside": allocated_bytes(self.directory, lambda path: ".corrupt" in path.name),
            }
        except OSError, KeyError:
            return None
