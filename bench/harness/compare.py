"""Compares ringd with etcd on this machine: the same load on each server in turn, and a report with pictures.

Servers run on core 0 and the load on core 1, in a network namespace of their own, with the same flags and the same
durability, in rounds A B A B A B. That the work was really done is checked on every server: revisions, counts, hashes,
nothing failed. Without --etcd the reference is etcd 3.7.5, built from its Go module; --quick and --full add etcd 3.5.1
from PyPI.

Without options it measures all six groups, in about 80 minutes. The groups can run separately: --only apiserver,
--only objects, --only everyday, --only neighbours, --only leader-faults, --only small. A group runs its default
workloads, marked with * below, or with --full all of them.

What comes out, in target/compare/<time>/: report.html, tables.md, results.json, and hdr/ with each run's latencies.
Ends with 1 when a check failed.
"""

import argparse
import json
import os
import pathlib
import platform
import resource
import shutil
import signal
import subprocess
import sys
import time

from . import apiserver, everyday, grpc, leader_faults, neighbours, network, objects, replica, report
from . import footprint, scenarios, standby_cluster, tables, zones
from .figures import OURS, OURS_ON_EPOLL, ROUNDS_MIN, SECONDS_MIN
from .machine import ROOT, TARGET, Failure, command_line, disk, memory_bytes, results_folder
from .object_runs import Extent, ObjectRuns
from .runs import Comparison, Settings, TemporaryDirectory, probe
from .server import ONE_CORE, NotAvailable
from .update_perf import update_perf

# The scenarios that print a table of their own.
ALONE = {replica.NAME: replica, standby_cluster.NAME: standby_cluster}
# Those that also measure etcd, and store their results in a folder of their name.
OWN_RESULTS = {footprint.NAME: footprint, zones.NAME: zones}
FORMS = {
    # Seconds of a run, rounds, and the most seconds to wait for quiet before a run.
    "quick": (0.3, 1, 0.5),
    "default": (SECONDS_MIN, ROUNDS_MIN, 4.0),
    "full": (SECONDS_MIN, ROUNDS_MIN, 10.0),
}
FREE_BYTES = {"quick": 2 << 30, "default": 12 << 30, "full": 20 << 30}


def listed(workloads):
    return ", ".join(each.name + "*" * each.is_default for each in workloads)


def parse():
    epilog = f"{apiserver.NAME}: " + ", ".join(f"{each.name}*" for each in apiserver.TOPOLOGIES)
    epilog += f"\n{objects.NAME}: {listed(objects.WORKLOADS)}"
    epilog += f"\n{everyday.NAME}: {listed(everyday.WORKLOADS)}"
    epilog += f"\n{neighbours.NAME}: " + ", ".join(f"{neighbours.NAME}-{each}*" for each in neighbours.TOPOLOGIES)
    epilog += "; for one case, append " + ", ".join(f"-{each.calls}" for each in neighbours.FLOODS)
    epilog += f"\n{leader_faults.NAME}: " + ", ".join(f"{each.workload}*" for each in leader_faults.CLIENTS)
    epilog += f"\n{scenarios.SMALL_NAME}: the groups " + ", ".join(stage.name for stage in scenarios.STAGES)
    epilog += "".join(f"\n{stage.name}: {listed(stage.scenarios)}" for stage in scenarios.STAGES)
    epilog += f"\n{scenarios.FAILOVER_NAME}: kills of the leader of three members, a part of {scenarios.CLUSTER.name}"
    epilog += f"\n{replica.NAME}: the leader's CPU with watchers on it and on a read-only replica; runs only alone"
    epilog += f"\n{standby_cluster.NAME}: the lag of a standby cluster, and a switchover's pause; runs only alone"
    epilog += f"\n{footprint.NAME}: memory and disk after fixed work, and the CPU cost of many cores; runs only alone"
    epilog += f"\n{zones.NAME}: round trips, wakeups and the CPU time of three members; runs only alone"
    epilog += "\nsweeps: " + ", ".join(f"{each.name}-sweep" for each in scenarios.SWEEPS)
    parser = argparse.ArgumentParser(
        prog="scripts/bench compare",
        description=__doc__,
        epilog=epilog,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--quick", action="store_true", help="a smoke run of about a minute; its figures mean nothing")
    form.add_argument(
        "--full", action="store_true", help="all workloads, more keys, and the sweeps: many hours"
    )
    parser.add_argument(
        "--etcd", action="append", type=pathlib.Path, metavar="PATH", help="a reference; may be repeated"
    )
    parser.add_argument("--no-etcd", action="store_true", help="ringd alone, for the groups everyday and neighbours")
    parser.add_argument("--seconds", type=float, help="of each run (10)")
    parser.add_argument("--rounds", type=int, help="of each server in turn (3)")
    parser.add_argument("--keys", type=int, help="at most so many keys or pods")
    parser.add_argument(
        "--minutes", type=float, help="shortens the runs of small values to fit"
    )
    parser.add_argument("--sweep-minutes", type=float, default=45, help="for each sweep, at most (45)")
    parser.add_argument(
        "--only", action="append", default=[], metavar="NAME", help="a group, a workload or a sweep; may be repeated"
    )
    parser.add_argument("--output", type=pathlib.Path, help="folder for the results instead of target/compare/<time>")
    parser.add_argument("--tls", action="store_true", help="clients and servers speak TLS")
    parser.add_argument("--one-core", action="store_true", help="servers run on the load's core, and core 0 is idle")
    parser.add_argument("--debug", action="store_true", help="debug builds, for a smoke run without a release build")
    parser.add_argument("--ringd", type=pathlib.Path, metavar="PATH", help="instead of building it")
    parser.add_argument("--loader", type=pathlib.Path, metavar="PATH", help="a ringd-bench instead of building it")
    parser.add_argument("--apiserver-bench", type=pathlib.Path, metavar="PATH", help="instead of building it")
    parser.add_argument(
        "--render", type=pathlib.Path, metavar="RESULTS", help="only the report of an earlier results.json"
    )
    parser.add_argument(
        "--update-perf", action="store_true", help="only publish the newest run of `scripts/bench release`"
    )
    arguments = parser.parse_args()
    if arguments.tls and arguments.one_core:
        parser.error("--tls and --one-core make a table each: run one after the other")
    for path in [*(arguments.etcd or []), arguments.ringd, arguments.loader, arguments.apiserver_bench]:
        if path is not None and not os.access(path, os.X_OK):
            parser.error(f"{path} is not a program that can be run")
    names = {stage.name for stage in scenarios.STAGES}
    names |= {each.name for stage in scenarios.STAGES for each in stage.scenarios}
    names |= {f"{each.name}-curve" for stage in scenarios.STAGES for each in stage.curves}
    names |= {f"{each.name}-sweep" for each in scenarios.SWEEPS} | {scenarios.FAILOVER_NAME} | objects.NAMES
    names |= {*ALONE, *OWN_RESULTS, scenarios.SMALL_NAME} | apiserver.NAMES | leader_faults.NAMES
    names |= everyday.NAMES | neighbours.NAMES
    if arguments.no_etcd and (arguments.etcd or not set(arguments.only or [""]) <= everyday.NAMES | neighbours.NAMES):
        parser.error("--no-etcd needs --only with workloads of everyday or neighbours, and excludes --etcd")
    for name in {*ALONE, *OWN_RESULTS}.intersection(arguments.only):
        if len(arguments.only) > 1 or arguments.tls:
            parser.error(f"--only {name} prints a table of its own: run it alone, and without --tls")
    for name in arguments.only:
        if name not in names:
            parser.error(f"there is no scenario {name!r}; there are {', '.join(sorted(names))}")
    return arguments


def settings_of(arguments):
    form = "quick" if arguments.quick else "full" if arguments.full else "default"
    seconds, rounds, quiet = FORMS[form]
    small = [stage.name for stage in scenarios.STAGES] if scenarios.SMALL_NAME in arguments.only else []
    return Settings(
        form=form,
        seconds=arguments.seconds or seconds,
        rounds=arguments.rounds or rounds,
        keys=arguments.keys,
        settle_seconds=quiet,
        only=(*arguments.only, *small),
        sweep_minutes=arguments.sweep_minutes,
        minutes=arguments.minutes,
    )


def build(arguments):
    """Builds what was not given; the programs of ringd, of the load, and of the disk's latency or None."""
    folder = TARGET / ("debug" if arguments.debug else "release")
    if arguments.ringd and arguments.loader:
        latency = folder / "disk_latency"
        return arguments.ringd.resolve(), arguments.loader.resolve(), latency if latency.exists() else None
    if not shutil.which("cargo"):
        raise Failure("cargo is not installed, and ringd is built with it; or pass --ringd and --loader")
    say(f"building ringd and its load generator ({'debug' if arguments.debug else 'release'})")
    command = ["cargo", "build", "--quiet", "--locked", *([] if arguments.debug else ["--release"])]
    command += ["-p", "ringd", "-p", "ringd-bench", "--bin", "ringd", "--bin", "ringd-bench", "--bin", "disk_latency"]
    command += ["--bin", "floor", "--bin", "delay_proxy"]
    if subprocess.run(command, cwd=ROOT).returncode != 0:
        raise Failure("the build failed; what cargo said is above")
    ringd, loader = arguments.ringd or folder / "ringd", arguments.loader or folder / "ringd-bench"
    return ringd.resolve(), loader.resolve(), folder / "disk_latency"


def build_apiserver_bench(arguments, settings):
    """The Go benchmark, or None if no workload uses it. A smoke run does not build it."""
    if arguments.apiserver_bench:
        return arguments.apiserver_bench.resolve()
    is_used = apiserver.selected(settings.only) or objects.CLOUD in objects.selected(settings.only, settings.form)
    is_named = (apiserver.NAMES | leader_faults.NAMES | {zones.NAME}) & set(settings.only)
    if not is_named and (not is_used or arguments.quick):
        return None
    if not shutil.which("go"):
        if is_named:
            raise Failure("the apiserver benchmark is built with Go: install it, or pass --apiserver-bench PATH")
        say("Go is not installed: the apiserver benchmark is left out")
        return None
    if subprocess.run([ROOT / "scripts/setup-tests", "apiserver-bench"]).returncode != 0:
        raise Failure("failed to build the apiserver benchmark; see above, or pass --apiserver-bench PATH")
    return TARGET / "apiserver-bench/apiserver-bench"


def references(arguments):
    """The programs to compare with."""
    if arguments.no_etcd:
        return []
    if arguments.etcd:
        return [path.resolve() for path in arguments.etcd]
    old, new = TARGET / "etcd-3.5.1/etcd", TARGET / "reference/reference"
    if shutil.which("go") and subprocess.run([ROOT / "scripts/setup-tests", "reference"]).returncode != 0:
        say("etcd 3.7.5 could not be built")
    if new.exists() and not arguments.quick and not arguments.full:
        return [new]
    if subprocess.run([ROOT / "scripts/setup-tests", "etcd-3.5.1"]).returncode != 0:
        raise Failure("etcd 3.5.1 could not be fetched; pass an etcd of yours with --etcd PATH")
    if not new.exists():
        say("etcd 3.7.5 is not built, which needs Go: compared with 3.5.1 only")
    # The load speaks TLS 1.3, and etcd 3.5.1 no more than 1.2.
    found = [path for path in ((new,) if arguments.tls else (old, new)) if path.exists()]
    if not found:
        raise Failure("with --tls etcd 3.7.5 is needed: install Go, or pass an etcd of yours with --etcd PATH")
    return found


def name_all(ringd, others, work, loader):
    """{name: program} in the order of the runs, the references first; the versions they say; ringd's starts too."""
    programs, versions = {}, {}
    for program in others:
        version = probe("etcd", program, work, loader)
        name, number = f"etcd {version}", 2
        while name in programs:
            name, number = f"etcd {version} ({number})", number + 1
        programs[name], versions[name] = program, version
    ours = {OURS: ringd, OURS_ON_EPOLL: (ringd, "--io-driver=epoll")}
    versions |= {name: probe(name, program, work, loader) for name, program in ours.items()}
    return programs | ours, versions


# The rows of disk_latency's output for ringd's own write method, and for the floor of a single put.
DISK_LATENCY_ROWS = ("ring: write RWF_DSYNC", "calling thread, requested over a socket")


def write_alone(program, directory, core):
    """µs of 4 KiB written durably, one at a time: by ringd's own method, and by a server that does nothing else for a
    client on the load's core. None where that cannot be told."""
    if program is None or not program.exists():
        return None, None
    command = ["taskset", "-c", core, str(program), str(directory), "2000", "4096", "1"]
    run = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    p50 = {name: float(median) for name, median, *_ in (row.rsplit(None, 4) for row in run.stdout.splitlines()[1:])}
    return tuple(map(p50.get, DISK_LATENCY_ROWS))


def prepare(work, form):
    if os.cpu_count() < 2 or not {0, 1} <= os.sched_getaffinity(0):
        raise Failure("the server needs core 0 and the load core 1, and this process may not run on both")
    work.mkdir(parents=True, exist_ok=True)
    free = disk(work)["free_bytes"]
    if free < FREE_BYTES[form]:
        raise Failure(f"{FREE_BYTES[form] >> 30} GiB have to be free under {work}, and {free >> 30} GiB are")
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def about(settings, arguments, directory, latency):
    facts = network.isolated_machine(directory)
    facts.update({"disk": disk(directory), "memory_bytes": memory_bytes()[0], "python": platform.python_version()})
    core = "1" if arguments.one_core else "0"
    facts["write_alone_us"], facts["bare_server_us"] = write_alone(latency, directory, core)
    if facts["load_at_start"] > 0.5:
        say(f"the machine is busy ({facts['load_at_start']:.1f} cores at work): the figures will be worth little")
    return {
        "format": 1,
        "machine": facts,
        "settings": {
            **{key: value for key, value in vars(settings).items() if key != "began"},
            "debug": arguments.debug,
            "tls": arguments.tls,
            "one_core": arguments.one_core,
            "command": command_line("scripts/compare.sh"),
        },
    }


def write(results, output):
    (output / "tables.md").write_text(tables.markdown(results))
    (output / "report.html").write_text(report.page(results))


def compare_kubernetes(comparison, apiserver_bench):
    """Runs all groups but small values. Their time does not count against the minutes of the rest."""
    settings, began = comparison.settings, time.monotonic()
    if apiserver_bench and (topologies := apiserver.selected(settings.only)):
        apiserver.run(comparison, apiserver_bench, topologies, settings.rounds, settings.seconds)
    extent = Extent(settings.seconds, settings.rounds, settings.keys, settings.form == "quick")
    for group in (objects, everyday):
        if workloads := group.selected(settings.only, settings.form):
            ObjectRuns(comparison, extent, apiserver_bench, group.NAME).run(workloads)
    if cases := neighbours.selected(settings.only, settings.form):
        neighbours.run(comparison, cases, extent)
    if apiserver_bench and (faults := leader_faults.selected(settings.only)):
        client = apiserver_bench.with_name("steady-client")
        # Its client has no TLS; and a benchmark that was given by its path may come without it.
        if client.exists() and grpc.TLS not in os.environ:
            leader_faults.run(comparison, client, faults, settings.rounds, settings.seconds)
        else:
            say(f"{leader_faults.NAME} is left out: it needs {client}, and runs without --tls")
    comparison.deadline += time.monotonic() - began
    comparison.progress.began = time.monotonic()


def compare_alone(
    arguments: argparse.Namespace, ringd: pathlib.Path, etcd: pathlib.Path, loader: pathlib.Path, work: pathlib.Path
) -> int:
    settings, (name,) = settings_of(arguments), arguments.only
    go_bench = build_apiserver_bench(arguments, settings)
    with TemporaryDirectory(work) as directory:
        results = about(settings, arguments, directory, None)
    programs = {OURS: ringd, f"etcd {probe('etcd', etcd, work, loader)}": etcd}
    if name == zones.NAME:
        results["found"] = zones.Zones(settings, programs, loader, work, go_bench.with_name("steady-client")).run()
    else:
        results["found"] = footprint.Footprint(settings, programs, loader, work).run()
    path = results_folder(name, arguments.output) / "results.json"
    path.write_text(json.dumps(results))
    print(f"{OWN_RESULTS[name].markdown(results['found'])}\n\nresults: {path}")
    return 0


def compare(arguments):
    settings = settings_of(arguments)
    work = TARGET / "tmp"
    prepare(work, settings.form)
    ringd, loader, latency = build(arguments)
    for name in ALONE.keys() & arguments.only:
        network.enter_namespace()
        with TemporaryDirectory(work) as directory:
            return ALONE[name].run(arguments, ringd, loader, directory)
    others = references(arguments)
    if OWN_RESULTS.keys() & arguments.only:
        return compare_alone(arguments, ringd, others[-1], loader, work)
    apiserver_bench = build_apiserver_bench(arguments, settings)
    output = results_folder("compare", arguments.output)
    (output / "hdr").mkdir(exist_ok=True)
    with TemporaryDirectory(work) as directory:
        results = about(settings, arguments, directory, latency)
    programs, versions = name_all(ringd, others, work, loader)
    results["ours"], results["also_ours"] = OURS, [OURS_ON_EPOLL]
    results["references"] = [name for name in programs if name not in (OURS, OURS_ON_EPOLL)]
    results["servers"] = {name: {"version": version} for name, version in versions.items()}
    say(f"comparing {', '.join([*results['references'], OURS, *results['also_ours']])}; results in {output}")
    comparison = Comparison(settings, programs, loader, work, output, results)
    usage = subprocess.run([loader], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
    comparison.histograms = "--histogram" in usage
    # Set first, because results are saved after every step and a killed run has no chance to set it.
    results["unfinished"] = True
    try:
        compare_kubernetes(comparison, apiserver_bench)
        if settings.form == "default":
            # Only Kubernetes' tables have a column for epoll.
            del programs[OURS_ON_EPOLL]
        comparison.run()
        del results["unfinished"]
    except (Failure, KeyboardInterrupt):
        say(f"not finished; what there is: {output / 'report.html'}")
        raise
    finally:
        comparison.save()
        write(results, output)
    print(tables.terminal(results))
    print(f"\nreport: {output / 'report.html'}\ntables: {output / 'tables.md'}")
    return 0 if all(check["holds"] for check in results["checks"]) else 1


def say(text):
    print(f"compare: {text}", file=sys.stderr, flush=True)


def main():
    arguments = parse()
    if arguments.render:
        output = (arguments.output or arguments.render.parent).resolve()
        output.mkdir(parents=True, exist_ok=True)
        write(json.loads(arguments.render.read_text()), output)
        print(f"report: {output / 'report.html'}")
        return 0
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    if arguments.tls:
        os.environ[grpc.TLS] = "1"
    if arguments.one_core:
        os.environ[ONE_CORE] = "1"
    try:
        if arguments.update_perf:
            print(update_perf(TARGET / "compare"))
            return 0
        return compare(arguments)
    except (Failure, NotAvailable, grpc.CallFailed) as failure:
        say(failure)
        return 1
    except KeyboardInterrupt:
        say("stopped")
        return 130


if __name__ == "__main__":
    sys.exit(main())
