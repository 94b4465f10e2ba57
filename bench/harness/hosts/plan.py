"""The workloads, and the four groups in which the runner takes them: headlines, latency, cores and peers."""

import abc
import statistics
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from itertools import cycle

from .. import figures, peer_loads, peers
from ..figures import OURS, Figure, Json
from ..machine import NotAvailable, say
from ..object_runs import PODS, QUICK_FLAGS
from ..objects import CANCELLED, HEARTBEAT_P99, INCOMPRESSIBLE
from ..peer_loads import PeerLoad
from ..progress import clock
from ..runner import Runner
from ..workloads import Group, Workload
from . import bottleneck, preflight
from .deployment import Deployment, Generator, HostsRunner
from .layout import Client, Layout

# For each client. More would only lengthen the queues at the members.
GENERATORS_MAX = 8
STORED_PODS, FEW_PODS, SMALL_KEYS = 5_000, 1_000, 10_000
SMALL_VALUES = ("--value-bytes", 512)
# A small cluster's pod updates in a second, and then shares of what each server reached at full load.
EVERYDAY_RATE = 100
SHARES, QUICK_SHARES = (0.1, 0.25, 0.5, 0.7, 0.85, 0.95), (0.5,)
CORE_COUNTS_MAX = 5
# An estimate for the progress: starting the members, loading them and removing them.
SETUP_SECONDS = 3

RATE = Figure("calls", "rate", "/s")
P50, P90, P99 = (Figure(name, f"{name}_us", "ms") for name in ("p50", "p90", "p99"))
CPU = Figure("CPU of all members per call", "server_cpu_us", "µs")
MEMORY = Figure("resident memory of the largest member", "rss_bytes", "MiB")


def on_hosts(runner: Runner) -> HostsRunner:
    assert isinstance(runner, HostsRunner)
    return runner


def generator_slots(layout: Layout) -> list[Client]:
    """A client for each load generator, when all are used."""
    return [client for client in layout.clients for _ in client.cpus[:GENERATORS_MAX]]


@dataclass(frozen=True, kw_only=True)
class Load(Workload[Deployment]):
    """A load on fresh members with mutual TLS."""

    flags: tuple[object, ...] = ()
    # Of each member, instead of all.
    cores: int | None = None

    @abc.abstractmethod
    def run(self, runner: HostsRunner, deployment: Deployment) -> Json:
        """One run, whose work is verified."""

    def warm_up(self, runner: Runner) -> float:
        """The load generator's own, for small values."""
        return runner.settings.seconds / 5

    def planned_seconds(self, runner: Runner) -> float:
        return SETUP_SECONDS + self.warm_up(runner) + runner.settings.seconds

    def conditions(self, runner: Runner) -> Json:
        return super().conditions(runner) | {"title": self.title, "cores": self.cores}

    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Deployment]:
        return on_hosts(runner).deploy(name, self.cores)

    def measure(self, runner: Runner, deployment: Deployment) -> Json:
        outcome = "failed"
        try:
            run = self.run(on_hosts(runner), deployment)
            outcome = f"saturated: {bottleneck.verdict(run['shares'])}"
            return run
        finally:
            on_hosts(runner).progress.step(self.planned_seconds(runner), f"{self.name}: {deployment.name}: {outcome}")


@dataclass(frozen=True, kw_only=True)
class Updates(Load):
    """Kubernetes' pod updates through every member, with three watches, heartbeats and compactions."""

    pods: int = STORED_PODS

    def warm_up(self, runner: Runner) -> float:
        return runner.settings.warm_up

    def generator(self, runner: HostsRunner, client: Client, *flags: object) -> Generator:
        settings = runner.settings
        words = ["objects", "--endpoints", ",".join(member.endpoint for member in runner.layout.members)]
        words += ["--keys", str(settings.pods(self.pods)), "--compact-interval", str(settings.compact_interval)]
        words += ["--warm-up", str(self.warm_up(runner)), "--seconds", str(settings.seconds)]
        # The last of a repeated flag counts.
        return Generator(client, [*words, *(QUICK_FLAGS if settings.quick else ()), *self.flags, *flags])

    def update(self, runner: HostsRunner, deployment: Deployment, generators: list[Generator]) -> Json:
        run = deployment.measure(generators)
        expected = len(generators) * runner.settings.pods(self.pods)
        found = [deployment.count(member, PODS)["keys"] for member in deployment.members]
        runner.verify(
            f"{self.name}: {deployment.name}'s members hold {found} of {expected} pods", {*found} == {expected}
        )
        return run

    def run(self, runner: HostsRunner, deployment: Deployment) -> Json:
        # A generator that verifies watches must have made every write, so there is only one.
        return self.update(runner, deployment, [self.generator(runner, runner.layout.clients[0])])


class ParallelUpdates(Updates):
    """Each generator has its own pods. None sends heartbeats, whose setup would make it start later than the others."""

    def run(self, runner: HostsRunner, deployment: Deployment) -> Json:
        generators = []
        for index, client in enumerate(generator_slots(runner.layout)):
            flags = ("--watchers", 0, "--heartbeat-rate", 0, "--seed", index + 1)
            # The first compacts for all.
            generators.append(self.generator(runner, client, *flags, *(("--compact-interval", 0) if index else ())))
        return self.update(runner, deployment, generators)


@dataclass(frozen=True, kw_only=True)
class PacedUpdates(Updates):
    """At a share of the server's own rate at full load, or else at the everyday rate."""

    share: float | None = None

    def warm_up(self, runner: Runner) -> float:
        return runner.settings.warm_up / 2

    def run(self, runner: HostsRunner, deployment: Deployment) -> Json:
        offered = EVERYDAY_RATE
        if self.share:
            full = runner.results[HEADLINES.name]["workloads"][FULL_LOAD.name]["runs"][deployment.name]
            if not full:
                raise NotAvailable("its rate at full load is unknown")
            offered = max(1, round(self.share * statistics.median(run["rate"] for run in full)))
        generator = self.generator(runner, runner.layout.clients[0], "--rate", offered)
        return self.update(runner, deployment, [generator]) | {"offered": offered}


class Puts(Load):
    def run(self, runner: HostsRunner, deployment: Deployment) -> Json:
        # The generator itself fails unless the revision has risen by exactly its acknowledged writes.
        words = ("put", "--address", deployment.leader().endpoint, "--keys", SMALL_KEYS, *SMALL_VALUES)
        flags = ("--seconds", runner.settings.seconds, *self.flags)
        run = deployment.measure([Generator(runner.layout.clients[0], [*words, *flags])])
        found = [deployment.count(member)["revision"] for member in deployment.members]
        text = f"{self.name}: {deployment.name}'s members are at revisions {found} after {run['calls']} measured puts"
        runner.verify(text, len({*found}) == 1 and found[0] > run["calls"])
        return run


class Gets(Load):
    def run(self, runner: HostsRunner, deployment: Deployment) -> Json:
        keys = runner.settings.pods(SMALL_KEYS)
        flags = ("--keys", keys, *SMALL_VALUES)
        fill = Generator(runner.layout.clients[0], ["fill", "--address", deployment.leader().endpoint, *flags])
        deployment.generate([fill], 0)
        found = [deployment.count(member)["keys"] for member in deployment.members]
        runner.verify(f"{self.name}: {deployment.name}'s members hold {found} of {keys} keys", {*found} == {keys})
        slots = generator_slots(runner.layout)
        # Every member has the same number of generators.
        count = max(1, len(slots) // len(deployment.members)) * len(deployment.members)
        return deployment.measure(
            [
                Generator(client, ["get", "--address", member.endpoint, *flags, "--seconds", runner.settings.seconds])
                for _, client, member in zip(range(count), cycle(interleaved(slots)), cycle(deployment.members))
            ]
        )


@dataclass(frozen=True, kw_only=True)
class BesidePeers(Load):
    load: PeerLoad

    def warm_up(self, runner: Runner) -> float:
        return self.load.warm_up(runner.settings)

    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Deployment]:
        # The link is measured on the member's port, so before the member takes it.
        runner.shared["floor"] = (
            preflight.floor(on_hosts(runner).layout, runner.settings) if self.load.has_floor else {}
        )
        return super().setup(runner, name)

    def run(self, runner: HostsRunner, deployment: Deployment) -> Json:
        def generators(words: Sequence[object]) -> list[Generator]:
            return [Generator(runner.layout.clients[0], [*words, "--address", deployment.members[0].endpoint])]

        run = self.load.measure(
            runner,
            deployment.name,
            untimed=lambda words: deployment.generate(generators(words), 0)[0],
            timed=lambda words: deployment.measure(generators(words)),
        )
        return run | dict(runner.shared["floor"])


def interleaved(slots: list[Client]) -> list[Client]:
    """Each client once before any twice, so that leaving out the last slots leaves out no client."""
    return [slots[at] for at in sorted(range(len(slots)), key=lambda at: slots[:at].count(slots[at]))]


WITH_WATCHES = (RATE, P99, HEARTBEAT_P99, CANCELLED, CPU, MEMORY)
FULL_LOAD = Updates("pods", "Updates of 10 KB pods", WITH_WATCHES)
PARALLEL = ParallelUpdates("parallel", "Only pod updates, from all clients", (RATE, P99, CPU), pods=FEW_PODS)
GETS = Gets("gets", "Linearizable gets from all clients", (RATE, P99, CPU))
HEADLINES = Group(
    "headlines",
    "Headlines",
    lambda measured: f"{figures.extent(measured)} on fresh members with mutual TLS: the median and the range.",
    (
        FULL_LOAD,
        Updates("incompressible", "Updates of incompressible pods", WITH_WATCHES, flags=INCOMPRESSIBLE),
        PARALLEL,
        Puts("writers", "300 writers of 512 bytes", (RATE, P99, CPU), flags=("--connections", 30, "--streams", 10)),
        Puts("lone", "One put at a time", (P50, P99), flags=("--connections", 1, "--streams", 1)),
        GETS,
    ),
)
SCALED = (PARALLEL, GETS)


def latency(is_quick: bool) -> Group:
    paced = PacedUpdates("latency-everyday", f"{EVERYDAY_RATE} pod updates/s", (P99,), pods=FEW_PODS)
    shares = [
        replace(paced, name=f"latency-{100 * share:g}", title=f"{share:.0%} of the full load", share=share)
        for share in (QUICK_SHARES if is_quick else SHARES)
    ]
    return Group("latency", "Latency against offered load", figures.extent, [paced, *shares])


def core_counts(available: int) -> list[int]:
    """Powers of two and all cores. On a large machine, the counts just above one are left out."""
    counts = sorted({1 << power for power in range(available.bit_length())} | {available})
    return counts[:1] + counts[1:][1 - CORE_COUNTS_MAX :]


def cores(layout: Layout, is_quick: bool) -> Group:
    counts = core_counts(min(len(member.cpus) for member in layout.members))
    workloads = [
        replace(load, name=f"{load.name}-cores-{count}", title=f"{load.title}, cores: {count}", cores=count)
        for load in SCALED
        for count in (sorted({counts[0], counts[-1]}) if is_quick else counts)
    ]
    return Group("cores", "Throughput against cores", figures.extent, [replace(w, servers=(OURS,)) for w in workloads])


def beside_peers(runner: HostsRunner, only: tuple[str, ...], rounds: int) -> tuple[Group, HostsRunner]:
    """The group, and its runner, which has only the first member and the first client."""
    servers = tuple(peer_loads.servers(runner.results))
    loads = [
        BesidePeers(each.name, each.title, each.shown, servers=servers, cores=1, load=each) for each in peer_loads.LOADS
    ]
    alone = replace(
        runner,
        settings=replace(runner.settings, only=only, rounds=rounds),
        programs=runner.programs | {name: (f"./{peer.program}",) for name, peer in peers.PEERS.items()},
        layout=Layout(runner.layout.members[:1], runner.layout.clients[:1]),
    )
    return Group(peers.PART, "Beside the peers", figures.extent, loads), alone


def run(runner: HostsRunner, only: tuple[str, ...], peer_rounds: int) -> None:
    """`only` names groups or their loads. A curve has one round for each of its points."""
    once = replace(runner.settings, rounds=1)
    headlines = {*only, *([FULL_LOAD.name] if "latency" in only else [])}
    steps = [(HEADLINES, replace(runner, settings=replace(runner.settings, only=tuple(headlines))))]
    for group in (latency(runner.settings.quick), cores(runner.layout, runner.settings.quick)):
        steps.append((group, replace(runner, settings=replace(once, only=only))))
    if peer_rounds:
        group, alone = beside_peers(runner, only, peer_rounds)
        steps.append((group, alone))
        for name in peers.PEERS:
            runner.results["servers"][name] = {"command": " ".join(alone.command(name, alone.layout.members[0]))}
    runner.progress.began = time.monotonic()
    for group, each in steps:
        for load in group.selected(each.settings.only):
            assert isinstance(load, Load)
            runs = each.settings.rounds * len(load.servers or runner.programs)
            runner.progress.plan(runs * load.planned_seconds(each))
    say(f"about {clock(runner.progress.planned)} planned; results in {runner.output}")
    for group, each in steps:
        group.run(each)
