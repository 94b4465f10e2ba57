"""Runs on each host: samples the kernel's counters during a load, and turns two samples into rates."""

import contextlib
import os
import platform
import threading
import time
from pathlib import Path

from .. import machine
from ..figures import Json

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
SECTOR_BYTES = 512


def cpu_model() -> str:
    """arm64 has no model name in /proc/cpuinfo."""
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine())


def usable_cpus() -> list[list[int]]:
    """The CPUs of the affinity mask, grouped by physical core."""
    cores: dict[str, list[int]] = {}
    for cpu in sorted(os.sched_getaffinity(0)):
        siblings = Path(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")
        cores.setdefault(siblings.read_text() if siblings.exists() else str(cpu), []).append(cpu)
    return list(cores.values())


def parse_cpus(text: str) -> dict[str, Json]:
    """The ticks of each CPU, from /proc/stat. A CPU that waits for I/O is idle."""
    found = {}
    for name, *words in (line.split() for line in text.splitlines() if line.startswith("cpu") and line[3].isdigit()):
        user, nice, system, idle, iowait, irq, softirq, steal = map(int, words[:8])
        found[name[3:]] = {"busy": user + nice + system + irq + softirq, "stolen": steal, "idle": idle + iowait}
    return found


def parse_task(text: str) -> tuple[str, float]:
    """The name and the CPU seconds of a process or a thread, from its file `stat`."""
    head, _, rest = text.rpartition(")")
    user, system = rest.split()[11:13]
    return head.partition("(")[2], (int(user) + int(system)) / TICKS_PER_SECOND


def parse_interfaces(text: str) -> dict[str, Json]:
    """The bytes of each interface but loopback, from /proc/net/dev."""
    rows = ((name.strip(), rest.split()) for name, _, rest in (line.partition(":") for line in text.splitlines()[2:]))
    return {name: {"received": int(words[0]), "sent": int(words[8])} for name, words in rows if name != "lo"}


def parse_device(text: str) -> Json:
    """From a block device's file `stat`. It is busy while at least one request is in flight."""
    words = text.split()
    return {"written": int(words[6]) * SECTOR_BYTES, "busy": int(words[9]) / 1000}


def device_statistics(directory: Path) -> Path | None:
    """btrfs gives its files an anonymous device, so the mount's is tried too. ZFS, overlays and tmpfs have none."""
    numbers = [directory.stat().st_dev]
    with contextlib.suppress(OSError):
        numbers.append(os.stat(machine.disk(directory)["device"]).st_rdev)
    paths = (Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}/stat") for number in numbers)
    return next((path for path in paths if path.exists()), None)


def sample_process(process: int) -> Json:
    directory = Path(f"/proc/{process}")
    threads = {}
    for task in (directory / "task").iterdir():
        with contextlib.suppress(OSError):
            name, seconds = parse_task((task / "stat").read_text())
            # These are the names of ringd's log core and serve cores.
            if name == "log" or name.startswith("serve-"):
                threads[f"{name}/{task.name}"] = seconds
    resident = int((directory / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return {"cpu": parse_task((directory / "stat").read_text())[1], "threads": threads, "rss_bytes": resident}


class Sampler:
    """Samples all the time, because only a load's end tells when its measured part was."""

    def __init__(self, processes: dict[str, int], directory: Path, interval: float) -> None:
        self.processes = processes
        self.device = device_statistics(directory)
        self.samples = [self.sample()]
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, args=(interval,), daemon=True)
        self.thread.start()

    def sample(self) -> Json:
        processes = {}
        for name, process in self.processes.items():
            # A member that has exited is reported by its exit status.
            with contextlib.suppress(OSError):
                processes[name] = sample_process(process)
        return {
            "time": time.monotonic(),
            "cpus": parse_cpus(Path("/proc/stat").read_text()),
            "interfaces": parse_interfaces(Path("/proc/net/dev").read_text()),
            "disk": parse_device(self.device.read_text()) if self.device else None,
            "processes": processes,
        }

    def run(self, interval: float) -> None:
        while not self.stopped.wait(interval):
            self.samples.append(self.sample())

    def stop(self) -> list[Json]:
        self.stopped.set()
        self.thread.join()
        return [*self.samples, self.sample()]


def usage(samples: list[Json], begin: float, end: float) -> Json:
    """The rates between the two samples that are nearest to these times. CPU and disk times become shares of one."""
    first = min(samples[:-1], key=lambda sample: abs(sample["time"] - begin))
    last = min(samples[samples.index(first) + 1 :], key=lambda sample: abs(sample["time"] - end))
    seconds = last["time"] - first["time"]

    def rates(before: Json, after: Json) -> Json:
        return {key: (after[key] - before[key]) / seconds for key in before.keys() & after.keys()}

    def each_rates(kind: str) -> Json:
        return {name: rates(before, last[kind].get(name, {})) for name, before in first[kind].items()}

    processes = {}
    for name, after in last["processes"].items():
        before = first["processes"][name]
        processes[name] = {
            "cpu": (after["cpu"] - before["cpu"]) / seconds,
            "threads": rates(before["threads"], after["threads"]),
            "rss_bytes": after["rss_bytes"],
        }
    # A bond or a VLAN counts the same bytes as the interface below it, so the interfaces are not summed.
    network = {
        way: max((each.get(way, 0) for each in each_rates("interfaces").values()), default=0)
        for way in ("sent", "received")
    }
    return {
        "cpus": {
            cpu: {kind: ticks[kind] / (sum(ticks.values()) or 1) for kind in ("busy", "stolen")}
            for cpu, ticks in each_rates("cpus").items()
            if ticks
        },
        "network": network,
        "disk": first["disk"] and rates(first["disk"], last["disk"]),
        "processes": processes,
    }
