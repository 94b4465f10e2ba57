"""The runner whose members and load generators are on the hosts."""

import json
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from .. import gateway
from ..certificates import certify
from ..figures import OURS, Json
from ..machine import Failure, temporary_directory
from ..peers import PEERS
from ..process import until
from ..progress import Progress
from ..runner import Runner
from ..server import QUOTA_BYTES, READY_SECONDS
from . import bottleneck, preflight
from .connection import Host
from .layout import Client, Layout, Member

# Relative to the agent's directory, in which all programs run.
TLS_FILES = {gateway.CA: "ca.pem", gateway.CERT: "bench.pem", gateway.KEY: "bench.key"}
TLS_ENVIRONMENT = {gateway.TLS: "1", **TLS_FILES}
POLL_SECONDS, MEMBER_POLL_SECONDS = 0.05, 1.0
# Beside its duration, a load creates its objects and waits for its last responses.
OVERRUN_SECONDS_MAX = 300
# A load is stopped before it fills a disk that holds other data too.
RESERVE_BYTES = 512 << 20
# The counters leave out this share at both ends of the measured period, whose times are known only roughly.
MARGIN = 0.1
SAMPLES = 40
LATENCIES = ("p50_us", "p90_us", "p99_us")
OF_FIRST_GENERATOR = ("heartbeats", "event_delay", "event_rate", "watches_cancelled")


class DiskFilled(Exception):
    """It is no `Failure`, after which the next round would fill the disk again."""


@dataclass(frozen=True)
class Generator:
    """One process of ringd-bench."""

    client: Client
    arguments: Sequence[object]


@dataclass(kw_only=True)
class HostsRunner(Runner):
    layout: Layout
    progress: Progress = field(default_factory=Progress)

    def sync(self) -> None:
        if not self.settings.quick:
            for host in self.layout.member_hosts:
                host.call("sync")

    def install_certificates(self) -> None:
        """A member checks that a peer's certificate has the address from which that peer connects."""
        addresses = {member.address for member in self.layout.members}
        addresses |= {link["source"] for link in self.results["links"]}
        with temporary_directory(self.work) as directory:
            certify(directory, "ca")
            certify(directory, "bench", sorted(addresses))
            made = time.time()
            for host in self.layout.hosts:
                for name in TLS_FILES.values():
                    host.upload(directory / name, name, 0o600)
                preflight.await_clock(host, made)

    def command(self, name: str, member: Member, cores: int | None = None) -> list[str]:
        """The flags are the same for ringd and etcd, apart from those that divide a host among ringd's members."""
        if peer := PEERS.get(name):
            return [*map(str, self.programs[name]), *peer.arguments(member.endpoint, f"{member.name}/data", TLS_FILES)]
        url = f"https://{member.endpoint}"
        flags: Json = {
            "name": member.name,
            "data-dir": f"{member.name}/data",
            "initial-cluster": ",".join(f"{each.name}={each.peer_url}" for each in self.layout.members),
            "initial-advertise-peer-urls": member.peer_url,
            "listen-peer-urls": member.peer_url,
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "log-level": "warn",
            "quota-backend-bytes": QUOTA_BYTES,
        }
        for side in ("", "peer-"):
            files = {"cert-file": gateway.CERT, "key-file": gateway.KEY, "trusted-ca-file": gateway.CA}
            flags |= {side + flag: TLS_FILES[variable] for flag, variable in files.items()}
            flags[f"{side}client-cert-auth"] = "true"
        if name == OURS:
            # By default ringd would stop at 16 cores, and each member would take half of its host's memory.
            flags["cores"] = len(member.cpus[:cores])
            if (neighbours := len(self.layout.members_on(member.host))) > 1:
                flags["memory-budget"] = f"{member.host.facts['memory_bytes'] // 2 // neighbours >> 20}MiB"
        return [*map(str, self.programs[name]), *(f"--{flag}={value}" for flag, value in flags.items())]

    @contextmanager
    def deploy(self, name: str, cores: int | None = None) -> Iterator[Deployment]:
        """Fresh members, which serve. Each has the first `cores` of its CPUs, or all."""
        deployment = Deployment(self, name, cores)
        try:
            for member in self.layout.members:
                member.host.call("start", member.name, self.command(name, member, cores), member.cpus[:cores], {})
            deployment.await_ready()
            yield deployment
        except Failure:
            deployment.remove()
            raise
        # After any other exception the run ends, and then the agents clean up without being asked.
        deployment.remove()


class Deployment:
    """The members of one server, and the loads on them."""

    def __init__(self, runner: HostsRunner, name: str, cores: int | None) -> None:
        self.runner = runner
        self.name = name
        self.cores = cores
        self.layout = runner.layout
        self.members = runner.layout.members

    def remove(self) -> None:
        for member in self.members:
            member.host.call("remove", member.name)

    def status(self, member: Member) -> Json:
        return dict(self.layout.clients[0].host.call("status", member.endpoint, TLS_ENVIRONMENT))

    def count(self, member: Member, prefix: bytes = gateway.KEYS) -> Json:
        return dict(self.layout.clients[0].host.call("count", member.endpoint, prefix.decode(), TLS_ENVIRONMENT))

    def serves(self, member: Member) -> object:
        """Raises `Failure` until it does."""
        return (
            self.layout.clients[0].host.call("listens", member.endpoint) if self.name in PEERS else self.count(member)
        )

    def await_ready(self) -> None:
        def has_settled() -> bool:
            return bool(self.exits() or [self.serves(member) for member in self.members])

        try:
            until(f"{self.name} serves", has_settled, seconds=READY_SECONDS, poll=POLL_SECONDS)
        except Failure as failure:
            raise Failure("\n".join([str(failure), *map(self.log_end, self.members)])) from None
        self.require_members()

    def leader(self) -> Member:
        def leaders() -> list[Member]:
            return [each for each in self.members if (status := self.status(each))["leader"] == status["id"]]

        return until(f"{self.name} has a leader", leaders, seconds=READY_SECONDS, poll=POLL_SECONDS)[0]

    def log_end(self, member: Member) -> str:
        return f"the log of {self.name} on {member.host.name} ends with:\n{member.host.call('log_end', member.name)}"

    def exits(self) -> list[str]:
        """Describes the members that have exited."""
        found = []
        for member in self.members:
            state = member.host.call("poll")
            if state["free_bytes"] < RESERVE_BYTES:
                raise DiskFilled(f"{member.host.name}: stopping, because only {state['free_bytes'] >> 20} MiB are free")
            if member.name in state["ended"]:
                found.append(f"a member exited with status {state['ended'][member.name]}; {self.log_end(member)}")
        return found

    def require_members(self) -> None:
        if exits := self.exits():
            raise Failure("\n".join(exits))

    def generate(self, generators: Sequence[Generator], seconds: float) -> list[Json]:
        """Runs the generators side by side. Returns their reports, each with its host and the time of its end."""
        hosts = {f"load-{index}": generator.client.host for index, generator in enumerate(generators)}
        try:
            for name, generator in zip(hosts, generators, strict=True):
                command = [str(word) for word in (f"./{self.runner.loader.name}", *generator.arguments)]
                hosts[name].call("start", name, command, generator.client.cpus, TLS_ENVIRONMENT)
            ends = self.await_generators(hosts, seconds + OVERRUN_SECONDS_MAX)
            reports = [
                json.loads(host.call("read", name)["output"]) | {"host": host.name, "ended": ends[name]}
                for name, host in hosts.items()
            ]
        except Failure:
            remove_processes(hosts)
            raise
        remove_processes(hosts)
        return reports

    def await_generators(self, hosts: dict[str, Host], seconds_max: float) -> dict[str, float]:
        ends: dict[str, float] = {}
        began = checked = time.monotonic()
        while len(ends) < len(hosts):
            time.sleep(POLL_SECONDS)
            for host in dict.fromkeys(hosts.values()):
                for name, status in host.call("poll")["ended"].items():
                    if status != 0 or name not in hosts:
                        self.require_members()
                        raise Failure(f"the load generator on {host.name} failed: {host.call('log_end', name)}")
                    ends.setdefault(name, time.monotonic())
            if time.monotonic() - checked > MEMBER_POLL_SECONDS:
                self.require_members()
                checked = time.monotonic()
            if checked - began > seconds_max:
                raise Failure(f"the load has not ended after {seconds_max:.0f} s")
        return ends

    def measure(self, generators: Sequence[Generator]) -> Json:
        """One run of the generators, with what the hosts' counters say about its measured period."""
        seconds = self.runner.settings.seconds
        for host in self.layout.hosts:
            host.call("start_sampling", max(POLL_SECONDS, seconds / SAMPLES))
        reports = self.generate(generators, 2 * seconds)
        ended = min(report["ended"] for report in reports)
        usage = {}
        for host in self.layout.hosts:
            ago = time.monotonic() - ended
            usage[host.name] = host.call("usage", ago + (1 - MARGIN) * seconds, ago + MARGIN * seconds)
        self.require_members()
        run = combine(reports)
        processes = [usage[member.host.name]["processes"][member.name] for member in self.members]
        stolen = (statistics.fmean(cpu["stolen"] for cpu in each["cpus"].values()) for each in usage.values())
        return run | {
            "server_cpu_us": 1e6 * sum(each["cpu"] for each in processes) / run["rate"] if run["rate"] else None,
            "rss_bytes": max(each["rss_bytes"] for each in processes),
            "stolen_share": max(stolen),
            "shares": bottleneck.shares(self.layout, self.cores, self.runner.results["links"], usage, reports),
            "usage": usage,
        }


def remove_processes(hosts: dict[str, Host]) -> None:
    for name, host in hosts.items():
        host.call("remove", name)


def combine(reports: list[Json]) -> Json:
    """One run from the reports of its generators. Each percentile is that of the slowest.

    Generators that end late have the server to themselves for a moment, so the sum of the rates may be too high by up
    to `skew`, which the report warns of."""
    ends = [each["ended"] for each in reports]
    run: Json = {key: reports[0][key] for key in OF_FIRST_GENERATOR if key in reports[0]}
    run |= {key: max(each[key] for each in reports) for key in LATENCIES}
    run |= {key: sum(each[key] for each in reports) for key in ("calls", "rate")}
    return run | {"generators": len(reports), "skew": (max(ends) - min(ends)) / reports[0]["seconds"]}
