"""The seeded plan of faults, and how each is injected."""

import contextlib
import itertools
import random
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from ..machine import Failure
from ..process import until
from .deployment import MEMBERS, Deployment
from .process import Supervised

# This member is never restarted or repaired, so that a leak has the whole run to show.
SURVIVOR = MEMBERS[0]
SURVIVABLE = ("freeze", "partition")
OUTAGE_SECONDS = (3.0, 8.0)
BLOCK_BYTES = 4096
# A single block of the page file may well be free.
CORRUPTED_BLOCKS = 32


@dataclass(frozen=True)
class Fault:
    name: str
    victim: str
    # `None` if the victim is no member of the cluster.
    on_leader: bool | None
    seconds: float


def plan(seed: int) -> Iterator[Fault]:
    """Each round has every fault once, in random order. A fault hits the leader in every other round."""
    draw = random.Random(seed)
    for number in itertools.count(seed):
        faults = [Fault("kill", name, None, draw.uniform(*OUTAGE_SECONDS)) for name in ("backup", "replicator")]
        for position, name in enumerate(INJECTIONS):
            victim = SURVIVOR if name in SURVIVABLE else draw.choice(MEMBERS[1:])
            faults.append(Fault(name, victim, (number + position) % 2 == 0, draw.uniform(*OUTAGE_SECONDS)))
        draw.shuffle(faults)
        yield from faults


def arrange_leader(deployment: Deployment, fault: Fault) -> None:
    """Moves the leadership if the victim does not have the planned role."""
    victim = deployment.processes[fault.victim]
    wanted = victim if fault.on_leader else next(member for member in deployment.members if member is not victim)

    def has_role() -> bool:
        if deployment.leads(victim) != fault.on_leader:
            deployment.control(deployment.members, "move-leader", f"{deployment.member_id(wanted):x}")
        return bool(deployment.leads(victim) == fault.on_leader)

    if fault.on_leader is not None:
        until(f"{victim.name} has its role", has_role)


def kill(_: Deployment, victim: Supervised, fault: Fault) -> None:
    with victim.stopped(signal.SIGKILL):
        time.sleep(fault.seconds)


def terminate(_: Deployment, victim: Supervised, fault: Fault) -> None:
    with victim.stopped(signal.SIGTERM):
        time.sleep(fault.seconds)


def freeze(_: Deployment, victim: Supervised, fault: Fault) -> None:
    victim.process.send_signal(signal.SIGSTOP)
    time.sleep(fault.seconds)
    victim.process.send_signal(signal.SIGCONT)


def partition(deployment: Deployment, victim: Supervised, fault: Fault) -> None:
    """Cuts the victim off from its peers, but not from clients. All members have one IP address, so this drops the
    packets of the victim's peer connections, and lets nobody open a new one."""
    peer_ports = [str(member.peer_port) for member in deployment.members]
    with contextlib.ExitStack() as stack:

        def drop(*match: str) -> None:
            rule = ["INPUT", "-p", "tcp", *match, "-j", "DROP"]
            subprocess.run(["iptables", "-w", "-A", *rule], check=True)
            stack.callback(subprocess.run, ["iptables", "-w", "-D", *rule], check=True)

        for port in peer_ports:
            drop("--syn", "--dport", port)
        for line in subprocess.check_output(["ss", "-Htnp"], text=True).splitlines():
            local, remote = (address.rpartition(":")[2] for address in line.split()[3:5])
            if f"pid={victim.process.pid}," in line and remote in peer_ports:
                drop("--sport", local, "--dport", remote)
                drop("--sport", remote, "--dport", local)
        drop("--sport", str(victim.peer_port))
        drop("--dport", str(victim.peer_port))
        time.sleep(fault.seconds)
        until(f"{victim.name} has lost its leader", lambda: not victim.metrics()["etcd_server_has_leader"])


def flip_bits(path: Path, count: int, draw: random.Random) -> None:
    """Flips one bit in each of `count` blocks that are not empty."""
    with path.open("r+b", buffering=0) as file:
        content = file.read()
        blocks = [at for at in range(0, len(content) - BLOCK_BYTES + 1, BLOCK_BYTES) if any(content[at : at + 64])]
        if not blocks:
            raise Failure(f"{path} is empty")
        for block in draw.sample(blocks, min(count, len(blocks))):
            offset = file.seek(block + draw.randrange(BLOCK_BYTES))
            file.write(bytes([content[offset] ^ 1 << draw.randrange(8)]))


def await_clean_pass(member: Supervised) -> None:
    """Waits for a pass of the scrubber that began after this call, and after the last finding or repair."""
    first_seen: dict[tuple[float, float], float] = {}

    def is_clean() -> bool:
        metrics = member.metrics()
        counts = (metrics.get("ringd_scrub_findings_total", 0), metrics["ringd_repairs_total"])
        since = first_seen.setdefault(counts, time.time())
        ended = metrics["ringd_scrub_last_pass_timestamp_seconds"]
        return ended - metrics["ringd_scrub_last_pass_duration_seconds"] > since

    until(f"the scrubber of {member.name} finds nothing", is_clean)


def corrupt_page_file(_: Deployment, victim: Supervised, fault: Fault) -> None:
    flip_bits(victim.data / "member/snap/db", CORRUPTED_BLOCKS, random.Random(fault.seconds))
    await_clean_pass(victim)


def corrupt_wal(_: Deployment, victim: Supervised, fault: Fault) -> None:
    with victim.stopped(signal.SIGKILL):
        flip_bits(max(victim.data.glob("member/wal/*.wal")), 1, random.Random(fault.seconds))
        time.sleep(fault.seconds)
    await_clean_pass(victim)


def lose_volume(_: Deployment, victim: Supervised, fault: Fault) -> None:
    with victim.stopped(signal.SIGKILL):
        shutil.rmtree(victim.data)
        time.sleep(fault.seconds)


INJECTIONS: dict[str, Callable[[Deployment, Supervised, Fault], None]] = {
    "kill": kill,
    "terminate": terminate,
    "freeze": freeze,
    "partition": partition,
    "corrupt page file": corrupt_page_file,
    "corrupt WAL": corrupt_wal,
    "lost volume": lose_volume,
}
