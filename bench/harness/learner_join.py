"""Measures put latency at the leader, and the members' memory, before, while and after a fourth member joins.

Fills three members, which share all cores with the load, then puts random keys in an open loop, in windows. After some
windows a learner is added, and its promotion is tried until it succeeds. Exits with 1 if the p99 of a window until
then exceeds --factor times the median of those before. ringd and the load generator come from
`cargo build --release -p ringd -p ringd-bench`.
"""

import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import shlex
import signal
import statistics
import sys
import time

from . import grpc
from .cluster import Cluster
from .machine import TARGET, Failure
from .network import enter_namespace
from .runs import TemporaryDirectory
from .server import Server, exit_code

QUOTA_BYTES = 8 << 30
# Time for the checkpoint that the snapshot is made of, and for the members to count as connected.
SETTLE_SECONDS = 10
PROMOTION_INTERVAL_SECONDS = 0.5


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench learner-join", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--bytes", type=int, default=2 << 30, help="of all values at the start (2 GiB)")
    parser.add_argument("--value-bytes", type=int, default=2048, help="(2048)")
    parser.add_argument("--rate", type=float, default=5000, help="puts per second (5000)")
    parser.add_argument("--window", type=float, default=10, help="seconds per window (10)")
    parser.add_argument("--before", type=int, default=3, help="windows before the learner is added (3)")
    parser.add_argument("--limit", type=float, default=600, help="seconds until the promotion, at most (600)")
    parser.add_argument("--factor", type=float, default=2, help="(2)")
    parser.add_argument("--etcd", action="store_true", help="measure etcd, from `scripts/setup-tests etcd-3.5.1`")
    parser.add_argument("--ringd", type=pathlib.Path, default=TARGET / "release/ringd")
    parser.add_argument("--loader", type=pathlib.Path, default=TARGET / "release/ringd-bench")
    parser.add_argument("--flags", default="", help="further flags for every member, as one argument")
    return parser.parse_args()


class Measurement:
    def __init__(self, cluster: Cluster, arguments: argparse.Namespace) -> None:
        self.cluster = cluster
        self.arguments = arguments
        self.keys = max(1, arguments.bytes // arguments.value_bytes)
        self.data_flags = ("--keys", self.keys, "--value-bytes", arguments.value_bytes)
        self.learner: Server | None = None
        # The members' resident memory after each window, in MiB. The learner comes last.
        self.resident: list[list[float]] = []

    def window(self, title: str) -> float:
        """Runs and prints one window of puts. Returns its p99."""
        pace = ("--rate", self.arguments.rate, "--seconds", self.arguments.window)
        result = self.cluster.leader.load("put", *self.data_flags, *pace)
        members = [*self.cluster.members, self.learner]
        resident = [each.memory()["rss_bytes"] / 2**20 if each and not each.has_ended() else 0 for each in members]
        self.resident.append(resident)
        print(
            f"{title:8}{result['rate']:9.0f} puts/s   p50 {result['p50_us'] / 1e3:8.2f} ms"
            f"   p99 {result['p99_us'] / 1e3:8.2f} ms   max {result['max_us'] / 1e3:8.1f} ms   resident MiB",
            *(f"{each:.0f}" for each in resident),
            flush=True,
        )
        return float(result["p99_us"])

    def join(self) -> float:
        """Adds, starts and promotes the learner. Returns the seconds that this took."""
        began = time.monotonic()
        self.learner, member_id = self.cluster.add_learner("four")
        while time.monotonic() - began < self.arguments.limit and not self.learner.has_ended():
            try:
                grpc.call(self.cluster.address, "etcdserverpb.Cluster/MemberPromote", grpc.message(f1=member_id))
                return time.monotonic() - began
            except grpc.CallFailed:
                time.sleep(PROMOTION_INTERVAL_SECONDS)
        logs = f"{self.cluster.log_end()}\n{self.learner.name}: {self.learner.log_end()}"
        raise Failure(f"the learner was not promoted after {time.monotonic() - began:.0f} s; logs end with:\n{logs}")

    def run(self) -> int:
        self.cluster.await_ready(self.arguments.limit)
        self.cluster.leader.load_core = f"0-{self.cluster.cores - 1}"
        self.cluster.leader.load("fill", *self.data_flags)
        store_bytes = grpc.status(self.cluster.address)["db_bytes"]
        print(f"{self.keys} keys, {store_bytes / 2**20:.0f} MiB in the store of the leader")
        time.sleep(SETTLE_SECONDS)
        before = statistics.median(self.window("before") for _ in range(self.arguments.before))
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            joining = pool.submit(self.join)
            try:
                during = [self.window("during")]
                while not joining.done():
                    during.append(self.window("during"))
            except BaseException:
                # The pool waits for `join`, which gives up once the learner has exited.
                self.stop_learner()
                raise
        seconds = joining.result()
        self.window("after")
        worst = max(during) / before
        print(
            f"promoted {seconds:.1f} s after it was added; p99 meanwhile {statistics.median(during) / before:.2f} times"
            f" that before, {worst:.2f} times in the worst window"
        )
        print("most resident MiB:", *(f"{max(samples):.0f}" for samples in zip(*self.resident, strict=True)))
        return int(worst > self.arguments.factor)

    def stop_learner(self) -> None:
        if self.learner:
            self.learner.stop(signal.SIGKILL)


def run(arguments: argparse.Namespace) -> int:
    enter_namespace()
    print(f"load average {os.getloadavg()[0]:.1f} at the start")
    name = "etcd" if arguments.etcd else "ringd"
    program = TARGET / "etcd-3.5.1/etcd" if arguments.etcd else arguments.ringd
    flags = [f"--quota-backend-bytes={QUOTA_BYTES}", *shlex.split(arguments.flags)]
    with TemporaryDirectory(TARGET / "tmp") as directory, contextlib.ExitStack() as stack:
        cluster = Cluster(name, program, directory, arguments.loader, cores=os.cpu_count(), flags=flags)
        stack.callback(cluster.stop, signal.SIGKILL)
        measurement = Measurement(cluster, arguments)
        stack.callback(measurement.stop_learner)
        return measurement.run()


if __name__ == "__main__":
    sys.exit(exit_code(run, parse()))
