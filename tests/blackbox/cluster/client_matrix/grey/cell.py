"""One cell on one server. This is the first process of its namespaces, so all others end with it."""

import json
import os
import sys
import threading
import time
import traceback
from collections import Counter
from dataclasses import asdict
from itertools import pairwise, product
from pathlib import Path

from cluster import ROUTER, Cluster, Settings, puts
from faults import ALL_FAULTS, FAULTS
from load import Load
from machine import holds_within
from proxies import start_balancer
from verdict import Harms

BALANCED = [
    "haproxy+link-one-way",
    "haproxy+disk-full",
    "haproxy-health+disk-full",
    "haproxy-tcp+repair",
    "nginx+disk-full",
    "nginx-defaults+repair",
    "nginx-plaintext+repair",
]
CELLS = ["/".join(parts) for parts in product([*FAULTS, *BALANCED], ["leader", "follower"], ["alone", "catching-up"])]
SHORT_LOG = ["--snapshot-count=100", "--snapshot-catchup-entries=100"]


def leave_behind(cluster: Cluster) -> None:
    """Kills a member, and writes more entries than the others keep, so that it will need a snapshot."""
    cluster.lagging.kill()
    connection = cluster.connect(cluster.healthy)
    for key in range(220):
        connection.insist("kv/txn", puts([f"missed/{key}"], 4000 * cluster.settings.scale))
    # ringd releases entries only after a checkpoint, which this forces.
    for member in cluster.members:
        if member is not cluster.lagging:
            cluster.connect(member).insist("maintenance/defragment", {})


def silent_watches(load: Load, end: float) -> int:
    """The watches that delivered nothing towards the end of the fault, although their keys were written."""
    since = end - load.deadline - 1
    return len(load.without("event", since)) if load.select("probe", since + 1, end - 2) else 0


def skipped_events(load: Load) -> int:
    versions: dict[str, list[int]] = {session: [0] for session in load.sessions}
    for event in load.select("event"):
        versions[event.session].append(int(event.detail))
    return sum(later != earlier + 1 for seen in versions.values() for earlier, later in pairwise(seen))


def lost_leases(cluster: Cluster, load: Load) -> int:
    """The leases that have expired, or that their clients have given up."""
    lost = {report.session for report in load.select("lease-lost")}
    if response := cluster.connect(cluster.healthy, load.deadline).call("lease/leases", {}):
        alive = {lease["ID"] for lease in response.get("leases", [])}
        lost |= {report.session for report in load.select("lease") if report.detail not in alive}
    return len(lost)


def describe_sick_member(cluster: Cluster, load: Load) -> str:
    status, text = cluster.connect(cluster.sick, 1).request("/readyz?verbose")
    load.record("test", "readyz", repr(text))
    return "exited" if cluster.sick.has_exited() else "ready" if status == 200 else "unready"


def recovers(cluster: Cluster, load: Load) -> bool:
    """Only a member that has exited is restarted. Any other must return by itself."""
    healed = load.record("test", "healed")
    for member in cluster.members:
        if member.has_exited():
            member.start()
    return holds_within(
        12 * load.deadline,
        lambda: not load.without("put", healed) and all(member.is_ready() for member in cluster.members),
    )


def play(settings: Settings) -> Harms:
    name, role, company = settings.cell.split("/")
    balancer, _, fault = name.rpartition("+")
    catches_up = company == "catching-up"
    settings.flags += SHORT_LOG if catches_up else []
    settings.flags += ["--election-timeout=3000"] if settings.strict else []
    cluster = Cluster(settings)
    load = Load(cluster)
    leader = cluster.sick if role == "leader" else cluster.healthy
    steps = ALL_FAULTS[fault](cluster, load)
    next(steps)
    cluster.start()
    cluster.elect(leader)
    next(steps)
    if catches_up:
        leave_behind(cluster)
    if balancer:
        start_balancer(cluster, balancer)
    load.connect([ROUTER] if balancer else [member.host for member in cluster.members])
    # A slow leader may have been replaced meanwhile.
    cluster.elect(leader)

    begin = load.record("test", "fault")
    next(steps)
    if catches_up:
        cluster.lagging.start()
    # The fault outlasts an election and then a lease that is not renewed.
    time.sleep(load.lease_ttl + 8)
    end = load.record("test", "end")
    silent, lost = silent_watches(load, end), lost_leases(cluster, load)
    state = describe_sick_member(cluster, load)
    load.stop_repeating()
    next(steps, None)

    failed, written = load.select("call-failed", begin, end), load.select("put", begin, end)
    writes = sorted(report.time for report in written + load.select("probe", begin, end))
    incidents = failed + load.select("watch-ended", begin, end) + load.select("lease-lost", begin, end)
    return Harms(
        puts=len(written),
        failed_calls=len(failed),
        gap=max(later - earlier for earlier, later in pairwise([begin, *writes, end])),
        lost_leases=lost,
        silent_watches=silent,
        # ringd must recover whatever etcd does, so the control does not spend that time.
        recovered=settings.kind == "etcd" or recovers(cluster, load),
        skipped_events=skipped_events(load),
        state=state,
        reports=Counter(f"{report.what} {report.detail:.160}" for report in incidents).most_common(4),
        logs=settings.output,
    )


def abort(failure: threading.ExceptHookArgs) -> None:
    """A cell that has lost a thread would measure another load or fault."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    # Linux shares the CPUs among sessions, so this keeps a busy neighbour from becoming a second fault.
    os.setsid()
    threading.excepthook = abort
    harms = play(Settings(**json.loads(sys.argv[1])))
    Path(harms.logs, "harms.json").write_text(json.dumps(asdict(harms)))
