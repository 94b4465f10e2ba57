"""What clients notice when the leader of three members fails, by etcd's Go client in tests/k8s/steady.

The members have default timeouts and no TLS. A client begins 200 puts of 256 bytes and 200 linearizable gets a second,
on a schedule that no slow call delays. All its puts go to one key, whose version shows a lost or repeated put.
"""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from . import figures
from .cluster import NAMES as MEMBERS
from .cluster import Cluster
from .figures import OURS, Figure, Json, Table
from .machine import Failure
from .runs import Comparison
from .server import NotAvailable, Place, Server, free_ports, place_of_load

NAME = "leader-faults"
TITLE = "Faults of the leader"
# The load before the fault, and how long calls may take to end after the round.
LEAD_SECONDS, OVERRUN_SECONDS_MAX = 1.0, 60
FILE_SYSTEM_BYTES = 1 << 30
FAILED, SLOWEST = Figure("failed writes", "failed_puts", ""), Figure("slowest call", "slowest_us", "ms")
FIGURES = (FAILED, Figure("failed reads", "failed_gets", ""), SLOWEST)


def terminate(cluster: Cluster, seconds: float) -> None:
    cluster.leader.process.terminate()
    time.sleep(seconds)


def kill(cluster: Cluster, seconds: float) -> None:
    cluster.leader.process.kill()
    time.sleep(seconds)


def freeze(cluster: Cluster, seconds: float) -> None:
    cluster.leader.process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)


def stall_disk(cluster: Cluster, seconds: float) -> None:
    """Freezes the leader's own file system, never the one that holds it."""
    mount = cluster.leader.data.parent
    if not mount.is_mount():
        raise Failure(f"{mount} is not a file system of its own")
    try:
        subprocess.run(["fsfreeze", "--freeze", mount], check=True)
        time.sleep(seconds)
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", mount], check=False)


def restart_all(cluster: Cluster, seconds: float) -> None:
    """Restarts the leader first, so that the next leader is restarted too."""
    for member in sorted(cluster.members, key=lambda member: member is not cluster.leader):
        member.restart()
        time.sleep(seconds / len(cluster.members))


@dataclass(frozen=True)
class Client:
    """One row: a client of the members that `endpoints` selects."""

    workload: str
    title: str
    endpoints: Callable[[Cluster], list[Server]] = lambda cluster: [cluster.follower]
    flags: tuple[str, ...] = ()


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Cluster, float], None]
    clients: tuple[Client, ...]


FAULTS = (
    Fault(terminate, (Client("leader-sigterm", "The leader gets SIGTERM"),)),
    Fault(kill, (Client("leader-killed", "The leader is killed"),)),
    Fault(freeze, (Client("leader-frozen", "The leader is frozen"),)),
    Fault(
        stall_disk,
        (
            Client("leader-stalled", "The leader's disk stalls"),
            Client("leader-stalled-own", "The same, for the leader's own client", lambda cluster: [cluster.leader]),
        ),
    ),
    Fault(
        restart_all,
        (
            Client(
                "rolling-restart",
                "Rolling restart; three endpoints, 1 000 puts of 10 KB a second",
                lambda cluster: cluster.members,
                ("--rate=1000", "--value-bytes=10000"),
            ),
        ),
    ),
)
CLIENTS = tuple(client for fault in FAULTS for client in fault.clients)
NAMES = {NAME, *(client.workload for client in CLIENTS)}


def selected(only: tuple[str, ...]) -> list[Fault]:
    is_all = not only or NAME in only
    return [fault for fault in FAULTS if is_all or any(client.workload in only for client in fault.clients)]


@contextlib.contextmanager
def own_file_system(path: pathlib.Path) -> Iterator[pathlib.Path]:
    """Mounts a new ext4 file system from an image beside `path`."""
    image = path.with_suffix(".img")
    path.mkdir()
    with image.open("wb") as file:
        file.truncate(FILE_SYSTEM_BYTES)
    try:
        for command in (["mkfs.ext4", "-q", "-E", "lazy_itable_init=0"], ["mount", "-o", "loop"]):
            arguments = [*command, str(image), *([str(path)] if command[0] == "mount" else [])]
            subprocess.run(arguments, check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise NotAvailable("a stalled disk needs root, mkfs.ext4 and a loop device") from error
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=False)


@contextlib.contextmanager
def fresh_cluster(comparison: Comparison, name: str, fault: Fault) -> Iterator[Cluster]:
    ports = iter(free_ports(2 * len(MEMBERS)))
    peers = {member: next(ports) for member in MEMBERS}
    program, members = comparison.programs[name], []
    # Otherwise the file system would discard the last round's files during this one.
    os.sync()
    with comparison.directory() as directory, contextlib.ExitStack() as stack:
        for member in MEMBERS:
            is_stalled = fault.inject is stall_disk
            data = stack.enter_context(own_file_system(directory / member)) if is_stalled else directory
            place = Place(member, next(ports), peers)
            members.append(Server(f"{name} {member}", program, data, place=place, logs=directory))
            stack.callback(members[-1].stop, signal.SIGKILL)
        cluster = Cluster(name, program, directory, members=members)
        cluster.await_ready()
        yield cluster


def measure(program: pathlib.Path, cluster: Cluster, fault: Fault, seconds: float) -> list[Json]:
    """Injects the fault while its clients run on the load generator's core. Returns what each saw."""
    with contextlib.ExitStack() as stack:
        processes = []
        for client in fault.clients:
            endpoints = ",".join(member.address for member in client.endpoints(cluster))
            command = ["taskset", "-c", place_of_load(1, os.cpu_count())[0], str(program), *client.flags]
            command += ["--endpoints", endpoints, "--key", f"/{client.workload}"]
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            stack.callback(process.kill)
            if not (process.stdout and process.stdout.readline()):
                raise Failure("the client failed to start")
            processes.append(process)
        time.sleep(LEAD_SECONDS)
        fault.inject(cluster, max(seconds - LEAD_SECONDS, 0))
        outputs = [process.communicate(timeout=OVERRUN_SECONDS_MAX)[0] for process in processes]
    if not all(outputs):
        raise Failure("the client failed to count its puts")
    return [json.loads(output) for output in outputs]


def is_exact(run: Json) -> bool:
    """Whether every acknowledged put took effect, and none twice."""
    return bool(run["puts"] - run["failed_puts"] <= run["applied_puts"] <= run["puts"])


def run(comparison: Comparison, program: pathlib.Path, faults: list[Fault], rounds: int, seconds: float) -> None:
    """Measures into `comparison.results["leader-faults"]`. Each round has a fresh cluster."""
    servers = [OURS, comparison.results["references"][-1]]
    workloads: Json = {}
    comparison.results[NAME] = {"servers": servers, "workloads": workloads}
    for fault in faults:
        for client in fault.clients:
            workloads[client.workload] = {"seconds": seconds, "runs": {name: [] for name in servers}, "problems": []}
        for name in servers * rounds:
            try:
                with fresh_cluster(comparison, name, fault) as cluster:
                    runs = measure(program, cluster, fault, seconds)
            except (Failure, NotAvailable, subprocess.SubprocessError) as failure:
                for client in fault.clients:
                    workloads[client.workload]["problems"].append(f"not measured on {name}: {failure}")
                    comparison.check(f"{client.workload} on {name}: {failure}", isinstance(failure, NotAvailable))
                break
            for client, found in zip(fault.clients, runs, strict=True):
                workloads[client.workload]["runs"][name].append(found)
                counts = "{applied_puts} of {puts} puts took effect, {failed_puts} failed".format(**found)
                comparison.check(f"{client.workload} on {name}: {counts}", is_exact(found))
                slowest = figures.cell([found], SLOWEST)
                print(f"{client.workload}: {name}: {counts}; slowest call {slowest}", file=sys.stderr, flush=True)
            comparison.save()


def tables(group: Json) -> list[Table]:
    servers, rows = [group["servers"][0], group["servers"][-1]], []
    for client in CLIENTS:
        if about := group["workloads"].get(client.workload):
            if any(about["runs"].values()):
                rows += figures.rows(client.title, FIGURES, about["runs"], servers)
            rows += figures.problem_rows(client.title, about["problems"], servers)
    method = f"{figures.extent(list(group['workloads'].values()))}, with a fresh cluster and one fault in each round."
    return [Table(TITLE, method, figures.headings(servers), rows)] if rows else []
