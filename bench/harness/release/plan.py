"""The steps of a release run. Budgets are in seconds on two slow cores, for three rounds of all servers, with setup."""

import os
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, replace
from functools import partial, reduce
from typing import Any

from .. import apiserver, neighbours, objects, peer_loads
from ..cluster import Cluster, endpoints
from ..figures import Json
from ..hosts import probe
from ..leader_faults import Client, Fault, freeze, kill_and_restart, restart_all
from ..machine import sync_latency
from ..object_runs import Updates
from ..peer_loads import PeerLoad
from ..runner import Runner
from ..server import LOAD_CORE, SERVER_CORE, Server, free_ports
from ..workloads import Workload
from .saturation import with_server_busy

PODS, EVERYDAY_PODS, FLOOD_PODS, STORED_PODS = 5_000, 2_000, 2_000, 40_000
FEW_PODS, WATCHES = 1_000, 30
# Updates a second, of which latencies take the first that saturates neither server.
PACED_RATES = (100, 50, 25, 10)
# The updates a second of tests/k8s/bench.
APISERVER_RATE = 300
# A server is behind if it completes less of the offered rate. The Go client also skips updates when it is late itself.
SERVED_MIN, APISERVER_SERVED_MIN = 0.9, 0.67
# How long a killed leader stays down.
DOWN_SECONDS = 3


@dataclass(frozen=True)
class Short:
    """Workloads in rounds of `seconds`, which is 0 for fixed work."""

    name: str
    budget: float
    # By the field of a round that has their figures. Those under "" are fields of the round itself.
    workloads: Mapping[str, Workload[Any]]
    pods: int | None = None
    seconds: float = 5
    has_epoll: bool = False
    # Whether a run is complete without it.
    is_optional: bool = False
    # Only a step that must not saturate a server names its load. If it does saturate one, `lighter` replaces it.
    load: str = ""
    lighter: Short | None = None
    # A headline has the rounds of --rounds. If its `seconds` are mere measuring time, --seconds replaces them.
    is_headline: bool = False
    is_timed: bool = True
    # Whether each server gets the number of requests in flight that suits it best.
    is_probed: bool = False
    # Such a step has the rounds of a headline, and at most its seconds.
    has_peers: bool = False


@dataclass(frozen=True)
class Large:
    """A search for the largest cluster that is sustained for `seconds`."""

    name: str
    budget: float
    pods_per_node: int
    seconds: float
    compact_interval: float
    # The default starting sizes of ringd and etcd.
    first_nodes: tuple[int, int]
    is_optional: bool = False


class Reads(apiserver.Reads):
    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        seconds = runner.settings.seconds
        run = with_server_busy(cluster.members, seconds, partial(super().measure, runner, cluster))
        return run | {"is_behind": run["updates"] < APISERVER_SERVED_MIN * APISERVER_RATE * seconds}


class QuietClient(neighbours.Case):
    def measure(self, runner: Runner, store: neighbours.Store) -> Json:
        return with_server_busy(store.members, runner.settings.seconds, partial(super().measure, runner, store))


@dataclass(frozen=True, kw_only=True)
class Paced(Updates):
    rate: int

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        run = self.update(runner, cluster, "--endpoints", endpoints(cluster.members), "--rate", self.rate)
        return run | {"is_behind": run["rate"] < SERVED_MIN * self.rate}


@dataclass(frozen=True)
class BesidePeers(Workload[Server]):
    load: PeerLoad

    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Server]:
        return runner.server(name)

    def measure(self, runner: Runner, server: Server) -> Json:
        def generate(words: Sequence[object]) -> Json:
            return server.load(*words)

        floor = peer_loads.floor(loopback_link(), sync_latency(server.directory)) if self.load.has_floor else {}
        return self.load.measure(runner, server.name, generate, generate) | floor


def loopback_link() -> Json:
    """From the load generator's core to the server's."""

    def on_core[Result](core: str, work: Callable[[], Result]) -> Result:
        # The affinity is that of the pool's thread, and of the threads that it starts.
        with ThreadPoolExecutor(1, initializer=os.sched_setaffinity, initargs=(0, {int(core)})) as pool:
            return pool.submit(work).result()

    [port] = free_ports(1)
    with closing(probe.Listeners()) as listeners:
        on_core(SERVER_CORE, partial(listeners.open, "127.0.0.1", port))
        return on_core(LOAD_CORE, partial(probe.measure, "127.0.0.1", port, 0))


def beside_peers(load: PeerLoad) -> Short:
    budget = 330 if load.compacts else 240
    workloads = {"": BesidePeers(load.name, load.title, load.shown, load)}
    return Short(load.name, budget, workloads, seconds=peer_loads.SECONDS, is_optional=True, has_peers=True)


def reads(members: int, load: str) -> Short:
    case = partial(Reads, title="", shown=(), family="reads", members=members, tls=True)
    return Short("reads", 125, {name: case(name, case=name) for name in ("get", "many")}, load=load, is_headline=True)


def paced(rate: int) -> Short:
    updates = Paced("everyday", "", (), NO_HEARTBEATS, compacts=False, members=3, tls=True, rate=rate)
    return Short("everyday", 65, {"": updates}, FEW_PODS, load=f"{rate} updates/s", is_headline=True)


def first_unsaturated(*steps: Short) -> Short:
    return reduce(lambda lighter, step: replace(step, lighter=lighter), reversed(steps))


def clients(fault: Fault) -> dict[str, Client]:
    return {client: Client(client, "", (), fault, client, family="fault") for client in fault.clients}


FLOODS = {
    "none": QuietClient("alone", "", (), neighbours.NO_FLOOD, may_die=False, family="flood"),
    "writes": neighbours.Case("writes", "", (), neighbours.WRITES, may_die=False, family="flood"),
}
NO_HEARTBEATS = ("--heartbeat-rate", 0)
MIXED = replace(objects.CLUSTER, name="mixed", flags=("--gets-per-update", 1))
# A compaction would cancel a watch that lags. Few updates are in flight, so that they do not leave the watches behind.
WATCHED = replace(
    objects.CLUSTER, name="watches", flags=("--watchers", WATCHES, "--streams", 16, *NO_HEARTBEATS), compacts=False
)
INCOMPRESSIBLE = replace(objects.CLUSTER, flags=objects.INCOMPRESSIBLE)
KILLED = clients(Fault(kill_and_restart, ("follower", "own")))
STORE: dict[str, Workload[Any]] = {"": objects.STORE, "import": objects.IMPORT}
THREE = Large("three", 3600, 30, 600, 120, (87_000, 3_400))
PEER_STEPS = tuple(map(beside_peers, peer_loads.LOADS))
STEPS: tuple[Short | Large, ...] = (
    first_unsaturated(reads(3, "three members"), reads(1, "one member")),
    Short("pods", 200, {"": objects.CLUSTER}, PODS, seconds=8, has_epoll=True, is_headline=True, is_probed=True),
    Short("mixed", 65, {"": MIXED}, FEW_PODS, seconds=4),
    Short("watches", 50, {"": WATCHED}, FEW_PODS, seconds=4),
    first_unsaturated(*map(paced, PACED_RATES)),
    Short("killed", 60, KILLED, seconds=DOWN_SECONDS + 1, is_headline=True, is_timed=False),
    Short("frozen", 55, clients(Fault(freeze))),
    Short("rolling", 80, clients(Fault(restart_all, ("all",))), seconds=7),
    Short("flood", 125, FLOODS, FLOOD_PODS),
    Short("store", 120, STORE, STORED_PODS, seconds=0, is_headline=True, is_timed=False),
    THREE,
    Short(
        "incompressible", 150, {"": INCOMPRESSIBLE}, PODS, seconds=8, is_optional=True, is_headline=True, is_probed=True
    ),
    *PEER_STEPS,
)
