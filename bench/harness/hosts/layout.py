"""Which host, address, ports and CPUs each member and each client has."""

import argparse
import ipaddress
from dataclasses import dataclass
from itertools import zip_longest

from ..cluster import NAMES
from ..machine import Failure
from .connection import Host
from .probe import endpoint

LOOPBACK = "127.0.0.1"


@dataclass(frozen=True)
class Target:
    """An entry of `--members` or `--clients`: what ssh connects to, and where a member there listens."""

    destination: str
    address: str | None = None


def targets(text: str) -> list[Target]:
    found = []
    for entry in text.split(","):
        destination, has_address, address = entry.strip().partition("=")
        if not destination or destination.startswith("-") or any(map(str.isspace, destination)):
            raise argparse.ArgumentTypeError(f"{entry!r} is not a host, user@host or an alias of ssh")
        try:
            found.append(Target(destination, str(ipaddress.ip_address(address)) if has_address else None))
        except ValueError:
            raise argparse.ArgumentTypeError(f"{address!r} in {entry!r} is not an IP address") from None
    return found


@dataclass(frozen=True)
class Client:
    host: Host
    cpus: list[int]


@dataclass(frozen=True)
class Member:
    name: str
    host: Host
    cpus: list[int]
    address: str
    client_port: int
    peer_port: int

    @property
    def endpoint(self) -> str:
        return endpoint(self.address, self.client_port)

    @property
    def peer_url(self) -> str:
        return f"https://{endpoint(self.address, self.peer_port)}"


@dataclass(frozen=True)
class Layout:
    members: list[Member]
    clients: list[Client]

    @property
    def hosts(self) -> list[Host]:
        return list(dict.fromkeys([*self.member_hosts, *self.client_hosts]))

    @property
    def member_hosts(self) -> list[Host]:
        return list(dict.fromkeys(member.host for member in self.members))

    @property
    def client_hosts(self) -> list[Host]:
        return [client.host for client in self.clients]

    def members_on(self, host: Host) -> list[Member]:
        return [member for member in self.members if member.host is host]


def divide[Item](cores: list[Item], members: int, has_client: bool) -> tuple[list[list[Item]], list[Item]]:
    """Equal shares for a host's members, and the rest for its client. With too few cores, the members share theirs."""
    share = len(cores) // (members + has_client)
    if share:
        return [cores[at * share : (at + 1) * share] for at in range(members)], cores[members * share :]
    return [cores[: max(1, len(cores) - has_client)]] * members, cores[-1:]


def spread(cores: list[list[int]]) -> list[int]:
    """The CPUs of physical cores, in an order in which no core appears twice before all have appeared."""
    return [cpu for threads in zip_longest(*cores) for cpu in threads if cpu is not None]


def arrange(members: list[Target], clients: list[Target], hosts: dict[str, Host], port: int) -> Layout:
    """A host with one role gives it all of its cores."""
    shares = {}
    for name, host in hosts.items():
        count = sum(member.destination == name for member in members)
        shares[name] = divide(host.facts["cpus"], count, any(client.destination == name for client in clients))
    placed = []
    for index, target in enumerate(members):
        host = hosts[target.destination]
        address = target.address or (LOOPBACK if len(hosts) == 1 else host.facts["ssh_address"])
        if not address or (len(hosts) > 1 and not is_routable(address)):
            raise Failure(
                f"{host.name}: other hosts cannot reach a member at {address or 'an unknown address'}; "
                f"name its address, as in --members {host.name}=ADDRESS"
            )
        cpus = spread(shares[target.destination][0].pop(0))
        placed.append(Member(NAMES[index], host, cpus, address, port + 2 * index, port + 2 * index + 1))
    return Layout(placed, [Client(hosts[each.destination], spread(shares[each.destination][1])) for each in clients])


def is_routable(text: str) -> bool:
    address = ipaddress.ip_address(text)
    return not (address.is_loopback or address.is_unspecified or (address.version == 6 and address.is_link_local))
