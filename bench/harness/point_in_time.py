"""Measures the size of a continuous backup of Kubernetes-sized objects, and the speed of its restore.

etcd first applies updates of pods at full load, without watchers: the rate at which a replay through etcd could
restore them. Then `ringctl backup run` follows ringd under the same load until it has the requested revisions. They
are restored twice: with their whole history, and after a compaction, as Kubernetes makes one every five minutes.
Servers and restores have one core. The first restore needs about 1.1 times the revisions' bytes on disk.

Prints a table and keeps the figures in target/point-in-time/<time>/results.json.
"""

import argparse
import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from . import grpc, tables
from .compare import build
from .machine import ROOT, TARGET, Failure, command_line, results_folder
from .network import isolated_machine
from .runs import TemporaryDirectory
from .server import SERVER_CORE, Server, exit_code

Json = dict[str, Any]

VALUE_BYTES = 10_000
CATCH_UP_SECONDS_MAX = 900
SIZE_RATIO_MAX, SPEED_RATIO_MIN = 1 / 5, 5


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench point-in-time", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--revisions", type=int, default=1_000_000, help="at least so many (%(default)s)")
    parser.add_argument("--keys", type=int, default=30_000, help=f"pods of {VALUE_BYTES} bytes (%(default)s)")
    parser.add_argument("--seconds", type=float, default=10, help="of etcd's load (%(default)s)")
    parser.add_argument("--ringd", type=Path, metavar="PATH", help="instead of building it")
    parser.add_argument("--loader", type=Path, metavar="PATH", help="a ringd-bench instead of building it")
    parser.add_argument("--ringctl", type=Path, metavar="PATH", help="instead of building it")
    parser.add_argument("--debug", action="store_true", help="debug builds")
    return parser.parse_args()


def log(text: str) -> None:
    print(f"point-in-time: {text}", file=sys.stderr, flush=True)


def update(server: Server, keys: int, seconds: float) -> float:
    """Updates random pods at full load, and returns the rate."""
    quiet = ("--watchers", 0, "--heartbeat-rate", 0, "--compact-interval", 0, "--warm-up", 0)
    return float(
        server.load("objects", "--keys", keys, "--value-bytes", VALUE_BYTES, "--seconds", seconds, *quiet)["rate"]
    )


class BackupRun:
    """`ringctl backup run` on the load's core, and the commands on its target."""

    def __init__(self, ringctl: Path, server: Server, directory: Path) -> None:
        self.ringctl, self.target, self.output = ringctl, directory / "target", directory / "restored.db"
        command: list[str | Path] = ["taskset", "-c", server.load_core, ringctl, "backup", "run", self.target]
        self.process = subprocess.Popen([*command, "--endpoints", server.address, "--spool-dir", directory])

    def wait_for(self, revision: int) -> Json:
        """Waits until the revision can be restored, and returns the timeline."""
        deadline = time.monotonic() + CATCH_UP_SECONDS_MAX
        while time.monotonic() < deadline and self.process.poll() is None:
            listed = subprocess.run(
                [self.ringctl, "backup", "list", self.target, "-w", "json"], capture_output=True, check=False
            )
            if listed.returncode == 0:
                timeline: Json = json.loads(listed.stdout)["timelines"][0]
                if timeline["ranges"][-1]["last"]["revision"] >= revision:
                    return timeline
            time.sleep(0.5)
        raise Failure(f"the backup did not reach revision {revision}")

    def restore(self, revision: int) -> Json:
        command: list[str | Path] = ["taskset", "-c", SERVER_CORE, self.ringctl, "backup", "restore", self.target]
        command += ["--to-revision", str(revision), "--output", self.output]
        began = time.monotonic()
        subprocess.run(command, stdout=sys.stderr, check=True)
        found = {"seconds": time.monotonic() - began, "file_bytes": self.output.stat().st_size}
        self.output.unlink()
        return found

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait()


def measure_etcd(arguments: argparse.Namespace, directory: Path) -> float:
    server = Server("etcd", TARGET / "reference/reference", directory, arguments.loader)
    try:
        server.await_ready()
        return update(server, arguments.keys, arguments.seconds)
    finally:
        server.stop()


def measure_backup(arguments: argparse.Namespace, server: Server, backup: BackupRun) -> Json:
    backup.wait_for(1)
    rate = update(server, arguments.keys, 1)
    while (missing := arguments.revisions - grpc.revision(server.address)) > 0:
        rate = update(server, arguments.keys, max(missing / rate, 1))
    revision = grpc.revision(server.address)
    found = {"revisions": revision - 1, "stored_bytes": backup.wait_for(revision)["size"]}
    found["history"] = backup.restore(revision)
    control = [arguments.ringctl, "--endpoints", server.address, "--command-timeout", "5m"]
    subprocess.run([*control, "compaction", "--physical", str(revision)], stdout=sys.stderr, check=True)
    # The backup learns of the compaction at its next poll, and stores that with the next flush.
    for _ in range(2):
        subprocess.run([*control, "put", "marker", ""], stdout=subprocess.DEVNULL, check=True)
        backup.wait_for(grpc.revision(server.address))
    found["compacted"] = backup.restore(revision)
    return found


def rows(found: Json) -> list[list[str]]:
    revisions, etcd_rate = found["revisions"], found["etcd_rate"]
    share = found["stored_bytes"] / (revisions * VALUE_BYTES)
    table = [
        ["revisions", f"{revisions}", ""],
        [
            "backup",
            f"{found['stored_bytes'] / 1e6:.0f} MB, {share:.3f} of the values' bytes",
            f"at most {SIZE_RATIO_MAX}",
        ],
        ["etcd 3.7.5 applies", f"{etcd_rate:.0f} revisions/s", ""],
    ]
    for name, title in (("history", "restore with all history"), ("compacted", "restore after a compaction")):
        seconds, megabytes = found[name]["seconds"], found[name]["file_bytes"] / 1e6
        figure = f"{seconds:.1f} s for a file of {megabytes:.0f} MB, {revisions / seconds / etcd_rate:.1f}× etcd's rate"
        table.append([title, figure, f"at least {SPEED_RATIO_MIN}×"])
    return table


def run(arguments: argparse.Namespace) -> int:
    subprocess.run([ROOT / "scripts/setup-tests", "reference"], check=True)
    ringd, arguments.loader, _ = build(arguments)
    if not arguments.ringctl:
        profile = [] if arguments.debug else ["--release"]
        subprocess.run(["cargo", "build", "--quiet", "--locked", "-p", "ringctl", *profile], cwd=ROOT, check=True)
        arguments.ringctl = TARGET / ("debug" if arguments.debug else "release") / "ringctl"
    arguments.ringctl = arguments.ringctl.resolve()
    with TemporaryDirectory(TARGET / "tmp") as directory:
        results = {"machine": isolated_machine(directory), "command": command_line("scripts/point-in-time")}
        etcd_rate = measure_etcd(arguments, directory)
        server = Server("ringd", ringd, directory, arguments.loader)
        backup = BackupRun(arguments.ringctl, server, directory)
        try:
            server.await_ready()
            results["found"] = measure_backup(arguments, server, backup) | {"etcd_rate": etcd_rate}
        finally:
            backup.stop()
            server.stop()
    (results_folder("point-in-time") / "results.json").write_text(json.dumps(results, indent=1))
    print(tables.markdown_table(["", "measured", "goal"], rows(results["found"])))
    return 0


if __name__ == "__main__":
    sys.exit(exit_code(run, parse(), log))
