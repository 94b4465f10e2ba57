"""Runs 50 000 nodes with two million pods on three members with mutual TLS, which share two cores with the load.

  steady    --minutes of load with compactions; the p99 of heartbeats and of watch events must stay below 100 ms
  relist    three apiservers list everything at once, beside the load; no call may fail
  leader    the leader hands over to a follower, beside the load; no call may fail
  restart   a follower stops, starts again, and must serve a linearizable read within 10 s of its start

Prints a verdict for each, leaves results.json and the members' logs in target/largest-cluster/<time>/, and exits with 1
unless all passed. The stores are removed, also after an interruption.
"""

import argparse
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from . import gateway, options
from .cluster import NAMES, Cluster, endpoints
from .figures import OURS, Json, digits, markdown_table
from .large_cluster import GIB, QUOTA_FLAG, disk_bytes, is_sustained, node_count, p99_us
from .machine import WORK, Failure, memory_bytes, say
from .object_runs import PODS
from .options import Option
from .repeatable import STEAL_MAX, stolen_seconds_by_cpu, with_steal
from .runner import Runner, Settings
from .server import RESTART_SECONDS, settle

CORES = 2
RESTART_SECONDS_MAX = 10
COMPACT_SECONDS, SETTLE_SECONDS, PROGRESS_SECONDS = 120, 60, 30
# How much longer than its measurement a load may take, which includes filling the store.
OVERRUN_SECONDS_MAX = 3600
# The load generator keeps the shared part of each Deployment's pods.
LOADER_BYTES_PER_POD = 400
# Of load before the leader hands over.
LEAD_SECONDS = 3
TOO_LATE = "the load ended first"

OPTIONS = (
    *options.BINARIES,
    Option("--nodes", 50_000, "each renews its Lease every 10 s", quick=200, type=node_count),
    Option("--pods-per-node", 40, "which do not change the rate of requests", type=options.at_least(1)),
    Option("--minutes", 10.0, "of steady load", quick=0.1, type=options.POSITIVE),
    Option("--leader-seconds", 30.0, "of load around the change of leader", quick=6.0, type=options.at_least(6.0)),
    Option("--budget-gib", 5.0, "each member's memory budget", quick=0.5, type=options.at_least(0.125)),
    options.MEMBER_FLAGS,
    Option("--directory", WORK, "for the stores, which get a new folder in it", type=Path),
    options.QUICK,
    options.OUTPUT,
)


def require_room(arguments: argparse.Namespace) -> None:
    pods = arguments.nodes * arguments.pods_per_node
    try:
        arguments.directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise Failure(f"--directory: failed to create {arguments.directory}: {error.strerror}") from error
    disk = disk_bytes(arguments.nodes, arguments.pods_per_node), shutil.disk_usage(arguments.directory).free
    memory = len(NAMES) * arguments.budget_gib * GIB + pods * LOADER_BYTES_PER_POD, memory_bytes()[1]
    for what, (needed, free) in ((f"disk under {arguments.directory}", disk), ("memory", memory)):
        if free < needed:
            raise Failure(f"the run needs {needed / GIB:.1f} GiB of {what}, and {free / GIB:.1f} GiB are free")


@contextmanager
def beside(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """Runs `work` until its event is set. The load stays in the main thread, so that an interruption ends it."""
    is_over = threading.Event()
    thread = threading.Thread(target=work, args=(is_over,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
    thread.join()


def with_steal_by_second(measure: Callable[[], Json]) -> Json:
    """Adds each second's steal time, of the CPU that lost most. A mean hides the bursts that decide a p99."""
    shares: list[float] = []

    def record(is_over: threading.Event) -> None:
        before, began = stolen_seconds_by_cpu(), time.monotonic()
        while not is_over.wait(1):
            after, ended = stolen_seconds_by_cpu(), time.monotonic()
            stolen = max(later - earlier for earlier, later in zip(before, after, strict=True))
            shares.append(round(stolen / (ended - began), 3))
            before, began = after, ended

    with beside(record):
        run = with_steal(measure)
    return run | {"steal_by_second": shares}


def steal_text(run: Json) -> str:
    shares = run["steal_by_second"]
    disturbed = sum(share > STEAL_MAX for share in shares)
    return f"steal {run['steal']:.1%}, above {STEAL_MAX:.0%} in {disturbed} s, at most {max(shares, default=0):.0%}"


def failed_calls(run: Json) -> int:
    return int(run["failed"] + run["watches_cancelled"] + run.get("relist", {}).get("lists_failed", 0))


def calls_text(run: Json) -> str:
    text = f"p99 {digits(p99_us(run) / 1e3)} ms, slowest heartbeat {digits(run['heartbeats']['max_us'] / 1e3)} ms"
    text += f"; {failed_calls(run)} failed calls, lists or watches, {run['refused']} calls refused and sent again"
    return text + (f"; ended early: {run['aborted']}" if run["aborted"] else "")


def has_no_failure(run: Json) -> bool:
    return not run["aborted"] and not failed_calls(run)


def judge_steady(run: Json) -> tuple[bool, str]:
    rates = f"{digits(run['heartbeats']['rate'])} heartbeats/s and {digits(run['pods']['rate'])} pod writes/s"
    text = f"{rates} for {int(run['seconds'])} s, {run['compactions']} compactions; {calls_text(run)}"
    rss, disk, loader = (digits((run[field] or 0) / 2**20) for field in ("rss_bytes", "data_bytes", "client_rss_bytes"))
    text += f"; all members: {rss} MiB RSS, {disk} MiB of disk; load generator {loader} MiB; {steal_text(run)}"
    return is_sustained(run) and run["compactions"] > 0, text


def judge_relist(run: Json) -> tuple[bool, str]:
    relist = run.get("relist", {})
    if not relist.get("seconds"):
        return False, f"the watches did not catch up; {calls_text(run)}"
    return has_no_failure(run), f"{digits(relist['keys'])} keys in {digits(relist['seconds'])} s; {calls_text(run)}"


def judge_leader(run: Json) -> tuple[bool, str]:
    if "transfer_seconds" not in run:
        return False, f"the leader did not change: {run['transfer_error']}; {calls_text(run)}"
    return has_no_failure(run), f"handed over in {digits(run['transfer_seconds'])} s; {calls_text(run)}"


def judge_restart(run: Json) -> tuple[bool, str]:
    text = (
        f"served {digits(run['start_seconds'])} s after its start, and had stopped in {digits(run['stop_seconds'])} s"
    )
    text += f"; it has {run['pods']} of {run['pods_before']} pods"
    return run["start_seconds"] <= RESTART_SECONDS_MAX and run["pods"] == run["pods_before"], text


@dataclass
class Scenario:
    arguments: argparse.Namespace
    cluster: Cluster

    def load(self, seconds: float, *flags: object) -> Json:
        """Later flags override earlier ones."""
        members, first = self.cluster.members, self.cluster.members[0]
        first.load_core = f"0-{CORES - 1}"
        size = ("--nodes", self.arguments.nodes, "--pods-per-node", self.arguments.pods_per_node)
        usual = ("--seconds", seconds, "--data-dir", first.data.parent, "--endpoints", endpoints(members))
        usual_flags = (*size, *usual, *(("--warm-up", 0.5) if self.arguments.quick else ()))
        return first.load("control-plane", *usual_flags, *flags, seconds_max=seconds + OVERRUN_SECONDS_MAX, of=members)

    def fill(self) -> Json:
        objects = self.arguments.nodes * (self.arguments.pods_per_node + 2)

        def report(is_over: threading.Event) -> None:
            while not is_over.wait(PROGRESS_SECONDS):
                try:
                    say(f"fill: {digits(gateway.revision(self.cluster.address))} of {digits(objects)} objects")
                except Failure as failure:
                    say(f"fill: {failure}")

        # A follower would forward every object, and so copy and encrypt it once more.
        with beside(report):
            created: Json = self.load(0, "--endpoints", self.cluster.address)["load"]
        settle(self.cluster.members, SETTLE_SECONDS)
        return created

    def steady(self) -> Json:
        seconds = max(1, 60 * self.arguments.minutes)
        # The first compaction is due after one interval, and removes an interval's history after two.
        interval = min(COMPACT_SECONDS, seconds / 3)
        flags = ("--compact-interval", interval, "--event-ttl", interval)
        return with_steal_by_second(lambda: self.load(seconds, *flags))

    def relist(self) -> Json:
        # On two cores, three such lists may outlast Kubernetes' interval, and a compaction would then fail them.
        return self.load(1, "--relist", "--compact-interval", 0)

    def leader(self) -> Json:
        self.cluster.look_who_leads()
        old, new = self.cluster.leader, self.cluster.follower
        # The load first lists the store's keys, so its start shows only in the revision.
        revision = gateway.revision(old.address) + LEAD_SECONDS * self.arguments.nodes // 10
        outcome: Json = {"transfer_error": TOO_LATE}

        def transfer(is_over: threading.Event) -> None:
            try:
                target = gateway.status(new.address)["id"]
                while gateway.revision(old.address) <= revision:
                    if is_over.wait(0.2):
                        return
                began = time.monotonic()
                gateway.call(old.address, "maintenance/transfer-leadership", targetID=str(target))
                seconds = time.monotonic() - began
                if not gateway.leads(new.address):
                    raise Failure(f"{new.name} does not lead")
                if not is_over.is_set():
                    outcome["transfer_seconds"] = seconds
            except Failure as failure:
                outcome["transfer_error"] = str(failure)

        with beside(transfer):
            run = self.load(self.arguments.leader_seconds, "--warm-up", 0, "--compact-interval", 0)
        return run | outcome

    def restart(self) -> Json:
        self.cluster.look_who_leads()
        member = self.cluster.follower
        run: Json = {"pods_before": gateway.count(member.address, PODS)["keys"]}
        began = time.monotonic()
        member.stop()
        run["stop_seconds"] = time.monotonic() - began
        member.start()
        run["start_seconds"] = member.await_ready(RESTART_SECONDS)
        return run | {"pods": gateway.count(member.address, PODS)["keys"]}


JUDGES = {"steady": judge_steady, "relist": judge_relist, "leader": judge_leader, "restart": judge_restart}


def has_worked(results: Json) -> bool:
    """The verdict of a smoke test, which does not depend on the machine's speed."""
    return (
        all(part in results for part in JUDGES)
        and not any(failed_calls(results[part]) for part in ("steady", "relist", "leader"))
        and results["leader"]["transfer_error"] == TOO_LATE
        and results["restart"]["pods"] == results["restart"]["pods_before"]
    )


def run_parts(runner: Runner, scenario: Scenario) -> dict[str, tuple[bool, str]]:
    """The store took long to fill, so the later parts run even if one has failed."""
    fill = runner.results["fill"] = scenario.fill()
    say(f"fill: {digits(fill['created'])} objects in {digits(fill['seconds'])} s")
    verdicts = runner.results["verdicts"] = {}
    for part, judge in JUDGES.items():
        say(f"{part}: starting")
        try:
            runner.sync()
            runner.results[part] = getattr(scenario, part)()
            verdicts[part] = judge(runner.results[part])
        except (Failure, OSError, subprocess.SubprocessError) as failure:
            say(failure)
            verdicts[part] = False, str(failure).partition("\n")[0]
        say(f"{part}: {'passed' if verdicts[part][0] else 'FAILED'}: {verdicts[part][1]}")
        runner.save()
    return verdicts


def run(arguments: argparse.Namespace) -> int:
    require_room(arguments)
    # A closed terminal must not leave tens of gigabytes behind. Under nohup, the signal stays ignored.
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    runner = Runner.open(arguments, {OURS: arguments.ringd}, Settings("quick" if arguments.quick else "default"))
    runner.work = arguments.directory.resolve()
    runner.keep("largest-cluster", arguments.output)
    flags = [f"--memory-budget={int(arguments.budget_gib * 1024)}MiB", QUOTA_FLAG]
    with runner.cluster(OURS, *flags, *arguments.flags.split(), cores=CORES, tls=True) as cluster:
        try:
            verdicts = run_parts(runner, Scenario(arguments, cluster))
        finally:
            for member in cluster.members:
                shutil.copy(member.log, runner.output)
    size = f"{digits(arguments.nodes)} nodes, {digits(arguments.nodes * arguments.pods_per_node)} pods"
    rows = [[part, "passed" if has_passed else "**failed**", text] for part, (has_passed, text) in verdicts.items()]
    print(f"{runner.machine_line()}\n\n{markdown_table([size, 'verdict', 'figures'], rows)}")
    if arguments.quick:
        return int(not has_worked(runner.results))
    return int(not all(has_passed for has_passed, _ in verdicts.values()))
