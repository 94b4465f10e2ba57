"""Checks the hosts before anything is built or copied, and measures their disks and links for the report."""

import time

from .. import peer_loads
from ..figures import Json, digits
from ..machine import Failure, say
from ..runner import FREE_BYTES, Settings
from .connection import Host
from .layout import Layout

# A client stores only the load generator.
CLIENT_FREE_BYTES = 1 << 30
SYNC_WRITES, QUICK_SYNC_WRITES = 300, 20
LINK_SECONDS, QUICK_LINK_SECONDS = 1.0, 0.05
# etcd's manual asks for less at p99.
SLOW_SYNC_US = 10_000
BUSY_CORES = 0.5
MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")
CLOCK_LAG_SECONDS_MAX = 30


def check(layout: Layout, settings: Settings) -> Json:
    """Returns the facts about the hosts, their links, and warnings."""
    for host in layout.hosts:
        needed = FREE_BYTES[settings.form] if layout.members_on(host) else CLIENT_FREE_BYTES
        if (free := host.facts["disk"]["free_bytes"]) < needed:
            place = str(host.directory).rpartition("/")[0]
            raise Failure(f"{host.name}: {needed >> 30} GiB must be free in {place}, and {free >> 20} MiB are")
    links = check_ports(layout, QUICK_LINK_SECONDS if settings.quick else LINK_SECONDS)
    for host in layout.member_hosts:
        sync = host.facts["sync"] = measure_sync(host, settings)
        say(f"{host.name}: a sync takes {digits(sync['p50_us'])} µs at p50, and {digits(sync['p99_us'])} µs at p99")
    found = warnings(layout)
    for warning in found:
        say(f"warning: {warning}")
    return {"hosts": {host.name: host.facts for host in layout.hosts}, "links": links, "warnings": found}


def measure_sync(host: Host, settings: Settings) -> Json:
    return dict(host.call("sync_latency", QUICK_SYNC_WRITES if settings.quick else SYNC_WRITES))


def floor(layout: Layout, settings: Settings) -> Json:
    """Of a write from the first client to the first member, which must not be running."""
    member = layout.members[0]
    member.host.call("listen", member.address, [member.client_port])
    try:
        link = layout.clients[0].host.call("measure_link", member.address, member.client_port, 0)
    finally:
        member.host.call("stop_listening")
    return peer_loads.floor(link, measure_sync(member.host, settings))


def check_ports(layout: Layout, seconds: float) -> list[Json]:
    """Every member's ports must be free, and open to the hosts that will use them. Returns the links between hosts."""
    for member in layout.members:
        try:
            member.host.call("listen", member.address, [member.client_port, member.peer_port])
        except Failure as failure:
            raise Failure(f"{failure}; check the member's address, or choose other ports with --port") from None
    links = []
    for member in layout.members:
        for sources, port in ((layout.member_hosts, member.peer_port), (layout.client_hosts, member.client_port)):
            for source in (each for each in sources if each is not member.host):
                try:
                    link = source.call("measure_link", member.address, port, seconds)
                except Failure as failure:
                    advice = f"open that port, or name another address, as in --members {member.host.name}=ADDRESS"
                    raise Failure(f"{failure}; {advice}") from None
                links.append(link | {"from": source.name, "to": member.host.name})
    for host in layout.member_hosts:
        host.call("stop_listening")
    return links


def warnings(layout: Layout) -> list[str]:
    found = []
    machines: dict[str, list[str]] = {}
    for host in layout.hosts:
        machines.setdefault(host.facts["boot_id"], []).append(host.name)
        if (busy := host.facts["load_at_start"]) > BUSY_CORES:
            found.append(f"{host.name} was busy at the start, with {busy:.1f} cores at work.")
    for names in machines.values():
        if len(names) > 1:
            found.append(f"{', '.join(names)} run on one kernel, so they compete for its CPUs.")
    for host in layout.member_hosts:
        if (kind := host.facts["disk"]["file_system"]) in MEMORY_FILE_SYSTEMS:
            found.append(f"The directory on {host.name} is in memory ({kind}), so a sync costs nothing.")
        if (p99 := host.facts["sync"]["p99_us"]) > SLOW_SYNC_US:
            found.append(f"The disk of {host.name} is slow: a sync takes {digits(p99 / 1000)} ms at p99.")
    return found


def await_clock(host: Host, moment: float) -> None:
    """A host refuses a new certificate until its own clock has reached the `moment` at which that was made."""
    lag = moment - host.call("clock")
    if lag > CLOCK_LAG_SECONDS_MAX:
        raise Failure(f"{host.name}: its clock is {lag:.0f} s behind this machine's, so TLS would fail; set the clocks")
    time.sleep(max(0, lag))
