"""One run: fresh members of one server go through a cell's steps."""

import select
import subprocess
import time

from ..cluster import Cluster
from ..figures import OURS, Json
from ..machine import Failure, memory_bytes
from ..process import metrics, running
from ..runner import Runner
from ..server import CORES, settle
from .plan import POD_BUDGET_BYTES, ROUND_TRIP_US, Cell

# The default cost of a password would hide all else that a login does. The election timeout also lengthens the
# request timeout, so that a busy machine fails fewer runs.
FLAGS = ("--max-txn-ops=100000", "--bcrypt-cost=4", "--election-timeout=5000")
STEP_SECONDS_MAX, STEP_CPU_SECONDS_MAX = 120, 30
SETTLE_SECONDS_MAX = 3
POLL_SECONDS = 0.5


def cpu_seconds(cluster: Cluster) -> float:
    for member in cluster.members:
        if member.has_ended():
            raise Failure(f"a member has exited; {member.log_end()}")
    return sum(member.cpu_seconds() for member in cluster.members)


def peak_bytes(cluster: Cluster) -> int:
    return max((member.memory()["peak_bytes"] for member in cluster.members if not member.has_ended()), default=0)


def run_step(cluster: Cluster, client: subprocess.Popen[str], step: str) -> float:
    """Returns the members' CPU time."""
    assert client.stdin and client.stdout
    before = cpu_seconds(cluster)
    deadline = time.monotonic() + STEP_SECONDS_MAX
    print(step, file=client.stdin, flush=True)
    while not select.select([client.stdout], [], [], POLL_SECONDS)[0]:
        if cpu_seconds(cluster) - before > STEP_CPU_SECONDS_MAX:
            raise Failure(f"{step}: unfinished after {STEP_CPU_SECONDS_MAX} s of CPU time")
        if time.monotonic() > deadline:
            raise Failure(f"{step}: unfinished after {STEP_SECONDS_MAX} s")
    used = cpu_seconds(cluster) - before
    if (line := client.stdout.readline().strip()) != "done":
        raise Failure(f"{step}: {line or 'the client has exited'}")
    return used


def run_steps(cluster: Cluster, client: subprocess.Popen[str], cell: Cell) -> Json:
    preparing, measured = cell.steps()
    for step in preparing:
        run_step(cluster, client, step)
    settle(cluster.members, SETTLE_SECONDS_MAX)
    before = cpu_seconds(cluster)
    steps = [(step, run_step(cluster, client, step)) for step in measured]
    # The work that the steps leave behind counts too.
    settle(cluster.members, SETTLE_SECONDS_MAX)
    return {"cpu_seconds": cpu_seconds(cluster) - before, "preparation_cpu_seconds": before, "steps": steps}


def attempt(runner: Runner, cell: Cell, server: str) -> Json:
    """Raises `Failure` unless the members start."""
    setting = cell.setting
    budget = [f"--memory-budget={POD_BUDGET_BYTES}"] if setting.is_in_pod and server == OURS else []
    distance = ROUND_TRIP_US if setting.is_distant else 0
    began = time.monotonic()
    with runner.cluster(server, *FLAGS, *budget, cores=min(CORES, 2), round_trip_us=distance) as cluster:
        run: Json = {
            "budget_bytes": POD_BUDGET_BYTES if budget else memory_bytes()[0] // 2,
            "start_seconds": time.monotonic() - began,
            "start_bytes": peak_bytes(cluster),
        }
        asked = cluster.follower if setting.is_distant else cluster.leader
        try:
            with running(runner.loader, "shape", "--address", asked.address, stderr=subprocess.STDOUT) as client:
                run |= run_steps(cluster, client, cell)
            if not metrics(cluster.leader.address)["etcd_server_is_leader"]:
                raise Failure("the leader has changed")
        except (Failure, OSError) as failure:
            run["failure"] = str(failure)
        return run | {"peak_bytes": peak_bytes(cluster), "seconds": time.monotonic() - began}


def measure(runner: Runner, cell: Cell, server: str) -> Json:
    try:
        return attempt(runner, cell, server)
    except Failure:
        # A run beside this one may have taken a port before its member did.
        return attempt(runner, cell, server)
