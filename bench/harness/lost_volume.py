"""Measures the time from the start of a member that lost its volume until it votes again.

Three members with --initial-cluster-state=auto share all cores with the load. They are filled with pods, which are then
updated steadily. In each round a follower is killed, its data directory is deleted, and it is started with the same
flags. Exits with 1 if a round takes longer than --goal. ringd and the load generator come from
`cargo build --release -p ringd -p ringd-bench`.
"""

import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import shlex
import shutil
import signal
import sys
import time

from . import grpc
from .cluster import Cluster
from .machine import TARGET, Failure
from .network import enter_namespace
from .runs import TemporaryDirectory
from .server import RESTART_SECONDS, Server, exit_code

POLL_SECONDS = 0.1
# The fields of StatusResponse and ResponseHeader.
HEADER, IS_LEARNER, MEMBER_ID = 1, 10, 2


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench lost-volume", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--pods", type=int, default=100_000, help="(100000)")
    parser.add_argument("--value-bytes", type=int, default=10_000, help="of a pod (10000)")
    parser.add_argument("--rate", type=int, default=500, help="updates per second, for --goal seconds a round (500)")
    parser.add_argument("--rounds", type=int, default=3, help="(3)")
    parser.add_argument("--goal", type=float, default=30, help="seconds (30)")
    parser.add_argument("--ringd", type=pathlib.Path, default=TARGET / "release/ringd")
    parser.add_argument("--loader", type=pathlib.Path, default=TARGET / "release/ringd-bench")
    parser.add_argument("--flags", default="", help="further flags for every member, as one argument")
    return parser.parse_args()


def voter_id(member: Server) -> int | None:
    """`None` unless the member responds as a voter."""
    try:
        status = grpc.call(member.address, "etcdserverpb.Maintenance/Status", b"", timeout=5)
    except grpc.CallFailed:
        return None
    return None if status.get(IS_LEARNER) else int(grpc.fields(status[HEADER])[MEMBER_ID])


def lose_volume(cluster: Cluster) -> float:
    """Returns the seconds until the follower's successor votes and serves linearizable reads."""
    member = cluster.follower
    former = voter_id(member)
    member.process.kill()
    member.process.wait()
    shutil.rmtree(member.data)
    began = time.monotonic()
    member.start()
    while voter_id(member) in (None, former):
        if member.has_ended() or time.monotonic() - began > RESTART_SECONDS:
            raise Failure(f"{member.name} did not become a voter; the logs end with:\n{cluster.log_end()}")
        time.sleep(POLL_SECONDS)
    member.await_ready(RESTART_SECONDS)
    return time.monotonic() - began


def measure(cluster: Cluster, arguments: argparse.Namespace) -> float:
    """Runs and prints one round. Returns its seconds."""
    cluster.look_who_leads()
    flags = ["--keys", arguments.pods, "--value-bytes", arguments.value_bytes, "--rate", arguments.rate]
    flags += ["--watchers", 0, "--heartbeat-rate", 0, "--warm-up", 0, "--seconds", arguments.goal]
    flags += ["--compact-interval", 0]
    revision = grpc.revision(cluster.address)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        updates = pool.submit(cluster.leader.load, "objects", *flags)
        while grpc.revision(cluster.address) == revision and not updates.done():
            time.sleep(POLL_SECONDS)
        seconds = lose_volume(cluster)
    result = updates.result()
    if len(set(cluster.hashes()[1])) != 1:
        raise Failure("the members' hashes differ")
    load = f"{result['rate']:.0f} updates/s with a p99 of {result['p99_us'] / 1e3:.1f} ms"
    print(f"votes {seconds:.1f} s after its start; {load}; equal hashes", flush=True)
    return seconds


def run(arguments: argparse.Namespace) -> int:
    enter_namespace()
    print(f"load average {os.getloadavg()[0]:.1f} at the start")
    flags = ["--initial-cluster-state=auto", *shlex.split(arguments.flags)]
    with TemporaryDirectory(TARGET / "tmp") as directory, contextlib.ExitStack() as stack:
        cluster = Cluster("ringd", arguments.ringd, directory, arguments.loader, cores=os.cpu_count(), flags=flags)
        stack.callback(cluster.stop, signal.SIGKILL)
        cluster.await_ready()
        cluster.load("objects-load", "--keys", arguments.pods, "--value-bytes", arguments.value_bytes)
        store_bytes = grpc.status(cluster.address)["db_bytes"]
        print(f"{arguments.pods} pods, {store_bytes / 2**20:.0f} MiB in the store of the leader", flush=True)
        return int(any([measure(cluster, arguments) > arguments.goal for _ in range(arguments.rounds)]))


if __name__ == "__main__":
    sys.exit(exit_code(run, parse()))
