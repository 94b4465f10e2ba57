"""The grey failures.

Each is a generator of four steps: before the members start, before the clients connect, the fault, and its end.
"""

import errno
import fcntl
import os
import resource
import struct
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from cgroups import Cgroup
from cluster import Cluster, Member, puts
from load import Load
from machine import TOOLS, shell, wait_until
from proxies import pool_peer_connections

Steps = Iterator[None]
MIB = 1 << 20
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_LOGFLUSH = 1
SYN = "tcp flags & (syn | ack) == syn"
CUT_OFF = "ip saddr $sick drop; ip daddr $sick drop"


def give_volume(member: Member) -> None:
    shell("truncate -s 1G image; mkfs.ext4 -q -m 0 -E lazy_journal_init image")
    shell(f"mount -o loop,noinit_itable,errors=remount-ro image {member.name}")


def confine(member: Member, controller: str) -> Cgroup:
    group = Cgroup(controller)
    member.launcher += group.launcher
    return group


def disk_full(cluster: Cluster, load: Load) -> Steps:
    give_volume(cluster.sick)
    yield
    yield
    filler = (cluster.sick.volume / "filler").open("wb")

    def fill() -> None:
        for size in 64 * MIB, MIB, 4096:
            try:
                while True:
                    os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    fill()
    # The other program also takes what the member frees, and the writes use up what the member has preallocated.
    load.repeat(0.5, fill)
    load.write(cluster.healthy, 500_000, 1)
    yield
    filler.truncate(0)


def disk_slow(cluster: Cluster, _: Load) -> Steps:
    give_volume(cluster.sick)
    group, number = confine(cluster.sick, "blkio"), cluster.sick.volume.stat().st_dev
    device = f"{os.major(number)}:{os.minor(number)}"
    yield
    yield
    group.limit_writes(device, 3)
    yield
    group.limit_writes(device, 1_000_000)


def disk_broken(error: int, cluster: Cluster, _: Load) -> Steps:
    member = cluster.sick
    give_volume(member)
    yield
    yield
    with (member.volume / "witness").open("wb", buffering=0) as witness:
        if error == errno.EROFS:
            shell(f"mount -o remount,abort {member.name}")
        else:
            fcntl.ioctl(witness, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_LOGFLUSH))
        try:
            witness.write(b"x")
        except OSError as seen:
            # Some kernels report an aborted file system with EIO.
            assert seen.errno in (error, errno.EIO), seen
        else:
            raise AssertionError("the disk still works")
    yield
    member.kill()
    # The kernel closes the files of an io_uring some time after its process has exited.
    wait_until("the volume is unmounted", lambda: not shell(f"umount {member.name} 2>&1 || true"))
    shell(f"mount -o loop,noinit_itable image {member.name}")


def memory(is_lowered: bool, cluster: Cluster, load: Load) -> Steps:
    group = confine(cluster.sick, "memory")
    group.limit_memory((1024 if is_lowered else 128) * MIB)
    yield
    # Long keys make a large index with little work.
    connection = cluster.connect(cluster.healthy)
    for _ in range(20 * cluster.settings.scale):
        connection.insist("kv/txn", puts([os.urandom(1000).hex() for _ in range(100)]))
    yield
    if is_lowered:
        status = Path(f"/proc/{cluster.sick.process.pid}/status").read_text()
        group.limit_memory(2 * 1024 * int(status.split("RssAnon:")[1].split()[0]))
    load.write(cluster.healthy, 200_000, 1)
    yield
    group.limit_memory(1024 * MIB)


def cpu(before: int, during: int, cluster: Cluster, load: Load) -> Steps:
    group = confine(cluster.sick, "cpu")
    group.limit_cpu(before)
    yield
    yield
    group.limit_cpu(during)
    load.write(cluster.healthy, 100_000, 1)
    yield
    group.limit_cpu(200)


def descriptors_short(cluster: Cluster, load: Load) -> Steps:
    cluster.sick.launcher += ["prlimit", "--nofile=200"]
    yield
    yield
    leaked = []

    def leak() -> None:
        while len(leaked) < 250 and (connection := cluster.connect(cluster.sick, 3)).request("/version")[0]:
            leaked.append(connection)

    leak()
    assert len(leaked) < 250, "the member still accepts connections"
    load.repeat(1, leak)
    yield
    for connection in leaked:
        connection.http.close()


def descriptors_lowered(cluster: Cluster, _: Load) -> Steps:
    yield
    yield
    process = cluster.sick.process.pid
    soft, hard = resource.prlimit(process, resource.RLIMIT_NOFILE)
    resource.prlimit(process, resource.RLIMIT_NOFILE, (8, hard))
    yield
    if not cluster.sick.has_exited():
        resource.prlimit(process, resource.RLIMIT_NOFILE, (soft, hard))


def link_narrow(cluster: Cluster, load: Load) -> Steps:
    name = cluster.sick.name
    ends = [("tc", f"{name}-peers"), (f"tc -netns {name}", "peers")]
    yield
    yield
    for tc, device in ends:
        shell(f"{tc} qdisc add dev {device} root tbf rate 4mbit burst 16k latency 100ms")
    # These take a third of the link, or two thirds at a leader.
    load.write(cluster.sick, 330_000, 2)
    yield
    for tc, device in ends:
        shell(f"{tc} qdisc delete dev {device} root")


def filter_peers(cluster: Cluster, rules: str) -> None:
    """Replaces the router's rules. It forwards only the traffic between peers."""
    names = f"define sick = {cluster.sick.peer_host}\ndefine healthy = {cluster.healthy.peer_host}"
    chain = f"chain peers {{ type filter hook forward priority 0\n{rules}\n}}"
    shell(f"'{TOOLS}/nft' -f -", f"flush ruleset\n{names}\ntable ip router {{\n{chain}\n}}\n")


def filtered(rules: str, cluster: Cluster, _: Load) -> Steps:
    yield
    yield
    filter_peers(cluster, rules.replace("drop", "counter drop"))
    yield
    counters = shell(f"'{TOOLS}/nft' list ruleset")
    assert counters.count("packets 0 ") < counters.count("packets "), "no packet was dropped"
    filter_peers(cluster, "")


def firewall(admitted: str) -> Callable[[Cluster, Load], Steps]:
    """A stateful firewall that has forgotten the open connections, and admits these new ones."""
    return partial(filtered, f"{admitted} {SYN} ct mark set 1; ct mark 1 accept; {CUT_OFF}")


def pooling_proxy(cluster: Cluster, _: Load) -> Steps:
    pool_peer_connections(cluster)
    yield from [None] * 3


def repair(cluster: Cluster, _: Load) -> Steps:
    """The member restarts with a corrupt database, on which etcd exits. Without its peers, ringd's repair lasts."""
    member = cluster.sick
    database = member.volume / "data/member/snap/db"
    yield
    yield
    member.process.terminate()
    wait_until("the member exits", member.has_exited)
    with database.open("r+b") as file:
        file.write(b"\xaa" * 8192)
    filter_peers(cluster, CUT_OFF)
    member.start()
    yield
    if cluster.settings.kind == "ringd":
        wait_until("it repairs itself", lambda: "repairing" in cluster.connect(member).request("/readyz?verbose")[1])
    filter_peers(cluster, "")


FAULTS: dict[str, Callable[[Cluster, Load], Steps]] = {
    "disk-full": disk_full,
    "disk-slow": disk_slow,
    "disk-read-only": partial(disk_broken, errno.EROFS),
    "disk-failing": partial(disk_broken, errno.EIO),
    "memory-short": partial(memory, False),
    "memory-lowered": partial(memory, True),
    "cpu-short": partial(cpu, 5, 5),
    "cpu-lowered": partial(cpu, 200, 1),
    "descriptors-short": descriptors_short,
    "descriptors-lowered": descriptors_lowered,
    "link-narrow": link_narrow,
    "link-lossy": partial(filtered, f"numgen random mod 100 >= 10 accept; {CUT_OFF}"),
    "link-one-way": partial(filtered, "ip daddr $sick drop"),
    "link-partial": partial(filtered, "ip saddr $sick ip daddr $healthy drop"),
    "link-pooled": pooling_proxy,
    "firewall-restarted": firewall(""),
    "firewall-outbound-only": firewall("ip saddr $sick"),
}
# Without a balancer, the scenarios in Rust cover a repair.
ALL_FAULTS = FAULTS | {"repair": repair}
