"""A cgroup of version 1 or 2 for the sick member. It is named after the cell's working directory."""

from contextlib import suppress
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
IS_UNIFIED = (ROOT / "cgroup.controllers").exists()
# The name of each controller in version 1, and in version 2.
CONTROLLERS = {"memory": "memory", "cpu": "cpu", "blkio": "io"}


def parent(controller: str) -> Path:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, names, own = line.split(":", 2)
        if controller in names.split(","):
            return ROOT / controller / own[1:]
        # In version 2, a cgroup with processes cannot delegate a controller.
        for path in (Path(own[1:]), *Path(own[1:]).parents) if IS_UNIFIED else ():
            if CONTROLLERS[controller] in (ROOT / path / "cgroup.subtree_control").read_text().split():
                return ROOT / path
    raise FileNotFoundError(f"no cgroup delegates the controller {controller}")


def remove(name: str) -> None:
    for controller in CONTROLLERS:
        with suppress(FileNotFoundError):
            (parent(controller) / name).rmdir()


class Cgroup:
    def __init__(self, controller: str) -> None:
        self.path = parent(controller) / Path.cwd().name
        self.path.mkdir()
        self.launcher = ["sh", "-ec", 'echo 0 >"$0"; exec "$@"', str(self.path / "cgroup.procs")]

    def limit_memory(self, size: int) -> None:
        (self.path / ("memory.max" if IS_UNIFIED else "memory.limit_in_bytes")).write_text(str(size))

    def limit_cpu(self, percent: int) -> None:
        (self.path / ("cpu.max" if IS_UNIFIED else "cpu.cfs_quota_us")).write_text(str(percent * 1000))

    def limit_writes(self, device: str, per_second: int) -> None:
        name, key = ("io.max", "wiops=") if IS_UNIFIED else ("blkio.throttle.write_iops_device", "")
        (self.path / name).write_text(f"{device} {key}{per_second}")
