"""A standby cluster's lag behind a source that takes updates of pods, and how long a switchover refuses writes."""

import argparse
import concurrent.futures
import contextlib
import re
import shutil
import signal
import statistics
import subprocess
import time
import urllib.request
from pathlib import Path

from . import grpc, tables
from .machine import ROOT, TARGET, Failure
from .server import Server, free_ports

NAME = "standby-cluster"
KEYS, VALUE_BYTES, UPDATES_PER_SECOND = 30_000, 10_000, 5_000
SECONDS, ROUNDS, WARM_UP_SECONDS = 45.0, 3, 5.0
# The history stays between one and two such intervals long, which bounds the lag that replication survives.
COMPACT_SECONDS = 20
SAMPLE_SECONDS, CATCH_UP_SECONDS_MAX, LOAD_SECONDS_MAX = 0.05, 300, 600


def lag_seconds(port: int) -> float:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            found = re.search(r"^ringd_replicate_lag_seconds (\S+)$", response.read().decode(), re.MULTILINE)
    except OSError:
        found = None
    return float(found[1]) if found else float("inf")


def await_caught_up(port: int) -> None:
    deadline = time.monotonic() + CATCH_UP_SECONDS_MAX
    while lag_seconds(port) > 1:
        if time.monotonic() > deadline:
            raise Failure(f"the standby cluster has not caught up after {CATCH_UP_SECONDS_MAX} s")
        time.sleep(SAMPLE_SECONDS)


def update_flags(keys: int, seconds: float) -> list[object]:
    flags: list[object] = ["--keys", keys, "--value-bytes", VALUE_BYTES, "--rate", UPDATES_PER_SECOND]
    flags += ["--watchers", 0, "--heartbeat-rate", 0, "--compact-interval", COMPACT_SECONDS]
    return [*flags, "--warm-up", WARM_UP_SECONDS, "--seconds", seconds]


def measure_lag(source: Server, port: int, keys: int, seconds: float) -> tuple[float, list[float]]:
    """Returns the source's rate, and samples of the lag after the warm-up."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        load = pool.submit(source.load, "objects", *update_flags(keys, seconds))
        time.sleep(WARM_UP_SECONDS)
        samples = []
        while not load.done():
            samples.append(lag_seconds(port))
            time.sleep(SAMPLE_SECONDS)
        return float(load.result()["rate"]), samples


def measure_pause(source: Server, switchover: list[str], keys: int) -> float:
    """Switches over under load, and returns the seconds from the fence until the destination was open."""
    command = ["taskset", "-c", source.load_core, str(source.loader), "objects", "--address", source.address]
    command += map(str, update_flags(keys, LOAD_SECONDS_MAX))
    before = grpc.revision(source.address)
    # The load fails at the fence, so its own report is of no use.
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
        try:
            while grpc.revision(source.address) < before + WARM_UP_SECONDS * UPDATES_PER_SECOND:
                if load.poll() is not None:
                    raise Failure("the load ended before the switchover")
                time.sleep(SAMPLE_SECONDS)
            done = subprocess.run(switchover, capture_output=True, text=True, timeout=LOAD_SECONDS_MAX, check=False)
        finally:
            load.kill()
    found = re.search(r"writes were refused for (\S+) s", done.stdout)
    if not found:
        raise Failure(f"the switchover failed: {done.stdout}{done.stderr}")
    return float(found[1])


def measure_round(programs: tuple[Path, Path, Path], directory: Path, keys: int, seconds: float) -> list[float]:
    """Returns the rate, the median and the highest lag, and the pause of the writes."""
    ringd, ringctl, loader = programs
    with contextlib.ExitStack() as stack:
        source, destination = servers = [Server(name, ringd, directory, loader) for name in ("source", "destination")]
        for server in servers:
            stack.callback(server.stop, signal.SIGKILL)
        for server in servers:
            server.await_ready()
        source.load("objects-load", "--keys", keys, "--value-bytes", VALUE_BYTES)
        control = ["taskset", "-c", source.load_core, str(ringctl), "--endpoints", source.address]
        flags = ["--to", destination.address, "--spool-dir", str(directory)]
        [port] = free_ports(1)
        replicator = subprocess.Popen([*control, "replicate", *flags, f"--listen-metrics=127.0.0.1:{port}"])
        stack.callback(replicator.wait)
        stack.callback(replicator.kill)
        await_caught_up(port)
        rate, lags = measure_lag(source, port, keys, seconds)
        await_caught_up(port)
        pause = measure_pause(source, [*control, "switchover", "--yes", *flags], keys)
        if source.hashes() != destination.hashes():
            raise Failure(f"the clusters differ: {source.hashes()} and {destination.hashes()}")
        return [rate, statistics.median(lags), max(lags), pause]


def run(arguments: argparse.Namespace, ringd: Path, loader: Path, directory: Path) -> int:
    """Prints one row for each round as a Markdown table."""
    ringctl = ringd.with_name("ringctl")
    if not arguments.ringd:
        profile = [] if arguments.debug else ["--release"]
        subprocess.run(["cargo", "build", "--quiet", "--locked", "-p", "ringctl", *profile], cwd=ROOT, check=True)
        ringctl = TARGET / ("debug" if arguments.debug else "release") / "ringctl"
    rows = []
    for number in range(arguments.rounds or ROUNDS):
        folder = directory / f"round-{number}"
        folder.mkdir()
        keys, seconds = min(arguments.keys or KEYS, KEYS), arguments.seconds or SECONDS
        rate, *durations = measure_round((ringd, ringctl, loader), folder, keys, seconds)
        shutil.rmtree(folder)
        rows.append([str(number + 1), f"{rate:.0f}", *(f"{duration:.3f} s" for duration in durations)])
    print(tables.markdown_table(["round", "updates/s", "median lag", "highest lag", "writes refused for"], rows))
    return 0
