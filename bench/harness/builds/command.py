"""Compares a build of ringd with an older one, and with etcd. The servers take turns, and their order alternates.

  headlines  pods, pods-alone, pods-epoll, pods-random, writers, paced, lone, lone-single, import: 5 rounds of 20 s
  writes     the costs of a write, also with TLS and beside floods: 3 rounds of 5 s
  small      256-byte values on one member, without etcd: 10 rounds of 1 s
  micro      bench/micro at the commits OLD and NEW, by default HEAD: 3 rounds of 1 s

Prints Markdown, and leaves results.json in target/builds/<time>/. A ratio is the median of the rounds' ratios, with
their range. Exits with 1 and names the row if it failed or, for headlines and small, if the new build is worse: by more
than --noise in the median round and, except for small, in the same direction in four of five rounds.
"""

import argparse
import itertools
import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from .. import figures, neighbours, options, repeatable
from ..figures import OURS, Json, Runs
from ..machine import Failure, say
from ..options import Option, UsageError
from ..programs import tool
from ..release.plan import FLOOD_PODS
from ..repeatable import StealGuard
from ..runner import Runner, Settings
from ..workloads import Round, Workload
from . import micro, report
from .report import ETCD, OLD
from .rows import ROWS, SETS, FullLoad, Small

SETTLE_SECONDS = 2
QUICK_KEYS = 1_000
# Beyond --minutes: filling the stores that are measured, and criterion's analysis.
MICRO_OVERRUN_SECONDS = 60


@dataclass(frozen=True)
class Defaults:
    rounds: int
    seconds: float
    noise: float = 5
    # The share of the rounds that must be worse.
    agreement: float = 0.8
    fails_if_worse: bool = False


DEFAULTS = {
    "headlines": Defaults(repeatable.ROUNDS, repeatable.SECONDS, noise=10, fails_if_worse=True),
    "writes": Defaults(3, 5),
    "small": Defaults(10, 1, agreement=0, fails_if_worse=True),
    "micro": Defaults(3, 1),
}
PERCENT = options.at_least(0.0)
OPTIONS = (
    Option("old", None, "the ringd binary to compare with", metavar="OLD"),
    Option("new", None, "the same as --ringd", metavar="NEW", nargs="?"),
    Option("--set", "headlines", "of rows", choices=DEFAULTS),
    Option("--only", None, "a row of any set, or for micro a regular expression; may be repeated", action="append"),
    options.rounds(None),
    Option("--seconds", None, "of each run", type=options.POSITIVE),
    repeatable.NO_PROBES,
    repeatable.STEAL_RETRIES,
    Option("--noise", None, "what is not yet worse (10 for headlines, else 5)", type=PERCENT, metavar="PERCENT"),
    Option("--fail-above", None, "exits with 1 only for a larger loss, in any set", type=float, metavar="PERCENT"),
    *options.BINARIES,
    options.program("--also", "a further ringd binary; may be repeated", action="append"),
    options.ETCD,
    options.NO_ETCD,
    Option("--epoll", False, "also runs both builds on epoll"),
    options.QUICK,
    options.OUTPUT,
    Option("--repeats", 1, "small: runs per row, server and round", type=options.at_least(1)),
    options.keys(None, "small: in the store (200000)"),
    Option("--minutes", 15.0, "micro: for all rounds, at most", type=options.POSITIVE),
    Option("--own-benches", False, "micro: each commit runs its own benchmarks, not those of NEW"),
    Option("--profile", "bench", "micro: cargo's; `dev` builds quickly"),
)


def complete(arguments: argparse.Namespace) -> Defaults:
    """Applies the defaults of the set."""
    defaults = DEFAULTS[arguments.set]
    arguments.rounds = arguments.rounds or (1 if arguments.quick else defaults.rounds)
    arguments.seconds = arguments.seconds or (1.0 if arguments.quick else defaults.seconds)
    arguments.noise = defaults.noise if arguments.noise is None else arguments.noise
    arguments.no_probes |= arguments.quick or arguments.set != "headlines"
    if arguments.fail_above is None and defaults.fails_if_worse and not arguments.quick:
        arguments.fail_above = arguments.noise
    return defaults


def select(arguments: argparse.Namespace) -> list[Workload[Any]]:
    if unknown := [name for name in arguments.only or () if name not in ROWS]:
        raise UsageError(f"--only: choose from {'; '.join(ROWS)}, not {unknown[0]}")
    if arguments.no_etcd and "import" in (arguments.only or ()):
        raise UsageError("the row import needs etcd, so it excludes --no-etcd")
    rows = [row for row in ROWS.values() if row.name in arguments.only] if arguments.only else SETS[arguments.set]
    rows = [row for row in rows if not (arguments.no_etcd and row.name == "import")]
    return [replace(row, repeats=arguments.repeats) if isinstance(row, Small) else row for row in rows]


def runs_on_etcd(row: Workload[Any]) -> bool:
    return not isinstance(row, Small) and not (isinstance(row, FullLoad) and row.varies)


def open_runner(arguments: argparse.Namespace, rows: list[Workload[Any]]) -> Runner:
    try:
        old, new = options.executable(arguments.old), arguments.new and options.executable(arguments.new)
    except argparse.ArgumentTypeError as error:
        raise UsageError(error) from error
    options.exclusive(arguments, "new", "ringd")
    servers: dict[str, Path | None] = {OURS: new or arguments.ringd, OLD: old}
    for path in arguments.also or ():
        servers[f"{path.name} ({len(servers) + 1})" if path.name in (*servers, ETCD) else path.name] = path
    if not arguments.no_etcd and any(map(runs_on_etcd, rows)):
        servers[ETCD] = arguments.etcd or tool("reference")
    # The runner's own quick form would override the rows' heartbeats and requests in flight.
    keys = arguments.keys or (QUICK_KEYS if arguments.quick else None)
    settings = Settings("default", arguments.seconds, arguments.rounds, keys, SETTLE_SECONDS)
    runner = Runner.open(arguments, servers, settings)
    for name in (OURS, OLD) if arguments.epoll else ():
        runner.programs[f"{name} on epoll"] = (*runner.programs[name], "--io-driver=epoll")
    runner.keep("builds", arguments.output, probes={}, failures={})
    return runner


def in_turn(servers: Sequence[str], number: int) -> Sequence[str]:
    """The order alternates, so that the machine's drift cancels."""
    return servers[:: -1 if number % 2 else 1]


def tuned(runner: Runner, row: Workload[Any], name: str, probes: bool) -> tuple[Workload[Any], Json]:
    """The row at the concurrency for this server, and what its runs record of that."""
    if not isinstance(row, FullLoad):
        return row, {}
    found = runner.results["probes"].setdefault(row.varies or row.name, {})
    if probes and name not in found:
        found[name] = repeatable.probe_streams(runner, name, row, row.streams)
    streams = found[name]["streams"] if probes else row.streams
    return repeatable.with_streams(row, streams), {"in_flight": repeatable.CONNECTIONS * streams}


def measure_turn(runner: Runner, rows: list[tuple[Workload[Any], Json]], name: str) -> Json:
    if isinstance(rows[0][0], neighbours.Case):
        runner = replace(runner, settings=replace(runner.settings, keys=FLOOD_PODS))
    with Round(runner, name) as turn:
        return {"rows": {row.name: turn.measure(row) | about for row, about in rows}}


def server_turns(runner: Runner, rows: list[Workload[Any]], arguments: argparse.Namespace) -> Iterator[Json]:
    """Each round has all rows, because some ratios are between rows. A row that has failed is left out afterwards."""
    guard, failures = StealGuard(0 if arguments.quick else arguments.steal_retries), runner.results["failures"]
    families = [list(family) for _, family in itertools.groupby(rows, lambda row: row.family or row.name)]
    for number, family in itertools.product(range(arguments.rounds), families):
        title = family[0].family or family[0].name
        for name in in_turn(list(runner.programs), number):
            if title in failures or name == ETCD and not runs_on_etcd(family[0]):
                continue
            try:
                chosen = [tuned(runner, row, name, not arguments.no_probes) for row in family]
                turn = guard.measure(f"{title} on {name}", partial(measure_turn, runner, chosen, name))
            except (Failure, OSError, subprocess.SubprocessError) as failure:
                failures[title] = f"{title}: failed on {name}: {failure}"
                say(failures[title])
                continue
            first = figures.cell([turn["rows"][family[0].name]], family[0].shown[0])
            say(f"round {number + 1} of {arguments.rounds}: {title} on {name}: {family[0].shown[0].title} {first}")
            yield turn | {"server": name}


def micro_turns(arguments: argparse.Namespace) -> Iterator[Json]:
    try:
        pattern = re.compile("|".join(arguments.only or ())).pattern
    except re.error as error:
        raise Failure(f"--only: {error}") from error
    with micro.programs(arguments) as programs:
        began, seconds = time.monotonic(), 60 * arguments.minutes
        for number in range(arguments.rounds):
            if number and (time.monotonic() - began) * (number + 1) / number > seconds:
                return say(f"{number} of {arguments.rounds} rounds: another would not end within --minutes")
            for name in in_turn(list(programs), number):
                seconds_max = max(0, began + seconds - time.monotonic()) + MICRO_OVERRUN_SECONDS
                yield micro.measure(programs[name], arguments.seconds, pattern, seconds_max) | {"server": name}
                say(f"round {number + 1} of {arguments.rounds}: {name}")


def record(runs: dict[str, Runs], turn: Json) -> None:
    for row, found in turn["rows"].items():
        runs.setdefault(row, {}).setdefault(turn["server"], []).append(found | {"steal": turn.get("steal", 0)})


def run(arguments: argparse.Namespace) -> int:
    agreement = complete(arguments).agreement
    runs: dict[str, Runs] = {}
    layout: report.Layout
    if arguments.set == "micro":
        for turn in micro_turns(arguments):
            record(runs, turn)
        servers, failures = [OURS, OLD], []
        layout = {name: (name, [report.Judged("CPU time", "ns", "ns")]) for name in runs if len(runs[name]) > 1}
    else:
        rows = select(arguments)
        with open_runner(arguments, rows).scope() as runner:
            runner.results["runs"] = runs
            for turn in server_turns(runner, rows, arguments):
                record(runs, turn)
                runner.save()
            runner.save()
        print(f"{runner.machine_line()}; {arguments.rounds} × {arguments.seconds:g} s\n")
        servers, failures = list(runner.programs), list(runner.results["failures"].values())
        layout = {row.name: (row.title, row.shown) for row in rows if row.name in runs}
    steal = repeatable.steal_note({name: sum(each.values(), []) for name, each in runs.items()})
    parts = (report.table(layout, runs, servers, arguments.noise, agreement), report.variants_table(runs, servers))
    print("\n\n".join(filter(None, (*parts, steal))))
    if arguments.fail_above is not None:
        worse = report.losses(layout, runs, max(arguments.fail_above, arguments.noise), agreement)
        failures += [f"{each}: the new build is worse than the old" for each in worse]
    for failure in failures:
        say(failure.splitlines()[0])
    return int(bool(failures))
