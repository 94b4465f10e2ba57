"""Measures ringctl's commands beside their controls, large snapshots, and the first screen of `ringctl ui`.

The part `commands` times each command that reads all keys, in each output format and on each kind of source, with small
keys, pods and custom resources, at two sizes. The control is a plain `get` from ringd, with the server's CPU time, or
the same command on ringd if that costs more. That of `make-mirror` is parallel puts, and that of `history --diff`
is `history -w yaml`.

In the part `large`, one store has many small keys, and another fewer large ones. Each is measured at a quarter of its
size and in full, so the time per key shows whether it grows linearly. The first screen is the sequence of requests with
which the page opens the prefix of all those keys, without the browser's drawing. It is also measured on ringd and on
etcd, which gets the keys from the snapshot. `diff` compares the snapshot with a later one, in which a hundredth of the
keys are rewritten, and with the running server. The run needs about four times the large store's bytes on disk.

Prints tables and keeps the figures in target/inspect/<time>/results.json. Exits with 1 if a command takes three times
its control, a command on a large snapshot needs 256 MiB, or a first screen takes a second.
"""

import subprocess
import time
from argparse import Namespace
from pathlib import Path

from . import command_costs, options
from .command_costs import Store, Trial, measure, restored_etcd
from .figures import OURS, Json, markdown_table
from .machine import Failure, say
from .options import Option
from .process import fetch, output_of, running
from .programs import REFERENCE, built, tool
from .runner import Runner

SMALL_BYTES, LARGE_BYTES = 100, 10_000
MEMORY_BYTES_MAX, FIRST_SCREEN_SECONDS_MAX = 256 << 20, 1
PREFIX = "/bench/key/"
SCRIPTS = ("app.js", "common.js", "key.js", "overview.js", "prefix.js", "tree.js")
# The tree lists each level, and the table shares its last request.
LISTINGS = tuple(f"api/list?prefix={prefix}" for prefix in ("", "/bench/", PREFIX))
FIRST_SCREEN = ("", "page.css", "ui.css", *SCRIPTS, "api/source", *LISTINGS)
COMMANDS = (
    ("ls", "/bench/"),
    ("usage",),
    ("get", PREFIX, "--prefix"),
    ("history", "/absent"),
    ("revert", "--prefix=/absent/", "--dry-run"),
)
OPTIONS = (
    options.QUICK,
    options.keys(1_000_000, f"of {SMALL_BYTES} bytes", quick=4000),
    Option("--large-keys", 200_000, f"of {LARGE_BYTES} bytes", 400, type=int),
    Option("--pods", 10_000, "for the commands; they also get 20 times as many small keys", 40, type=int),
    Option("--only", None, "measure one part", choices=("commands", "large")),
    options.NO_ETCD,
    *options.BUILD,
    options.program("--ringctl", "the tool"),
)


def measure_page(ringctl: Path, source: str) -> dict[str, Json]:
    began = time.monotonic()
    with running(ringctl, "ui", source, stderr=subprocess.DEVNULL) as process:
        url = process.stdout.readline() if process.stdout else ""
        if not url:
            raise Failure(f"ringctl ui {source} failed")
        ready = time.monotonic()
        _, _, address, token, _ = url.split("/")
        for path in FIRST_SCREEN:
            fetch(address, f"/{token}/{path}")
        shown = time.monotonic()
        peak = int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) << 10
    return {"ui, startup": {"seconds": ready - began, "peak": peak}, "ui, first screen": {"seconds": shown - ready}}


def measure_diffs(ringctl: Path, address: str, earlier: Path) -> dict[str, Json]:
    later = earlier.with_name("later.db")
    output_of(ringctl, "snapshot", "save", later, "--endpoints", address)
    return {
        f"diff, {name}": measure(ringctl, address, "diff", earlier, *words, exit_code=1)
        for name, words in (("snapshot", [later]), ("values", [later, "--values"]), ("cluster", ["cluster"]))
    }


def measure_store(runner: Runner, ringctl: Path, keys: int, value_bytes: int, has_etcd: bool) -> list[Json]:
    file = runner.work / "snapshot.db"
    found: dict[str, dict[str, Json]] = {}
    with runner.server(OURS) as server:
        server.load("fill", "--keys", keys, "--value-bytes", value_bytes)
        output_of(ringctl, "snapshot", "save", file, "--endpoints", server.address)
        snapshot = {words[0]: measure(ringctl, server.address, *words, "--from", file) for words in COMMANDS}
        server.load("fill", "--keys", keys // 100, "--value-bytes", value_bytes + 1)
        snapshot |= measure_diffs(ringctl, server.address, file)
        found[f"snapshot of {file.stat().st_size / 1e6:.0f} MB"] = snapshot | measure_page(ringctl, f"--from={file}")
        found[OURS] = measure_page(ringctl, f"--endpoints={server.address}")
    if has_etcd:
        with restored_etcd(runner, file) as cluster:
            address = cluster.leader.address
            found[REFERENCE] = {words[0]: measure(ringctl, address, *words) for words in COMMANDS[:2]}
            found[REFERENCE] |= measure_page(ringctl, f"--endpoints={address}")
    say(f"{keys} keys of {value_bytes} bytes: {found}")
    return [
        {"keys": keys, "source": source, "command": command, **figures}
        for source, commands in found.items()
        for command, figures in commands.items()
    ]


def cells(row: Json) -> list[str]:
    cpu = f"{1e6 * row['cpu'] / row['keys']:.1f} µs" if "cpu" in row else ""
    peak = f"{row['peak'] >> 20} MiB" if "peak" in row else ""
    return [str(row["keys"]), row["source"], row["command"], f"{row['seconds']:.2f} s", cpu, peak]


def measure_commands(runner: Runner, ringctl: Path, arguments: Namespace) -> list[Json]:
    rows = []
    for pods in (arguments.pods // 4, arguments.pods):
        small = Store("small keys", 20 * pods, ("fill", "--value-bytes", SMALL_BYTES))
        objects = Store("custom resources", pods, command_costs.custom_resource)
        for store in (small, Store("pods", pods, ("objects-load",)), objects):
            with runner.scope() as scoped:
                rows += Trial(scoped, ringctl, store).rows(not arguments.no_etcd)
    print(command_costs.table(rows))
    return rows


def measure_large(runner: Runner, ringctl: Path, arguments: Namespace) -> list[Json]:
    rows = []
    for keys, value_bytes in ((arguments.keys, SMALL_BYTES), (arguments.large_keys, LARGE_BYTES)):
        for count in (keys // 4, keys):
            has_etcd = value_bytes == SMALL_BYTES and not arguments.no_etcd
            with runner.scope() as scoped:
                rows += measure_store(scoped, ringctl, count, value_bytes, has_etcd)
    print(markdown_table(["keys", "source", "command", "time", "ringctl's CPU per key", "memory"], [*map(cells, rows)]))
    return rows


def run(arguments: Namespace) -> int:
    ringctl = arguments.ringctl or built(arguments, "ringctl")
    servers = {OURS: arguments.ringd} | ({} if arguments.no_etcd else {REFERENCE: tool("reference")})
    runner = Runner.open(arguments, servers)
    commands = [] if arguments.only == "large" else measure_commands(runner, ringctl, arguments)
    rows = [] if arguments.only == "commands" else measure_large(runner, ringctl, arguments)
    runner.keep("inspect", commands=commands, found=rows, command=arguments.command)
    is_costly = any(command_costs.ratio(row) > command_costs.RATIO_MAX for row in commands)
    is_large = any(row.get("peak", 0) >= MEMORY_BYTES_MAX for row in rows)
    is_slow = any(row["command"] == "ui, first screen" and row["seconds"] >= FIRST_SCREEN_SECONDS_MAX for row in rows)
    return int((is_costly or is_large or is_slow) and not arguments.quick)
