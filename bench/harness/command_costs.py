"""The CPU time of each ringctl command whose work grows with the keys, beside a control that does the same work.

On ringd, the time is that of ringctl and the server together, and the control is a plain `get` of all keys. On another
source it is ringctl's, and the control is that `get` or the same command on ringd, whichever costs more. `make-mirror`
is compared with the parallel puts that filled the store, and `history --diff` with `history -w yaml`.
"""

import itertools
import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from . import gateway
from .cluster import Cluster
from .figures import OURS, Json, markdown_table
from .machine import Failure
from .process import Process, metrics, output_of, until
from .programs import ETCD_TOOLS, REFERENCE
from .runner import Runner
from .server import Server, free_ports

RATIO_MAX = 3
TXN_PUTS = 50
GET, HISTORY = "get / --prefix", "history / --prefix"
FORMATS = ("-w json", "-w fields", "-w protobuf", "-w yaml", "--hex")
# These work on every source.
READS = (
    GET,
    *(f"{GET} {flags}" for flags in (*FORMATS, "--keys-only", "--sort-by=MODIFY")),
    *(f"{HISTORY} {flags}".strip() for flags in ("", "-w json", "-w yaml", "--diff")),
    "ls /",
    "usage",
)
LIVE_READS = (f"{GET} --stream", f"{GET} --stream -w json", "snapshot save {output}")
FILE_READS = ("hashkv {source}", "dump-db {source}", "snapshot status {source}")
CONVERT = "snapshot convert {source} {output}"
PAGE_FILE = "{source}/member/snap/db"
OWN_READS = {
    OURS: LIVE_READS,
    REFERENCE: LIVE_READS,
    "snapshot": (*FILE_READS, "snapshot restore {source} --data-dir {output}", "dump-db {source} -w yaml"),
    "directory": (
        *(line.replace("{source}", PAGE_FILE) for line in (*FILE_READS, CONVERT)),
        "verify --data-dir {source}",
    ),
    "backup": ("backup verify {source}", "backup restore {source} --output {output}"),
}


@dataclass(frozen=True)
class Store:
    name: str
    keys: int
    # The load generator's command without the number of keys, or the value of each number.
    fill: tuple[object, ...] | Callable[[int], bytes]


def custom_resource(number: int) -> bytes:
    """About 7 KB that ringctl can decode, which it cannot do with the load generator's pods."""
    steps = [
        {"name": f"step-{step}", "image": f"example.org/tool:{number}.{step}", "args": ["--all"], "retries": step}
        for step in range(40)
    ]
    fields: Json = {f'k:{{"name":"{step["name"]}"}}': {f"f:{name}": {} for name in step} for step in steps}
    managed = {"manager": "bench", "time": "2026-01-01T00:00:00Z", "fieldsV1": {"f:spec": {"f:steps": fields}}}
    metadata = {"name": f"job-{number}", "uid": f"{number:032x}", "managedFields": [managed]}
    resource = {"apiVersion": "example.org/v1", "kind": "Pipeline", "metadata": metadata, "spec": {"steps": steps}}
    return json.dumps(resource, separators=(",", ":"), sort_keys=True).encode()


def measure(ringctl: Path, address: str, *words: object, exit_code: int = 0) -> Json:
    began = time.monotonic()
    command = [str(ringctl), *map(str, words)]
    environment = os.environ | {"ETCDCTL_ENDPOINTS": address, "ETCDCTL_COMMAND_TIMEOUT": "10m"}
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, env=environment) as process:
        errors = process.stderr.read().decode() if process.stderr else ""
        _, status, usage = os.wait4(process.pid, 0)
    if os.waitstatus_to_exitcode(status) != exit_code:
        raise Failure(f"{' '.join(command)} failed: {errors}")
    return {"seconds": time.monotonic() - began, "cpu": usage.ru_utime + usage.ru_stime, "peak": usage.ru_maxrss << 10}


def restored_etcd(runner: Runner, file: Path) -> AbstractContextManager[Cluster]:
    def restore(server: Server) -> Server:
        output_of(ETCD_TOOLS / "etcdutl", "snapshot", "restore", file, *server.place.identity_flags(server.data))
        return server

    return runner.cluster(REFERENCE, size=1, prepare=restore)


def key_count(server: Server) -> int:
    response = gateway.call(server.address, "kv/range", key=b"\0", range_end=b"\0", count_only=True)
    return int(response.get("count", 0))


def with_server(server: Server, work: Callable[[], Json]) -> Json:
    """Adds the server's CPU time to that of `work`."""
    before = server.cpu_seconds()
    figures = work()
    return figures | {"cpu": figures["cpu"] + server.cpu_seconds() - before}


@dataclass
class Trial:
    runner: Runner
    ringctl: Path
    store: Store

    def fill(self, server: Server) -> Json:
        """A store that is not written by parallel puts has no control for `make-mirror`."""
        if callable(self.store.fill):
            for numbers in itertools.batched(range(self.store.keys), TXN_PUTS, strict=False):
                puts = [{"key": f"/objects/{each}".encode(), "value": self.store.fill(each)} for each in numbers]
                gateway.call(server.address, "kv/txn", success=[{"request_put": put} for put in puts])
            return {"cpu": 0}
        began, before = time.monotonic(), os.times()
        server.load(*self.store.fill, "--keys", self.store.keys)
        after = os.times()
        cpu = after.children_user + after.children_system - before.children_user - before.children_system
        return {"seconds": time.monotonic() - began, "cpu": cpu, "peak": 0}

    def mirror(self, source: Server, destination: Server) -> Json:
        command = (self.ringctl, "make-mirror", destination.address, "--endpoints", source.address)
        keys = key_count(source)
        with Process("make-mirror", self.runner.work / "mirror.log", command) as mirror:
            until("the keys are copied", lambda: key_count(destination) >= keys, mirror, poll=0.05)
            seconds = time.monotonic() - mirror.started_at
            return {"seconds": seconds, "cpu": mirror.cpu_seconds(), "peak": mirror.memory()["peak_bytes"]}

    def back_up(self, server: Server, target: Path) -> None:
        listen = f"127.0.0.1:{free_ports(1)[0]}"
        command = (self.ringctl, "backup", "run", target, "--endpoints", server.address, "--listen-metrics", listen)
        with Process("backup", self.runner.work / "backup.log", command) as backup:
            until("it has a full backup", lambda: metrics(listen)["ringd_backup_full_backups_total"], backup, poll=0.1)
            backup.stop()

    def reads(self, name: str, source: Path | Server) -> Iterator[tuple[str, Json]]:
        address = source.address if isinstance(source, Server) else ""
        suffix = " --from {source}" if isinstance(source, Path) else ""
        lines = {line: line + suffix for line in READS} | {line: line for line in OWN_READS[name]}
        for number, (title, line) in enumerate(lines.items()):
            output = self.runner.work / f"output-{name}-{number}"
            words = [word.format(source=source, output=output) for word in line.split()]

            def run(words: list[str] = words) -> Json:
                return measure(self.ringctl, address or "127.0.0.1:1", *words)

            yield title, with_server(source, run) if name == OURS and isinstance(source, Server) else run()

    def rows(self, has_etcd: bool) -> list[Json]:
        snapshot, backup = self.runner.work / "snapshot.db", self.runner.work / "backup"
        rows = []
        with self.runner.server(OURS) as server:
            puts = with_server(server, lambda: self.fill(server))
            output_of(self.ringctl, "snapshot", "save", snapshot, "--endpoints", server.address)
            found = {OURS: dict(self.reads(OURS, server))}
            if not callable(self.store.fill):
                with self.runner.scope() as scoped, scoped.server(OURS) as destination:
                    mirror = with_server(destination, lambda: self.mirror(server, destination))
                rows.append({"source": OURS, "command": "make-mirror", **mirror, "control": puts["cpu"]})
            self.back_up(server, backup)
            server.stop()
            for name, source in (("snapshot", snapshot), ("directory", server.data), ("backup", backup)):
                found[name] = dict(self.reads(name, source))
        if has_etcd:
            with restored_etcd(self.runner, snapshot) as cluster:
                found[REFERENCE] = dict(self.reads(REFERENCE, cluster.leader))
        for name, commands in found.items():
            for command, figures in commands.items():
                control = control_of(name, command, found[OURS])
                rows.append({"source": name, "command": command, **figures, "control": control})
        return [{"store": self.store.name, "keys": self.store.keys, **row} for row in rows]


def control_of(source: str, command: str, on_ringd: dict[str, Json]) -> float:
    same = on_ringd.get(command) if source != OURS else None
    # A diff is made from the objects' YAML.
    same = same or (on_ringd[f"{HISTORY} -w yaml"] if "--diff" in command else None)
    return float(max(on_ringd[GET]["cpu"], same["cpu"] if same else 0))


def ratio(row: Json) -> float:
    # The load generator's time is counted in ticks, so a tiny store's can be zero.
    return float(row["cpu"] / max(row["control"], 1e-3))


def table(rows: list[Json]) -> str:
    """The worst gap comes first."""
    lines = [
        [
            f"{row['keys']} {row['store']}",
            row["source"],
            row["command"].replace("{source}", "SOURCE").replace("{output}", "OUTPUT"),
            f"{row['seconds']:.2f} s",
            f"{1e6 * row['cpu'] / row['keys']:.1f} µs",
            f"{ratio(row):.1f}×",
            f"{row['peak'] >> 20} MiB",
        ]
        for row in sorted(rows, key=ratio, reverse=True)
    ]
    return markdown_table(["store", "source", "command", "time", "CPU per key", "of the control", "memory"], lines)
