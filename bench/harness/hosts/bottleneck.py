"""What saturated during a load: how much of each resource was in use, on the host where that was most."""

import statistics

from ..figures import Json
from .layout import Layout

# A closed loop leaves short gaps even at its bottleneck.
SATURATED = 0.85
# Each has a heading in the table, and a name in a sentence.
RESOURCES = {
    "client": ("client's thread", "a client's thread"),
    "client_cpus": ("client's CPUs", "a client's CPUs"),
    "log_core": ("log core", "the log core"),
    "serve_core": ("serve core", "a serve core"),
    "member_cpus": ("member's CPUs", "a member's CPUs"),
    "disk": ("disk", "the disk"),
    "network": ("network", "the network"),
}


def shares(layout: Layout, cores: int | None, links: list[Json], usage: Json, generators: list[Json]) -> Json:
    """`usage` has the rates of each host, and `generators` the reports of the load generators, each with its host.
    A resource that could not be measured is absent."""
    found: Json = {}

    def note(resource: str, host: str, share: float) -> None:
        if resource not in found or share > found[resource]["share"]:
            found[resource] = {"share": share, "host": host}

    def taken(host: str, cpus: list[int]) -> float:
        # Time that a hypervisor takes is as unavailable as time in use.
        return statistics.fmean(sum(usage[host]["cpus"][str(cpu)].values()) for cpu in cpus)

    # A generator is one thread, so it can be saturated on an idle host.
    for generator in generators:
        note("client", generator["host"], generator["client_busy"])
    for client in layout.clients:
        if any(generator["host"] == client.host.name for generator in generators):
            note("client_cpus", client.host.name, taken(client.host.name, client.cpus))
    for member in layout.members:
        host = member.host.name
        note("member_cpus", host, taken(host, member.cpus[:cores]))
        for thread, share in usage[host]["processes"][member.name]["threads"].items():
            note("log_core" if thread.startswith("log/") else "serve_core", host, share)
        if disk := usage[host]["disk"]:
            note("disk", host, disk["busy"])
    for host, rates in usage.items():
        for way, end in (("sent", "from"), ("received", "to")):
            # The preflight sends nothing to a client, whose link is taken to be as fast in both directions.
            measured = [link for link in links if link[end] == host] or [link for link in links if link["from"] == host]
            if measured:
                note("network", host, rates["network"][way] / max(link["byte_rate"] for link in measured))
    return found


def medians(runs: list[Json]) -> Json:
    """For each resource, the round with the median share."""
    measured = (resource for resource in RESOURCES if runs and all(resource in run["shares"] for run in runs))
    return {
        resource: sorted((run["shares"][resource] for run in runs), key=lambda each: each["share"])[len(runs) // 2]
        for resource in measured
    }


def verdict(found: Json) -> str:
    """The saturated resources, the fullest first."""
    fullest = sorted(found, key=lambda resource: -found[resource]["share"])
    saturated = [resource for resource in fullest if found[resource]["share"] >= SATURATED]
    return ", ".join(f"{RESOURCES[resource][1]} ({found[resource]['host']})" for resource in saturated) or "nothing"
