"""A pod network: a bridge, a namespace with a new address for every pod, and a DNS server."""

import functools
import ipaddress
import itertools
import socket
import threading
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from tools import need_own_network, run


class Network:
    def __init__(self, name: str, subnet: str) -> None:
        self.name, self.subnet = name, ipaddress.ip_network(subnet)
        self.gateway = str(self.subnet[1])
        # The address of each DNS name.
        self.names: dict[str, str] = {}
        self._numbers = itertools.count(2)
        # Without an address of its own, a bridge changes it as pods come and go.
        run("ip", "link", "add", name, "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "-batch", "-", stdin=self._configuration(name, self.gateway))
        server = socket.socket(socket.AF_INET if self.subnet.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)
        server.bind((self.gateway, 53))
        threading.Thread(target=self._serve_dns, args=(server,), daemon=True).start()

    def attach(self) -> tuple[Path, str]:
        """Creates a namespace. Returns its path and its address."""
        number = next(self._numbers)
        name, address = f"{self.name}-{number}", str(self.subnet[number])
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "up", "master", self.name, "type", "veth", "peer", "eth0", "netns", name)
        run("ip", "-n", name, "-batch", "-", stdin="link set lo up\n" + self._configuration("eth0", address))
        return Path("/run/netns", name), address

    def detach(self, namespace: Path, address: str) -> None:
        self.names = {name: other for name, other in self.names.items() if other != address}
        run("ip", "link", "delete", namespace.name)
        run("ip", "netns", "delete", namespace.name)

    def _configuration(self, device: str, address: str) -> str:
        flags = "nodad" if self.subnet.version == 6 else ""
        return f"link set {device} up\naddress add {address}/{self.subnet.prefixlen} dev {device} {flags}\n"

    def _serve_dns(self, server: socket.socket) -> None:
        kind = dns.rdatatype.A if self.subnet.version == 4 else dns.rdatatype.AAAA
        while True:
            packet, sender = server.recvfrom(4096)
            response = dns.message.make_response(dns.message.from_wire(packet), recursion_available=True)
            [question] = response.question
            address = self.names.get(question.name.to_text(omit_final_dot=True))
            if not address:
                response.set_rcode(dns.rcode.NXDOMAIN)
            elif question.rdtype == kind:
                response.answer.append(dns.rrset.from_text(question.name, 5, "IN", kind, address))
            server.sendto(response.to_wire(), sender)


@functools.cache
def networks() -> dict[int, Network]:
    """This process's networks, by IP version. Neither has a route to anywhere else."""
    need_own_network()
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    return {4: Network("ipv4", "192.0.2.0/24"), 6: Network("ipv6", "2001:db8::/64")}
