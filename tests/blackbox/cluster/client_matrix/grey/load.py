"""The clients of a cell, and their reports. `../clients.rs` describes the sessions and their protocol."""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from cluster import Cluster, Member, puts
from machine import ROOT, TARGET, wait_until
from verdict import SESSIONS

PAUSE_MS = 500


class Report(NamedTuple):
    time: float
    session: str
    what: str
    detail: str


class Load:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.lease_ttl, self.deadline = (25, 10) if cluster.settings.strict else (10, 5)
        self.sessions: list[str] = []
        self.reports: list[Report] = []
        self.log = Path(cluster.settings.output, "clients.log").open("w", buffering=1)
        self.programs: list[subprocess.Popen] = []
        self.repeaters: list[threading.Thread] = []
        self.stopped = threading.Event()

    def record(self, session: str, what: str, detail: str = "") -> float:
        now = time.monotonic()
        self.reports.append(Report(now, session, what, detail))
        self.log.write(f"{datetime.now(UTC):%T.%f} {session} {what} {detail}\n")
        return now

    def select(self, what: str, begin: float = 0, end: float = float("inf")) -> list[Report]:
        return [report for report in self.reports if report.what == what and begin <= report.time <= end]

    def without(self, what: str, begin: float = 0) -> set[str]:
        """The sessions that have not reported this since then."""
        return set(self.sessions) - {report.session for report in self.select(what, begin)}

    def read(self, lines: Iterable[str]) -> None:
        for line in lines:
            session, _, report = line.rstrip().partition(" ")
            # The text of an error can have several lines.
            if session in self.sessions:
                self.record(session, *report.split(" ", 1))
        raise EOFError("a client has exited")

    def connect(self, hosts: list[str]) -> None:
        """Opens the sessions. Go's client spreads its calls, whereas gRPC's C core stays with its first endpoint."""
        go = TARGET / "go-clients/sessions"
        Path("descriptors").write_bytes(subprocess.check_output([go, "descriptors"], stdin=subprocess.DEVNULL))
        python = [sys.executable, ROOT / "tests/clients/python/sessions.py", "pick_first", "descriptors"]
        variables = {"RINGD_SESSION_CERTIFICATES": ".", "PYTHONPATH": str(TARGET / "python-clients")}
        for client, command in ("go", [go]), ("pick_first", python):
            program = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables, text=True)
            self.programs.append(program)
            threading.Thread(target=self.read, args=[program.stdout], daemon=True).start()
            for first in range(SESSIONS // 2):
                name = f"{client}/{first + 1}"
                endpoints = ",".join(f"{host}:2379" for host in hosts[first:] + hosts[:first])
                self.sessions.append(name)
                print(name, endpoints, self.lease_ttl, self.deadline, PAUSE_MS, 1, file=program.stdin, flush=True)
        wait_until("every session works", lambda: not self.without("event"))
        # All sessions can be waiting for the sick member. This shows whether the cluster takes writes meanwhile, and
        # gives every watch events.
        probe = self.cluster.connect(self.cluster.healthy, self.deadline / 5)
        self.repeat(0.5, lambda: probe.call("kv/txn", puts(self.sessions)) and self.record("test", "probe"))

    def repeat(self, interval: float, action: Callable[[], object]) -> None:
        def loop() -> None:
            due = 0.0
            while not self.stopped.wait(max(0, due - time.monotonic())):
                due = time.monotonic() + interval
                action()

        self.repeaters.append(threading.Thread(target=loop, daemon=True))
        self.repeaters[-1].start()

    def write(self, member: Member, size: int, interval: float) -> None:
        """Adds a JSON client that puts large values at one member."""
        connection = self.cluster.connect(member, self.deadline)

        def put() -> None:
            status, text = connection.request("/v3/kv/txn", puts([os.urandom(8).hex()], size))
            self.record("json", *(("put", "ok") if status == 200 else ("call-failed", text.strip())))

        self.repeat(interval, put)

    def stop_repeating(self) -> None:
        self.stopped.set()
        for thread in self.repeaters:
            thread.join()
