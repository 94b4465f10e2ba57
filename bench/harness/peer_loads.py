"""The comparison with the peers, which `release` and `hosts` share: its loads, their checks, and its tables.

Every server gets the same requests, in the shapes that kine accepts, on one fresh member with one core.
"""

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from . import figures
from .figures import OURS, Figure, Json, Runs, Table
from .object_runs import QUICK_FLAGS
from .peers import PART, PEERS
from .runner import Runner, Settings

ROUNDS, SECONDS = 5, 10.0
# Runs the load generator with these arguments, and returns its report.
type Generate = Callable[[Sequence[object]], Json]

RATE = Figure("calls", "rate", "/s")
P50 = Figure("p50", "p50_us", "ms")
FLOOR = Figure("floor: a round trip plus a sync", "floor_us", "ms")
THROUGHPUT = (RATE, Figure("CPU per call", "server_cpu_us", "µs"), Figure("load generator busy", "client_busy", "%"))
# The events show whether the watches keep up, or leave their work until after the measurement.
WATCHED = (*THROUGHPUT, Figure("events", "event_rate", "/s"), Figure("watches resumed", "watches_cancelled", ""))
UPDATES = "objects"


@dataclass(frozen=True)
class PeerLoad:
    name: str
    title: str
    scenario: str
    flags: tuple[object, ...] = ()
    # The lead is that in the first.
    shown: tuple[Figure, ...] = THROUGHPUT
    keys: int = 5_000
    value_bytes: int = 10_000
    watches: int = 0
    compacts: bool = False

    @property
    def has_floor(self) -> bool:
        return FLOOR in self.shown

    def warm_up(self, settings: Settings) -> float:
        if self.scenario != UPDATES:
            return 0
        return settings.warm_up if self.compacts else settings.seconds / 5

    def update_flags(self, settings: Settings, server: str) -> list[object]:
        flags: list[object] = ["--watchers", self.watches, "--resume-watches", "--no-probes", "--get-on-failure"]
        flags += ["--warm-up", self.warm_up(settings)]
        flags += ["--compact-interval", settings.compact_interval if self.compacts else 0]
        if server in PEERS and not PEERS[server].counts_versions:
            flags.append("--ignore-versions")
        return flags

    def measure(self, runner: Runner, server: str, untimed: Generate, timed: Generate) -> Json:
        """One run on a fresh member, whose work is verified."""
        settings = runner.settings
        keys = settings.pods(self.keys)
        objects = ("--keys", keys, "--value-bytes", self.value_bytes, *(QUICK_FLAGS if settings.quick else ()))
        words = (self.scenario, *objects, "--seconds", settings.seconds, *self.flags)

        def verify_keys() -> None:
            found = untimed(("objects-list", *objects))["keys"]
            runner.verify(f"{self.name}: {server} lists {found} of {keys} keys", found == keys)

        if self.scenario != UPDATES:
            untimed(("objects-load", *objects))
            # This list also warms the server's caches.
            verify_keys()
            return timed(words)
        run = timed((*words, *self.update_flags(settings, server)))
        if self.watches:
            # The generator itself fails unless each watch has received the event of each acknowledged write.
            events = run["event_delay"]["calls"]
            runner.verify(f"{self.name}: {server} delivers every event, {events} of them measured", events > 0)
        verify_keys()
        return run


WRITERS = ("--heartbeat-rate", 0, "--connections", 30, "--streams", 10)
LONE = ("--heartbeat-rate", 0, "--connections", 1, "--streams", 1)
PODS = "10 KB pods, three watches with prev_kv, heartbeats, compactions"
LOADS = (
    PeerLoad(
        f"{PART}-writers", "300 writers of 512 bytes, one watch", UPDATES, WRITERS, WATCHED, value_bytes=512, watches=1
    ),
    PeerLoad(f"{PART}-pods", PODS, UPDATES, ("--prev-kv",), WATCHED, watches=3, compacts=True),
    PeerLoad(f"{PART}-pages", "Pages of 500 pods", "objects-list", ("--limit", 500, "--repeat")),
    PeerLoad(f"{PART}-gets", "Gets of pods", "objects-get"),
    PeerLoad(f"{PART}-lone", "One write of 512 bytes at a time", UPDATES, LONE, (P50, FLOOR), 1_000, 512),
)


def floor(link: Json, sync: Json) -> Json:
    """The fields that a run gets from a measured link and a measured sync."""
    parts = {"round_trip_us": link["round_trip_us"], "sync_us": sync["p50_us"]}
    return parts | {FLOOR.path: sum(parts.values())}


def servers(results: Json) -> list[str]:
    return [OURS, results["references"][-1], *PEERS]


def syncs(server: str) -> bool:
    return server not in PEERS or PEERS[server].syncs


def best(runs: Runs, rivals: Sequence[str], figure: Figure) -> str | None:
    """The rival with the best median. There is none unless all were measured."""
    rounds = {name: figures.values(runs.get(name, []), figure.path) for name in rivals}
    if not all(rounds.values()):
        return None
    return (max if figure.unit == "/s" else min)(rivals, key=lambda name: statistics.median(rounds[name]))


def lead(runs: Runs, rivals: Sequence[str], figure: Figure) -> str:
    """Of the medians, over the best of the rivals."""
    if not (rival := best(runs, rivals, figure)) or not runs.get(OURS):
        return "–"
    above, below = (OURS, rival) if figure.unit == "/s" else (rival, OURS)
    return f"{figures.ratio(runs[above], runs[below], figure.path)} ({rival})"


def figure_table(results: Json, measured: Mapping[str, Runs], transport: str) -> Table:
    names = servers(results)
    rivals = {"lead over all": names[1:], "lead over those that sync": list(filter(syncs, names[1:]))}
    rows = []
    for load in LOADS:
        runs = measured.get(load.name, {})
        for figure in load.shown:
            if any(figures.values(each, figure.path) for each in runs.values()):
                cells = [figures.cell(runs.get(name, []), figure) for name in names]
                leads = [lead(runs, each, figure) if figure is load.shown[0] else "" for each in rivals.values()]
                rows.append([load.title, figure.title, *cells, *leads])
    extent = figures.extent({name: {"runs": runs} for name, runs in measured.items()})
    method = f"One member on one core, {transport}; {extent}: the median and the range. A lead below 1 is a loss."
    return Table("Beside the peers", method, ["workload", "figure", *names, *rivals], rows)


def server_table(results: Json, measured: Mapping[str, Runs]) -> Table:
    watched = [measured[load.name] for load in LOADS if load.watches and load.name in measured]
    rounds = sum(max(map(len, runs.values()), default=0) for runs in watched)
    rows = []
    for name in servers(results):
        version = results["peer_versions"].get(name)
        # Only a run that has delivered every event is kept.
        delivered = sum(len(runs.get(name, [])) for runs in watched)
        events = f"in {delivered} of {rounds} rounds with watches" if rounds else "not checked"
        rows.append([f"{name} ({version})" if version else name, "yes" if syncs(name) else "no", events])
    headings = ["server", "syncs before it responds", "delivered every event"]
    return Table("What the servers guarantee", "", headings, rows, texts=3)


def tables(results: Json, measured: Mapping[str, Runs], transport: str) -> list[Table]:
    """`measured` has the runs by the name of their load. Without any, there are no tables."""
    return [figure_table(results, measured, transport), server_table(results, measured)] if measured else []
