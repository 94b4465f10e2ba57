"""What is measured on: processor, memory, kernel, disk and the commit."""

import contextlib
import datetime
import os
import pathlib
import platform
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from .figures import Json

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
# On the disk of the build, not in /tmp, which is memory on many machines.
WORK = TARGET / "tmp"
IO_URING = "io_uring"
IO_DRIVERS = {IO_URING: "anon_inode:[io_uring]", "epoll": "anon_inode:[eventpoll]"}


class Failure(Exception):
    """Why there are no numbers."""


class NotAvailable(Failure):
    """A workload lacks a figure that it depends on."""


def say(message: object) -> None:
    print(message, file=sys.stderr, flush=True)


@contextlib.contextmanager
def temporary_directory(parent: pathlib.Path = WORK) -> Iterator[pathlib.Path]:
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bench-", dir=parent, ignore_cleanup_errors=True) as path:
        yield pathlib.Path(path)


def results_folder(kind, asked=None):
    """A new folder for what a run finds out: the one asked for, or target/<kind>/<time>."""
    stamp = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H-%M-%SZ")
    folder = (asked or TARGET / kind / stamp).resolve()
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def sync_latency(directory, writes=300):
    """Microseconds of a 4 KiB overwrite and its fdatasync, at p50 and p99."""
    path = directory / "sync"
    samples = []
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    try:
        os.write(descriptor, bytes(1 << 20))
        os.fsync(descriptor)
        for number in range(writes):
            began = time.perf_counter()
            os.pwrite(descriptor, bytes(4096), number % 256 * 4096)
            os.fdatasync(descriptor)
            samples.append((time.perf_counter() - began) * 1e6)
    finally:
        os.close(descriptor)
        path.unlink()
    samples.sort()
    return {"p50_us": samples[writes // 2], "p99_us": samples[writes * 99 // 100]}


def io_driver(process: int) -> str:
    """What a running ringd uses, by its descriptors. Each of its event loops may have fallen back to epoll."""
    targets = set()
    for descriptor in pathlib.Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            targets.add(os.readlink(descriptor))
    return " and ".join(name for name, target in IO_DRIVERS.items() if target in targets) or "unknown"


def git(*arguments):
    try:
        run = subprocess.run(["git", "-C", str(ROOT), *arguments], stdout=subprocess.PIPE, text=True)
    except FileNotFoundError:
        return "unknown"
    return run.stdout.strip() if run.returncode == 0 else "unknown"


def busy_cores(seconds=0.5):
    """How many cores others keep busy now. The load average would still tell of the build before."""

    def idle_and_all():
        ticks = [int(word) for word in pathlib.Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]
        return ticks[3] + ticks[4], sum(ticks)

    idle, whole = idle_and_all()
    time.sleep(seconds)
    idle_then, whole_then = idle_and_all()
    return os.cpu_count() * (1 - (idle_then - idle) / max(whole_then - whole, 1))


def machine(directory):
    """The facts without which a figure means nothing; `directory` lies on the disk that the servers use."""
    cpu = "unknown"
    for line in pathlib.Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            cpu = line.split(":", 1)[1].strip()
            break
    return {
        "time": datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="seconds"),
        "commit": git("rev-parse", "HEAD"),
        "changed": git("status", "--porcelain", "--untracked-files=no") != "",
        "cpu": cpu,
        "cores": os.cpu_count(),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "memory_bytes": memory_bytes()[0],
        "disk": disk(directory),
        "load_at_start": busy_cores(),
        "sync": sync_latency(directory),
    }


def memory_bytes():
    """All of the machine's memory, and what of it could be had now."""
    fields = {}
    for line in pathlib.Path("/proc/meminfo").read_text().splitlines():
        name, value = line.split(":")
        fields[name] = int(value.split()[0]) * 1024
    return fields["MemTotal"], fields["MemAvailable"]


def disk(directory):
    """The kind of file system under a directory, its device, and the bytes free on it."""
    found = ("unknown", "unknown")
    longest = -1
    for line in pathlib.Path("/proc/mounts").read_text().splitlines():
        device, mount, kind = line.split()[:3]
        inside = pathlib.Path(mount) in [directory, *directory.parents]
        if inside and len(mount) > longest:
            longest, found = len(mount), (kind, device)
    return {"file_system": found[0], "device": found[1], "free_bytes": shutil.disk_usage(directory).free}


def stolen_seconds() -> float:
    """The time since boot for which the hypervisor ran something else while a CPU was ready to run, over all CPUs."""
    return int(pathlib.Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")


def with_stolen(load: Callable[[], Json]) -> Json:
    """A run, with the cores that the hypervisor took meanwhile."""
    stolen, began = stolen_seconds(), time.monotonic()
    return load() | {"stolen": (stolen_seconds() - stolen) / (time.monotonic() - began)}
