"""Members with mutual TLS, each in a network namespace, and the router between them, on which the clients run.

Member N has a link for clients, with the address 10.0.0.N, and one for peers, with 10.0.1.N.
"""

import base64
import http.client
import json
import os
import ssl
import subprocess
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from machine import shell, wait_until

ROUTER = "10.0.0.254"
PLAINTEXT_PORT = 2378


@dataclass
class Settings:
    cell: str
    kind: str
    server: str
    output: str
    flags: list[str]
    strict: bool
    size: int
    scale: int
    auth: bool


def issue_certificates() -> None:
    hosts = ",".join(f"IP:10.0.{network}.{host}" for network in (0, 1) for host in (1, 2, 3, 4, 5, 254))
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes 2>/dev/null"
    shell(f"{request} -subj /CN=ca -keyout ca.key -out ca.crt")
    # With authentication, etcd's JSON gateway refuses a certificate that has a common name.
    for name, subject in ("server", "/O=ringd"), ("client", "/CN=root"):
        extensions = f"-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:ringd,{hosts}"
        shell(f"{request} -subj {subject} -CA ca.crt -CAkey ca.key {extensions} -keyout - >{name}.pem")


@cache
def tls() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations("ca.crt")
    context.load_cert_chain("server.pem")
    return context


def puts(keys: list[str], size: int = 0) -> dict:
    """A transaction that gives these keys incompressible values."""
    pairs = ([base64.b64encode(field).decode() for field in (key.encode(), os.urandom(size))] for key in keys)
    return {"success": [{"request_put": {"key": key, "value": value}} for key, value in pairs]}


class Connection:
    """A connection to a member's JSON gateway and probes. It is reopened after a failure."""

    def __init__(self, host: str, timeout: float = 10, token: str = "") -> None:
        self.http = http.client.HTTPSConnection(host, 2379, timeout=timeout, context=tls())
        self.headers = {"Authorization": token} if token else {}

    def request(self, path: str, body: dict | None = None) -> tuple[int, str]:
        try:
            method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
            self.http.request(method, path, data, self.headers)
            response = self.http.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            self.http.close()
            return 0, repr(error)

    def call(self, route: str, body: dict) -> dict:
        """The response, which is empty if the call has failed."""
        status, text = self.request(f"/v3/{route}", body)
        return json.loads(text) if status == 200 else {}

    def insist(self, route: str, body: dict) -> dict:
        result = [0, ""]

        def succeeds() -> bool:
            result[:] = self.request(f"/v3/{route}", body)
            return result[0] == 200

        wait_until(f"{route} succeeds", succeeds)
        return json.loads(result[1])


class Member:
    def __init__(self, number: int, settings: Settings) -> None:
        self.name, self.host, self.peer_host = f"m{number}", f"10.0.0.{number}", f"10.0.1.{number}"
        self.volume = Path(self.name).resolve()
        self.volume.mkdir()
        self.log = Path(settings.output, f"{self.name}.log")
        self.launcher = ["nsenter", f"--net=/run/netns/{self.name}"]
        self.peer_port = 2380
        peers = ",".join(f"m{peer}=https://10.0.1.{peer}:2380" for peer in range(1, settings.size + 1))
        self.command = [settings.server, f"--name={self.name}", f"--data-dir={self.volume}/data", *settings.flags]
        self.command += [f"--initial-cluster={peers}", f"--initial-advertise-peer-urls=https://{self.peer_host}:2380"]
        url = f"https://{self.host}:2379"
        plaintext = f",http://{self.host}:{PLAINTEXT_PORT}" if "plaintext" in settings.cell else ""
        self.command += [f"--advertise-client-urls={url}", f"--listen-client-urls={url}{plaintext}"]
        files = ["cert-file=server.pem", "key-file=server.pem", "trusted-ca-file=ca.crt", "client-cert-auth"]
        self.command += [f"--{side}{flag}" for side in ("", "peer-") for flag in files]
        self.plug_in()

    def plug_in(self) -> None:
        outside, inside = [f"netns add {self.name}"], ["link set lo up"]
        for link, host in ("clients", self.host), ("peers", self.peer_host):
            network, port = host.rsplit(".", 1)[0], f"{self.name}-{link}"
            # Without segmentation offload, a lost or queued packet has its size on the wire.
            outside += [f"link add {port} up gso_max_segs 1 type veth peer {link} gso_max_segs 1 netns {self.name}"]
            outside += [f"address add {network}.254 peer {host} dev {port}"]
            inside += [f"link set {link} up", f"address add {host} peer {network}.254 dev {link}"]
            inside += [f"route add {network}.0/24 via {network}.254"]
        shell("ip -batch -", "\n".join(outside))
        shell(f"ip -netns {self.name} -batch -", "\n".join(inside))

    def start(self) -> None:
        listener = f"--listen-peer-urls=https://{self.peer_host}:{self.peer_port}"
        with self.log.open("a") as log:
            self.process = subprocess.Popen([*self.launcher, *self.command, listener], stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def has_exited(self) -> bool:
        return self.process.poll() is not None

    def is_ready(self) -> bool:
        return Connection(self.host, 3).request("/readyz")[0] == 200


class Cluster:
    def __init__(self, settings: Settings) -> None:
        assert os.getpid() == 1, "a cell needs namespaces of its own; use the script `run`"
        shell("mount -t tmpfs tmpfs /run; ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward")
        issue_certificates()
        self.settings = settings
        self.members = [Member(number + 1, settings) for number in range(settings.size)]
        self.healthy, self.lagging, self.sick = self.members[:3]
        self.token = ""

    def start(self) -> None:
        for member in self.members:
            member.start()
        for member in self.members:
            wait_until(f"{member.name} is ready", member.is_ready)
        if self.settings.auth:
            connection, root = self.connect(self.healthy), {"name": "root", "password": "root"}
            connection.insist("auth/user/add", root)
            connection.insist("auth/user/grant", {"user": "root", "role": "root"})
            connection.insist("auth/enable", {})
            self.token = connection.insist("auth/authenticate", root)["token"]

    def connect(self, member: Member, timeout: float = 10) -> Connection:
        return Connection(member.host, timeout, self.token)

    def elect(self, leader: Member) -> None:
        def leads() -> bool:
            status = self.connect(leader).insist("maintenance/status", {})
            if status.get("leader") == status["header"]["member_id"]:
                return True
            for member in self.members:
                self.connect(member).call(
                    "maintenance/transfer-leadership", {"targetID": status["header"]["member_id"]}
                )
            return False

        wait_until(f"{leader.name} leads", leads)
