"""One round of each short workload, by the code of `scripts/bench compare`. A failed check raises `Failure`."""

import dataclasses
import pathlib

from .. import apiserver, everyday, grpc, leader_faults, neighbours, objects, scenarios
from ..cluster import Cluster
from ..figures import Json
from ..leader_faults import Client, Fault
from ..machine import Failure
from ..object_runs import Extent, ObjectRuns
from ..runs import Comparison, verify
from ..server import Server
from . import plan

FOLLOWER = Client("follower", "A follower's client")
OWN = Client("own", "The leader's client", lambda cluster: [cluster.leader])
ALL_ENDPOINTS = Client("all", "A client of all members", lambda cluster: cluster.members)


def kill_and_restart(cluster: Cluster, seconds: float) -> None:
    leader_faults.kill(cluster, seconds)
    cluster.leader.restart()


class Rounds:
    """The rounds of one step. Each workload's method takes the name of a server."""

    def __init__(self, comparison: Comparison, extent: Extent, go_bench: pathlib.Path, shared: pathlib.Path) -> None:
        self.comparison, self.extent, self.go_bench, self.shared = comparison, extent, go_bench, shared
        self.stores = ObjectRuns(comparison, self.limited_to(plan.STORED_PODS), None)
        # `measure_import` compares each hash with those of these runs.
        self.imports: list[Json] = []
        self.stores.group["workloads"][objects.IMPORT.name] = {"runs": {"all": self.imports}}

    def limited_to(self, pods: int) -> Extent:
        return dataclasses.replace(self.extent, keys_max=None if self.extent.quick else pods)

    def reads(self, name: str) -> Json:
        cases: Json = {
            case: {"seconds": self.extent.seconds, "runs": {name: []}, "problems": []} for case in ("get", "many")
        }
        apiserver.run_cases(self.comparison, self.go_bench, apiserver.THREE, name, cases)
        if problems := [problem for about in cases.values() for problem in about["problems"]]:
            raise Failure(problems[0])
        return {case: about["runs"][name][0] for case, about in cases.items()}

    def updates(self, name: str, workload: objects.Workload, pods: int) -> Json:
        return ObjectRuns(self.comparison, self.limited_to(pods), None).measure(workload, name, self.shared)

    def pods(self, name: str) -> Json:
        return self.updates(name, objects.CLUSTER, plan.PODS)

    def incompressible(self, name: str) -> Json:
        return self.updates(name, objects.CLUSTER_INCOMPRESSIBLE, plan.PODS)

    def everyday(self, name: str) -> Json:
        (workload,) = everyday.selected(("everyday-100",), "default")
        return self.updates(name, workload, plan.EVERYDAY_PODS)

    def fault(self, name: str, fault: Fault) -> Json:
        with leader_faults.fresh_cluster(self.comparison, name, fault) as cluster:
            runs = leader_faults.measure(self.go_bench.with_name("steady-client"), cluster, fault, self.extent.seconds)
        if not all(map(leader_faults.is_exact, runs)):
            raise Failure(f"a put was lost or applied twice: {runs}")
        return {client.workload: run for client, run in zip(fault.clients, runs, strict=True)}

    def killed(self, name: str) -> Json:
        return self.fault(name, Fault(kill_and_restart, (FOLLOWER, OWN)))

    def frozen(self, name: str) -> Json:
        return self.fault(name, Fault(leader_faults.freeze, (FOLLOWER,)))

    def rolling(self, name: str) -> Json:
        return self.fault(name, Fault(leader_faults.restart_all, (ALL_ENDPOINTS,)))

    def flood(self, name: str) -> Json:
        floods = [flood for flood in neighbours.FLOODS if flood.calls in ("none", "writes")]
        with neighbours.loaded_store(self.comparison, name, "one", self.limited_to(plan.FLOOD_PODS)) as store:
            runs = {flood.calls: store.measure(flood, self.comparison.settings.settle_seconds) for flood in floods}
            if store.died():
                raise Failure(f"the member died; its log ends with:\n{store.entry.log_end()}")
        return runs

    def store(self, name: str) -> Json:
        run = self.stores.measure(objects.STORE, name, self.shared)
        self.imports.append(self.stores.measure(objects.IMPORT, name, self.shared))
        return run | {"import": self.imports[-1]}

    def put(self, name: str) -> Json:
        with self.comparison.directory() as directory:
            server = Server(name, self.comparison.programs[name], directory, self.comparison.loader)
            with ObjectRuns.stopped_afterwards(server):
                before = server.await_ready()["revision"]
                flags = ("--value-bytes", scenarios.VALUE_BYTES, "--seconds", self.extent.seconds)
                run = dict(server.load("put", *scenarios.SHALLOW, *flags))
                holds, description = verify(run, grpc.revision(server.address) - before)
        if not holds:
            raise Failure(description)
        return run
