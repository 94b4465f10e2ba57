"""Starts the agent on a host, over SSH or on this machine, and calls its methods.

The agent's source and all arguments travel on standard input. The login shell sees one constant command, so no path
needs quoting, and nothing is installed on the host.
"""

import base64
import contextlib
import json
import os
import select
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

from ..figures import Json
from ..machine import Failure, say
from .agent import MARKER

HARNESS = Path(__file__).resolve().parent.parent
# In the order of their imports.
AGENT_MODULES = ("figures", "machine", "gateway", "hosts.counters", "hosts.probe", "hosts.agent")
BOOTSTRAP = (
    'import sys; sys.version_info >= (3, 9) or sys.exit("python3 is older than 3.9"); exec(sys.stdin.buffer.readline())'
)
# Annotations stay unevaluated, because Python 3.9 has no `X | None`.
IMPORTER = """
import __future__, sys, types
for name, source in modules.items():
    module = sys.modules[name] = types.ModuleType(name)
    module.__file__ = "/" + name.replace(".", "/") + ".py"
    parent, _, child = name.rpartition(".")
    module.__package__ = parent
    if parent:
        setattr(sys.modules[parent], child, module)
    exec(compile(source, module.__file__, "exec", __future__.annotations.compiler_flag), vars(module))
module.serve(silence_seconds)
"""
# They override the user's configuration, in which an alias may have a terminal, a command or forwardings.
SSH_OPTIONS = ("BatchMode=yes", "RequestTTY=no", "RemoteCommand=none", "ClearAllForwardings=yes", "ForwardAgent=no")
# The advice for what ssh or the login shell prints.
ADVICE = {
    "Permission denied": "no password or passphrase is asked for, so load a key that the host accepts into ssh-agent",
    "Host key verification failed": "log in once with ssh, and check the host's key",
    "python3": "the host needs Python 3.9 or newer as python3",
}
HEARTBEATS_PER_TIMEOUT = 6
# The longest request deletes or flushes a few GiB.
REQUEST_SECONDS_MAX = 300
CHUNK_BYTES = 1 << 20


class HostLost(Exception):
    """It is no `Failure`, which would only fail one round."""


def ssh_command(destination: str, config: Path | None, timeout: int) -> list[str]:
    alive = (f"ServerAliveInterval={max(1, timeout // 3)}", "ServerAliveCountMax=3")
    options = (f"-o{option}" for option in (*SSH_OPTIONS, f"ConnectTimeout={timeout}", *alive))
    remote = shlex.join(["python3", "-I", "-c", BOOTSTRAP])
    return ["ssh", *(("-F", str(config)) if config else ()), *options, "--", destination, remote]


def local_command() -> list[str]:
    return [sys.executable, "-I", "-c", BOOTSTRAP]


def agent_program(silence_seconds: float) -> bytes:
    modules = {"harness": "", "harness.hosts": ""}
    modules |= {f"harness.{name}": (HARNESS / f"{name.replace('.', '/')}.py").read_text() for name in AGENT_MODULES}
    return f"exec({IMPORTER!a}, {{'modules': {modules!a}, 'silence_seconds': {silence_seconds}}})\n".encode()


class Host:
    """A connection to one agent. Without a sign of life for `timeout` seconds, each side gives up on the other."""

    def __init__(self, name: str, command: list[str], timeout: float) -> None:
        self.name = name
        self.timeout = timeout
        self.directory: str | None = None
        self.facts: Json = {}
        self.is_clean = False
        self.received = b""
        self.errors = tempfile.TemporaryFile()
        # In its own session, ssh survives a Ctrl-C and can still report the agent's cleanup.
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.errors, start_new_session=True
        )
        assert self.process.stdin and self.process.stdout
        self.input, self.output = self.process.stdin, self.process.stdout
        self.writing = threading.Lock()
        self.closed = threading.Event()

    def open(self, parent: str) -> None:
        """Starts the agent, and has it create its directory below `parent`."""
        try:
            self.send(agent_program(self.timeout))
            self.receive(2 * self.timeout)
        except HostLost:
            reason = self.reason()
            advice = "".join(f"; {text}" for sign, text in ADVICE.items() if sign in reason)
            raise Failure(f"failed to connect to {self.name}: {reason.rstrip('.')}{advice}") from None
        threading.Thread(target=self.send_heartbeats, daemon=True).start()
        self.directory = self.call("create_directory", parent)
        self.facts = self.call("describe")

    def call(self, method: str, *arguments: object) -> Any:  # noqa: ANN401 (each method has its own result)
        self.send(json.dumps({"method": method, "arguments": arguments}).encode() + b"\n")
        response = self.receive(REQUEST_SECONDS_MAX)
        if "error" in response:
            raise Failure(f"{self.name}: {response['error']}")
        return response["result"]

    def upload(self, path: Path, name: str, mode: int) -> None:
        with path.open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                self.call("append", name, base64.b64encode(chunk).decode(), mode)

    def send(self, line: bytes) -> None:
        rest = memoryview(line)
        try:
            with self.writing:
                while rest and not self.closed.is_set():
                    rest = rest[os.write(self.input.fileno(), rest) :]
        except OSError:
            raise self.lost() from None

    def send_heartbeats(self) -> None:
        with contextlib.suppress(HostLost):
            while not self.closed.wait(self.timeout / HEARTBEATS_PER_TIMEOUT):
                self.send(b"\n")

    def receive(self, seconds: float) -> Json:
        deadline = time.monotonic() + seconds
        while True:
            line, is_complete, rest = self.received.partition(b"\n")
            if is_complete:
                self.received = rest
                if line.startswith(MARKER):
                    response: Json = json.loads(line.removeprefix(MARKER))
                    if not response.get("is_clean"):
                        return response
                    self.is_clean = True
            elif select.select([self.output], [], [], max(0, deadline - time.monotonic()))[0] and (
                more := os.read(self.output.fileno(), CHUNK_BYTES)
            ):
                self.received += more
            else:
                raise self.lost()

    def lost(self) -> HostLost:
        return HostLost(f"lost the connection to {self.name}: {self.reason()}")

    def reason(self) -> str:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(1)
        lines = os.pread(self.errors.fileno(), 1 << 20, 0).decode(errors="replace").strip().splitlines()
        if self.is_clean:
            return ": ".join(["its agent was stopped", *lines[-1:]])
        if self.process.returncode is None:
            return "it does not respond"
        return " ".join(lines[-2:]) or f"the connection ended with status {self.process.returncode}"

    def hang_up(self) -> None:
        """The end of its input makes the agent clean up."""
        self.closed.set()
        with self.writing:
            self.input.close()

    def await_cleanup(self) -> bool:
        """Returns whether nothing is left on the host. Otherwise it tells the user where to look."""
        with contextlib.suppress(HostLost):
            while self.directory:
                self.receive(REQUEST_SECONDS_MAX)
        # An interruption may come before the agent has named its directory, and then it still needs a moment.
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(1)
        self.process.kill()
        self.process.wait()
        self.output.close()
        self.errors.close()
        if self.directory and not self.is_clean:
            say(
                f"{self.name} has not confirmed its cleanup. Its agent stops the programs and removes "
                f"{self.directory} after {self.timeout:g} s without a connection; if the agent was killed or the "
                "host restarted, remove that directory yourself."
            )
        return self.is_clean or not self.directory
