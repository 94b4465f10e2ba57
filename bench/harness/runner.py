"""The runner of every benchmark: it starts the servers, lets them take turns, and keeps the results."""

import json
import math
import os
import resource
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from . import gateway
from .certificates import mutual_tls
from .cluster import NAMES, Cluster
from .figures import OURS, OURS_ON_EPOLL, ROUNDS_MIN, SECONDS_MIN, Json
from .machine import WORK, Failure, disk, results_folder, say, temporary_directory
from .network import isolated_machine
from .process import running
from .programs import built, require
from .server import LOAD_CORE, RESTART_SECONDS, Place, Server, free_ports

# The warm-up covers the first compaction that removes anything, after two intervals: until then the store grows, and
# the servers spend much of their time on new memory and disk blocks. Three compactions fall into the next 10 s.
COMPACT_SECONDS, WARM_UP_SECONDS = 3.0, 7.0
COMPACT_SECONDS_MIN = 0.1
QUICK_PODS = 200
FREE_BYTES = {"quick": 2 << 30, "default": 12 << 30}


@dataclass
class Settings:
    """How much is run."""

    form: str = "default"
    seconds: float = SECONDS_MIN
    rounds: int = ROUNDS_MIN
    keys: int | None = None
    settle_seconds: float = 0
    only: tuple[str, ...] = ()
    # What all of it may take from `began` on, by the monotonic clock; None for as long as it takes.
    minutes: float | None = None
    began: float = field(default_factory=time.monotonic)

    @property
    def quick(self) -> bool:
        return self.form == "quick"

    @property
    def warm_up(self) -> float:
        return WARM_UP_SECONDS * min(1.0, self.seconds / SECONDS_MIN)

    @property
    def compact_interval(self) -> float:
        return max(COMPACT_SECONDS_MIN, COMPACT_SECONDS * self.warm_up / WARM_UP_SECONDS)

    def pods(self, wanted: int) -> int:
        return min(wanted, self.keys or (QUICK_PODS if self.quick else wanted))

    @property
    def seconds_left(self) -> float:
        return self.began + 60 * self.minutes - time.monotonic() if self.minutes else math.inf


@dataclass
class Runner:
    settings: Settings
    # Each server's command, by its name, in the order of their turns.
    programs: dict[str, tuple[object, ...]]
    loader: Path
    results: Json = field(default_factory=dict)
    output: Path = WORK
    go_bench: Path | None = None
    # Data directories are made below it.
    work: Path = WORK
    # What the rounds in one `scope` have in common.
    shared: Json = field(default_factory=dict)

    @staticmethod
    def open(arguments: Namespace, servers: Mapping[str, Path | None], settings: Settings | None = None) -> Runner:
        """Builds ringd for the server without a path, and enters the network namespace, where nothing is fetched."""
        paths = {name: require(path or built(arguments, "ringd")) for name, path in servers.items()}
        loader = require(arguments.loader or built(arguments, "ringd-bench"))
        form = "quick" if arguments.quick else "default"
        settings = settings or Settings(form, arguments.seconds, arguments.rounds, arguments.keys)
        recorded = {key: value for key, value in vars(settings).items() if key != "began"}
        with temporary_directory() as directory:
            facts = isolated_machine(directory)
        if facts["load_at_start"] > 0.5:
            say(f"the machine is busy ({facts['load_at_start']:.1f} cores at work): the figures will be worth little")
        results = {
            "machine": facts,
            "settings": recorded | {"debug": arguments.debug, "command": arguments.command},
            "ours": OURS,
            "references": [name for name in servers if name != OURS],
        }
        return Runner(settings, {name: (path,) for name, path in paths.items()}, loader, results)

    def add_reference(self, etcd: Path) -> None:
        """Adds etcd under the version that it reports, and ringd on epoll."""
        with replace(self, programs={"etcd": (etcd,)}).server("etcd") as server:
            name = f"etcd {gateway.status(server.address)['version']}"
        self.results["references"].append(name)
        self.programs |= {name: (etcd,), OURS_ON_EPOLL: (*self.programs[OURS], "--io-driver=epoll")}

    @contextmanager
    def scope(self) -> Iterator[Runner]:
        """A runner for the same results, whose files and `shared` objects last until the end of the block."""
        with temporary_directory(self.work) as work:
            yield replace(self, work=work, shared={})

    @contextmanager
    def cluster(
        self,
        name: str,
        *flags: str,
        size: int = len(NAMES),
        cores: int = 1,
        tls: bool = False,
        round_trip_us: int = 0,
        prepare: Callable[[Server], Server] = lambda server: server,
    ) -> Iterator[Cluster]:
        """Fresh members, which serve. `prepare` may change each before it starts. With a round trip, each advertises a
        proxy as its peer URL, so every peer connection passes exactly one."""
        ports = iter(free_ports(3 * size))
        peers = {member: next(ports) for member in (NAMES[:size] if size > 1 else ["default"])}
        with temporary_directory(self.work) as directory, ExitStack() as stack:
            if tls:
                stack.enter_context(mutual_tls(directory))
            members = []
            for member in peers:
                place = Place(member, next(ports), peers, next(ports) if round_trip_us else None)
                if round_trip_us:
                    stack.enter_context(self.delayed(place, round_trip_us))
                title = f"{name} {member}" if size > 1 else name
                server = Server(title, self.programs[name], directory, self.loader, place, cores, flags)
                members.append(prepare(server))
            cluster = Cluster(name, [stack.enter_context(member) for member in members])
            cluster.await_ready(RESTART_SECONDS)
            yield cluster

    @contextmanager
    def server(self, name: str, *flags: str) -> Iterator[Server]:
        with self.cluster(name, *flags, size=1) as cluster:
            yield cluster.leader

    @property
    def proxy(self) -> Path:
        return self.loader.with_name("delay_proxy")

    @contextmanager
    def delayed(self, place: Place, round_trip_us: int) -> Iterator[None]:
        """Runs the proxy before a member's peer port, on the load generator's core."""
        addresses = (f"127.0.0.1:{port}" for port in (place.peer, place.listen))
        with running(self.proxy, *addresses, round_trip_us // 2, cores=LOAD_CORE) as process:
            if not (process.stdout and process.stdout.readline()):
                raise Failure(f"{self.proxy} failed to listen on port {place.peer}")
            yield

    def sync(self) -> None:
        """A WAL write would wait for the writeback of copied files, and for the discarding of deleted ones."""
        if not self.settings.quick:
            os.sync()

    def check(self, text: str, holds: bool) -> None:
        self.results.setdefault("checks", []).append({"check": text, "holds": bool(holds)})
        if not holds:
            say(f"CHECK FAILED: {text}")

    def verify(self, text: str, holds: bool) -> None:
        """A check without which the run has no figures."""
        if not holds:
            raise Failure(f"this check failed: {text}")
        self.check(text, True)

    def save(self) -> None:
        unfinished = self.output / "results.json.partial"
        unfinished.write_text(json.dumps(self.results, indent=1))
        unfinished.rename(self.output / "results.json")

    def keep(self, kind: str, output: Path | None = None, **results: object) -> None:
        """Saves these results too, and from now on in `output` or target/<kind>/<time>."""
        self.results.update(results)
        self.output = results_folder(kind, output)
        self.save()

    def machine_line(self) -> str:
        line = "{cpu}, {cores} cores, Linux {kernel}, commit {commit:.12}, {load_at_start:.1f} cores busy at the start"
        return line.format(**self.results["machine"])


def require_machine(form: str) -> None:
    if not {0, 1} <= os.sched_getaffinity(0):
        raise Failure("the server needs core 0 and the load core 1, and this process may not run on both")
    WORK.mkdir(parents=True, exist_ok=True)
    if (free := disk(WORK)["free_bytes"]) < FREE_BYTES[form]:
        raise Failure(f"{FREE_BYTES[form] >> 30} GiB have to be free under {WORK}, and {free >> 30} GiB are")
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
