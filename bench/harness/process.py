"""Starts, observes and stops the processes of a benchmark."""

import contextlib
import http.client
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from .machine import Failure

PATIENCE_SECONDS, STOP_SECONDS = 180, 60


def pinned(command: Sequence[object], cores: str | None) -> list[str]:
    return [*(("taskset", "-c", cores) if cores else ()), *map(str, command)]


def output_of(*command: object, cores: str | None = None, timeout: float | None = None) -> str:
    done = subprocess.run(pinned(command, cores), capture_output=True, text=True, timeout=timeout)
    if done.returncode != 0:
        raise Failure(f"{Path(str(command[0])).name} failed: {(done.stderr.strip() or done.stdout.strip())[-2000:]}")
    return done.stdout


@contextmanager
def running(*command: object, cores: str | None = None, stderr: int | None = None) -> Iterator[subprocess.Popen[str]]:
    """A helper process with pipes for its input and output, which is killed at the end."""
    pipe = subprocess.PIPE
    with subprocess.Popen(pinned(command, cores), stdin=pipe, stdout=pipe, stderr=stderr, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


class Process:
    """A command that can be started again, and appends to its log. A `with` block starts it, and then kills it."""

    def __init__(self, name: str, log: Path, command: Sequence[object] = (), cores: str | None = None) -> None:
        self.name = name
        self.log = log
        self.command = pinned(command, cores)

    def start(self) -> None:
        self.started_at = time.monotonic()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.process.send_signal(how)
        try:
            self.process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop(signal.SIGKILL)

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def log_end(self) -> str:
        return f"the log of {self.name} ends with:\n{self.log.read_text(errors='replace')[-2000:]}"

    def cpu_seconds(self) -> float:
        """Of the process so far, its kernel workers included."""
        # The ID that clock_getcpuclockid(3) returns. The ticks in /proc are too coarse for short loads.
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def memory(self) -> dict[str, int]:
        """Resident bytes: all, those without a file's pages behind them, and the most since `forget_peak`."""
        status = dict(line.split(":", 1) for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines())
        names = {"rss_bytes": "VmRSS", "rss_anonymous_bytes": "RssAnon", "peak_bytes": "VmHWM"}
        return {figure: int(status[name].split()[0]) * 1024 for figure, name in names.items()}

    def forget_peak(self) -> None:
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")


def until[Result](
    what: str,
    condition: Callable[[], Result | None],
    *needed: Process,
    seconds: float = PATIENCE_SECONDS,
    poll: float = 0.5,
) -> Result:
    """Waits for a condition, which may also fail meanwhile. Gives up once one of the `needed` processes has exited."""
    began = time.monotonic()
    cause = ""
    while time.monotonic() - began < seconds and not any(each.has_ended() for each in needed):
        try:
            if result := condition():
                return result
            cause = ""
        except (OSError, http.client.HTTPException, LookupError, Failure) as error:
            cause = f": {error}"
        time.sleep(poll)
    logs = "".join(f"\n{each.log_end()}" for each in needed)
    raise Failure(f"gave up after {time.monotonic() - began:.0f} s of waiting until {what}{cause}{logs}")


def fetch(address: str, path: str, timeout: float = 60) -> str:
    """A GET without TLS. Unlike urllib, it ignores the proxy of the environment."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=timeout)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read().decode()
    if response.status != 200:
        raise Failure(f"{address}{path}: {body}")
    return body


def metrics(address: str, timeout: float = 60) -> dict[str, float]:
    """The sum of each metric's series."""
    sums: dict[str, float] = {}
    for line in fetch(address, "/metrics", timeout).splitlines():
        if line and not line.startswith("#"):
            series, value = line.rsplit(" ", 1)
            name = series.partition("{")[0]
            sums[name] = sums.get(name, 0) + float(value)
    return sums


def allocated_bytes(directory: Path, counts: Callable[[Path], bool] = lambda _: True) -> int:
    """The disk space of the files that count. They may disappear meanwhile."""
    by_inode = {}
    for folder, _, names in os.walk(directory):
        for path in filter(counts, map(Path(folder).joinpath, names)):
            with contextlib.suppress(FileNotFoundError):
                status = path.lstat()
                by_inode[status.st_ino] = status.st_blocks * 512
    return sum(by_inode.values())
