"""Runs on each host, and serves the requests of one connection on standard input, one JSON object to a line.

The agent writes only into a directory that it has created, and signals only its own children. It removes both when its
input ends, when the input is silent for too long, and on a signal, so a cleanup needs no working connection.

This module and those that it imports must run on Python 3.9, which long-term distributions still have.
"""

import base64
import contextlib
import ctypes
import json
import os
import platform
import queue
import select
import shutil
import signal
import subprocess
import threading
import time
import traceback
import uuid
from pathlib import Path

from .. import gateway, machine
from ..figures import Json
from ..machine import Failure
from . import counters, probe

# A login script may print to the same stream, so every response begins with this.
MARKER = b"ringd-bench-agent "
DIRECTORY_PREFIX = "ringd-bench-"
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
PR_SET_PDEATHSIG = 1
LOG_END_BYTES = 2000
FAREWELL_SECONDS = 10
# The requests that create or remove files and processes. The cleanup waits for the end of such a request.
CHANGES = ("create_directory", "sync_latency", "append", "start", "remove")


class Agent:
    """Every public method is a request. Files are named relative to the agent's directory."""

    def __init__(self) -> None:
        self._directory: Path | None = None
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._listeners = probe.Listeners()
        self._sampler: counters.Sampler | None = None

    def _path(self, name: str = "") -> Path:
        assert self._directory, "the first request must create the directory"
        return self._directory / name

    def create_directory(self, parent: str) -> str:
        base = Path(os.path.expanduser(parent)).resolve()
        if not base.is_dir():
            raise Failure(f"{base} is not a directory; create it, or name another with --directory")
        directory = base / f"{DIRECTORY_PREFIX}{uuid.uuid4().hex[:12]}"
        try:
            directory.mkdir(mode=0o700)
        except OSError as error:
            raise Failure(f"failed to create a directory in {base}: {error.strerror}") from error
        self._directory = directory
        os.chdir(directory)
        return str(directory)

    def describe(self) -> Json:
        # sshd sets this to the address and port of the client, and then those of the server.
        connection = os.environ.get("SSH_CONNECTION", "").split()
        return {
            "architecture": platform.machine(),
            "cpu": counters.cpu_model(),
            "cpus": counters.usable_cpus(),
            "kernel": platform.release(),
            "boot_id": Path("/proc/sys/kernel/random/boot_id").read_text().strip(),
            "memory_bytes": machine.memory_bytes()[0],
            "disk": machine.disk(self._path()),
            "load_at_start": machine.busy_cores(0.2),
            "ssh_address": connection[2] if len(connection) == 4 else None,
        }

    def clock(self) -> float:
        return time.time()

    def sync_latency(self, writes: int) -> Json:
        return dict(machine.sync_latency(self._path(), writes))

    def sync(self) -> None:
        """Flushes only this file system, because the host's others are not the benchmark's business."""
        descriptor = os.open(self._path(), os.O_RDONLY)
        try:
            ctypes.CDLL(None).syncfs(descriptor)
        finally:
            os.close(descriptor)

    def listen(self, address: str, ports: list[int]) -> None:
        for port in ports:
            self._listeners.open(address, port)

    def stop_listening(self) -> None:
        self._listeners.close()

    def measure_link(self, address: str, port: int, seconds: float) -> Json:
        return probe.measure(address, port, seconds)

    def append(self, name: str, contents: str, mode: int) -> None:
        with open(os.open(self._path(name), os.O_WRONLY | os.O_CREAT | os.O_APPEND, mode), "ab") as file:
            file.write(base64.b64decode(contents))

    def start(self, name: str, command: list[str], cpus: list[int], environment: dict[str, str]) -> None:
        """The process has a new directory of this name for its output and its data."""
        prctl = ctypes.CDLL(None).prctl

        def confine() -> None:
            # The kernel then stops the process even if the agent is killed.
            prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
            os.sched_setaffinity(0, cpus)

        self._path(name).mkdir()
        with self._path(f"{name}/output").open("wb") as output, self._path(f"{name}/log").open("wb") as log:
            # The login's environment is left out: a variable such as ETCD_WAL_DIR could name a real member's files.
            self._processes[name] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=log, env=environment, preexec_fn=confine
            )

    def poll(self) -> Json:
        """The exit status of each process that has ended, and the free space."""
        ended = {name: each.returncode for name, each in self._processes.items() if each.poll() is not None}
        return {"ended": ended, "free_bytes": shutil.disk_usage(self._path()).free}

    def read(self, name: str) -> Json:
        output, log = (self._path(f"{name}/{file}").read_text(errors="replace") for file in ("output", "log"))
        return {"output": output, "log": log}

    def log_end(self, name: str) -> str:
        return self._path(f"{name}/log").read_bytes()[-LOG_END_BYTES:].decode(errors="replace").strip()

    def remove(self, name: str) -> None:
        """Kills the process, and deletes its directory."""
        if process := self._processes.pop(name, None):
            process.kill()
            process.wait()
        if self._path(name).exists():
            shutil.rmtree(self._path(name))

    def status(self, address: str, environment: dict[str, str]) -> Json:
        """Asks a member from here, because the machine that runs the benchmark may reach nothing but SSH."""
        os.environ.update(environment)
        return dict(gateway.status(address))

    def count(self, address: str, prefix: str, environment: dict[str, str]) -> Json:
        os.environ.update(environment)
        return dict(gateway.count(address, prefix.encode()))

    def listens(self, address: str) -> bool:
        return gateway.listens(address)

    def io_driver(self, name: str) -> str:
        return machine.io_driver(self._processes[name].pid)

    def start_sampling(self, interval: float) -> None:
        if self._sampler:
            self._sampler.stop()
        processes = {name: each.pid for name, each in self._processes.items()}
        self._sampler = counters.Sampler(processes, self._path(), interval)

    def usage(self, from_seconds_ago: float, to_seconds_ago: float) -> Json:
        assert self._sampler, "sampling must have started"
        now = time.monotonic()
        return counters.usage(self._sampler.stop(), now - from_seconds_ago, now - to_seconds_ago)

    def _clean_up(self) -> None:
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()
        if self._directory and self._directory.exists():
            shutil.rmtree(self._directory)


class Server:
    """The main thread reads, and cleans up. Another thread serves the requests, so none of them can delay the cleanup.

    A signal only wakes the main thread. An exception from its handler could be lost before a blocking call."""

    def __init__(self) -> None:
        self.agent = Agent()
        self.requests: queue.Queue[bytes] = queue.Queue()
        self.changing = threading.Lock()
        self.responding = threading.Lock()
        self.wakeups, self.wake = os.pipe()
        os.set_blocking(self.wake, False)

    def respond(self, response: Json) -> None:
        line = memoryview(b"\n" + MARKER + json.dumps(response).encode() + b"\n")
        with self.responding, contextlib.suppress(OSError):
            while line:
                line = line[os.write(1, line) :]

    def serve_requests(self) -> None:
        try:
            self.respond({"result": "ready"})
            while True:
                request = json.loads(self.requests.get())
                try:
                    with self.changing if request["method"] in CHANGES else contextlib.nullcontext():
                        response = {"result": getattr(self.agent, request["method"])(*request["arguments"])}
                except (Failure, OSError, subprocess.SubprocessError) as error:
                    response = {"error": str(error)}
                self.respond(response)
        except Exception:
            traceback.print_exc()
        finally:
            os.write(self.wake, b".")

    def read_requests(self, silence_seconds: float) -> None:
        """Returns at the end of the input, after a silence or when woken. Empty lines are heartbeats."""
        pending = bytearray()
        while select.select([0, self.wakeups], [], [], silence_seconds)[0] == [0] and (received := os.read(0, 1 << 20)):
            pending += received
            if b"\n" in received:
                *lines, pending = pending.split(b"\n")
                for line in filter(None, lines):
                    self.requests.put(bytes(line))

    def run(self, silence_seconds: float) -> None:
        signal.set_wakeup_fd(self.wake)
        for number in STOP_SIGNALS:
            signal.signal(number, lambda *_: None)
        threading.Thread(target=self.serve_requests, daemon=True).start()
        with contextlib.suppress(OSError):
            self.read_requests(silence_seconds)
        # The lock is never released, so no request can start a process or create a file afterwards.
        self.changing.acquire()
        self.agent._clean_up()
        # The alarm ends the agent if nobody reads its output any more.
        signal.alarm(FAREWELL_SECONDS)
        self.respond({"is_clean": True})
        os._exit(0)


def serve(silence_seconds: float) -> None:
    Server().run(silence_seconds)
