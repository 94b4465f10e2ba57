"""Reads and updates through Kubernetes' own storage layer, by the Go benchmark in tests/k8s/bench.

One resource is written continuously while a client reads a quiet one. A failed call or a stale read fails the run.
"""

import json
from contextlib import AbstractContextManager
from dataclasses import dataclass

from .certificates import client_tls_flags
from .cluster import Cluster, endpoints
from .figures import Json
from .machine import Failure
from .process import output_of
from .runner import Runner
from .server import LOAD_CORE, Server
from .workloads import Workload

WARM_UP_SECONDS = 0.5
OVERRUN_SECONDS_MAX = 120


def measure(runner: Runner, members: list[Server], case: str) -> Json:
    """One case on running servers, with the client on the load generator's core."""
    seconds = runner.settings.seconds
    command = [runner.go_bench, "--endpoints", endpoints(members), *client_tls_flags(), "--case", case]
    command += ["--seconds", f"{seconds:g}", "--warmup", f"{WARM_UP_SECONDS:g}"]
    run = dict(json.loads(output_of(*command, cores=LOAD_CORE, timeout=seconds + OVERRUN_SECONDS_MAX)))
    if not run["reads"]:
        raise Failure(f"apiserver-bench --case {case} completed no read")
    return run


@dataclass(frozen=True)
class Reads(Workload[Cluster]):
    case: str

    def setup(self, runner: Runner, name: str) -> AbstractContextManager[Cluster]:
        return runner.cluster(name, size=self.members, tls=self.tls)

    def measure(self, runner: Runner, cluster: Cluster) -> Json:
        run = measure(runner, cluster.members, self.case)
        runner.check(f"{self.name} on {cluster.name}: none of {run['reads']} reads failed or was stale", True)
        return run
