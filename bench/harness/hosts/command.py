"""Compares ringd with etcd on your own machines, with all of their cores, in about 15 minutes.

  scripts/bench hosts --members a,b,c --clients d --directory /mnt/ssd
  scripts/bench hosts        # divides this machine's cores among three members and a client

Another 35 minutes compare one member on one core with the peers, kine and T4. `--only peers` selects that part, and a
smoke test has it only if it is named.

A host is whatever ssh accepts: a name, user@host, ssh://host:port or an alias. It needs Linux, Python 3.9 and a login
without a prompt. A member listens on the address at which ssh reached its host, or on the one after a `=`, as in
a=10.0.0.1. A host that is named several times divides its cores.

Each host gets a new directory below --directory, with static programs and the data. It is removed at the end, and
also after an interruption or a lost connection. The results are report.html and results.json, in target/hosts/<time>.
The exit status is 1 if a check failed.
"""

import datetime
import hashlib
import json
import shutil
import signal
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from .. import options, peer_loads, peers
from ..cluster import NAMES
from ..figures import OURS, ROUNDS_MIN, SECONDS_MIN, Json
from ..machine import WORK, Failure, git, results_folder, say
from ..network import enter_namespace
from ..options import Option, UsageError, at_least
from ..runner import Settings
from . import binaries, page, plan, preflight
from .agent import STOP_SIGNALS
from .binaries import ETCD, LOADER, PEER_PROGRAMS, RINGD, Program
from .connection import Host, HostLost, local_command, ssh_command
from .deployment import DiskFilled, HostsRunner
from .layout import Layout, Target, arrange, targets

THIS_MACHINE = Target("this machine")
PORT_MAX = 65_535
HOSTS: Json = {"type": targets, "metavar": "HOSTS"}
PARTS = ("headlines", *(load.name for load in plan.HEADLINES.workloads), "latency", "cores", peers.PART)
PARTS += tuple(load.name for load in peer_loads.LOADS)
ROUNDS_HELP = f"of each server in turn ({ROUNDS_MIN} for the headlines, {peer_loads.ROUNDS} beside the peers)"
OPTIONS = (
    Option("--members", None, "the hosts of three members, separated by commas, or the host of one", **HOSTS),
    Option("--clients", None, "the hosts of the load generators", **HOSTS),
    Option("--directory", None, "an existing directory on every host, on the disk to measure", metavar="PATH"),
    Option("--port", 23790, "the first of the members' six ports", type=at_least(1)),
    Option("--ssh-config", None, "instead of ~/.ssh/config", type=Path, metavar="FILE"),
    Option("--timeout", 30, "seconds after which a silent host is given up, and cleans up", type=at_least(3)),
    options.QUICK,
    Option("--seconds", SECONDS_MIN, "of each run", 0.5, type=at_least(0.1)),
    Option("--rounds", None, ROUNDS_HELP, quick=1, type=at_least(1)),
    Option("--only", [], "a part, which may be repeated", action="append", choices=PARTS),
    options.OUTPUT,
    *options.BINARIES,
    options.program("--etcd", "the etcd to compare with, 3.6 or newer"),
    *peers.OPTIONS,
    Option("--render", None, "only the report of an earlier results.json", type=Path, metavar="RESULTS"),
)


def validate(arguments: Namespace) -> None:
    if arguments.port + 2 * len(NAMES) - 1 > PORT_MAX:
        raise UsageError(f"--port {arguments.port} leaves no room for six ports")
    if not arguments.members and not arguments.clients:
        return
    if not arguments.members or not arguments.clients or not arguments.directory:
        raise UsageError("hosts need all of --members, --clients and --directory")
    if len(arguments.members) not in (1, len(NAMES)):
        raise UsageError(f"--members needs three hosts or one, and has {len(arguments.members)}")
    if any(client.address for client in arguments.clients):
        raise UsageError("--clients takes no addresses, since only members listen")
    if len(set(arguments.clients)) < len(arguments.clients):
        raise UsageError("--clients names a host twice")
    if not shutil.which("ssh"):
        raise Failure("install ssh first")


@contextmanager
def connected(commands: dict[str, list[str]], directory: str, timeout: int) -> Iterator[dict[str, Host]]:
    hosts: dict[str, Host] = {}
    try:
        for name, command in commands.items():
            say(f"{name}: connecting")
            hosts[name] = Host(name, command, timeout)
            hosts[name].open(directory)
        yield hosts
    finally:
        # A second signal may end this wait, because the agents need nothing more than the end of their input.
        for host in hosts.values():
            host.hang_up()
        is_clean = [host.await_cleanup() for host in hosts.values()]
        if all(is_clean) and any(host.directory for host in hosts.values()):
            say(f"nothing is left on {', '.join(host.name for host in hosts.values() if host.directory)}")


def peer_programs(arguments: Namespace) -> tuple[Program, ...]:
    return PEER_PROGRAMS if peers.are_wanted(arguments) else ()


def install(arguments: Namespace, layout: Layout, path_of: Callable[[Program, str], Path]) -> Json:
    """Copies the programs once all are known to fit. Returns their checksums, and the versions of the peers."""
    wanted = [(host, program) for host in layout.member_hosts for program in (RINGD, ETCD)]
    wanted += [(host, LOADER) for host in layout.client_hosts]
    wanted += [(layout.members[0].host, program) for program in peer_programs(arguments)]
    copies = [(host, program, path_of(program, host.facts["architecture"])) for host, program in wanted]
    for copy in copies:
        binaries.check_architecture(*copy)
    for copy in copies:
        binaries.install(*copy)
    paths = {f"{program.name} for {host.facts['architecture']}": path for host, program, path in copies}
    of_peers = {program.name: path for _, program, path in copies if program in PEER_PROGRAMS}
    return {
        "programs": {name: hashlib.sha256(path.read_bytes()).hexdigest() for name, path in paths.items()},
        "peer_versions": peers.versions(of_peers) if of_peers else {},
    }


def try_servers(runner: HostsRunner) -> None:
    """Starts each server once, notes the I/O driver of ringd's members, and names etcd by the version it reports."""
    first = runner.layout.members[0]
    servers = runner.results["servers"] = {}
    for name in list(runner.programs):
        say(f"trying {name}")
        with runner.deploy(name) as deployment:
            about = {"version": deployment.status(first)["version"], "command": " ".join(runner.command(name, first))}
            if name == OURS:
                members = deployment.members
                runner.results["io_drivers"] = {each.name: each.host.call("io_driver", each.name) for each in members}
        if name != OURS:
            name = f"{name} {about['version']}"
            runner.programs[name] = runner.programs.pop(ETCD.name)
            runner.results["references"] = [name]
        servers[name] = about
    version = servers[runner.results["references"][0]]["version"]
    if tuple(map(int, version.split(".")[:2])) < (3, 6):
        raise Failure("the load generator speaks only TLS 1.3, which needs etcd 3.6 or newer")


def prepare(arguments: Namespace, layout: Layout, path_of: Callable[[Program, str], Path]) -> HostsRunner:
    settings = Settings("quick" if arguments.quick else "default", arguments.seconds, arguments.rounds or ROUNDS_MIN)
    roles = [{"name": f"member {each.name}", "host": each.host.name, "cpus": each.cpus} for each in layout.members]
    roles += [{"name": "client", "host": each.host.name, "cpus": each.cpus} for each in layout.clients]
    results = preflight.check(layout, settings) | {
        "machine": {
            "time": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
            "commit": git("rev-parse", "HEAD"),
            "changed": git("status", "--porcelain", "--untracked-files=no") != "",
        },
        "settings": {"form": settings.form, "seconds": settings.seconds, "command": arguments.command},
        "ours": OURS,
        "roles": roles,
        **install(arguments, layout, path_of),
        "checks": [],
    }
    programs: dict[str, tuple[object, ...]] = {OURS: (f"./{RINGD.name}",), ETCD.name: (f"./{ETCD.name}",)}
    runner = HostsRunner(settings, programs, Path(LOADER.name), results, layout=layout)
    runner.install_certificates()
    try_servers(runner)
    return runner


def compare(runner: HostsRunner, arguments: Namespace) -> int:
    runner.keep("hosts", arguments.output, unfinished=True)
    try:
        peer_rounds = (arguments.rounds or peer_loads.ROUNDS) if peers.are_wanted(arguments) else 0
        plan.run(runner, tuple(arguments.only), peer_rounds)
        del runner.results["unfinished"]
        print(page.terminal(runner.results))
    finally:
        runner.save()
        write(runner.results, runner.output)
    return int(not all(check["holds"] for check in runner.results["checks"]))


def write(results: Json, output: Path) -> None:
    (output / "report.html").write_text(page.html(results))
    say(f"report{', unfinished' * ('unfinished' in results)}: {output / 'report.html'}")


def run_here(arguments: Namespace) -> int:
    programs = (RINGD, ETCD, LOADER, *peer_programs(arguments))
    paths = {program: binaries.for_this_machine(arguments, program) for program in programs}
    network = enter_namespace()
    WORK.mkdir(parents=True, exist_ok=True)
    commands = {THIS_MACHINE.destination: local_command()}
    with connected(commands, arguments.directory or str(WORK), arguments.timeout) as hosts:
        layout = arrange([THIS_MACHINE] * len(NAMES), [THIS_MACHINE], hosts, arguments.port)
        runner = prepare(arguments, layout, lambda program, _: paths[program])
        runner.results["machine"]["network"] = network
        return compare(runner, arguments)


def run_over_ssh(arguments: Namespace) -> int:
    names = (target.destination for target in (*arguments.members, *arguments.clients))
    commands = {name: ssh_command(name, arguments.ssh_config, arguments.timeout) for name in names}
    with connected(commands, arguments.directory, arguments.timeout) as hosts:
        layout = arrange(arguments.members, arguments.clients, hosts, arguments.port)
        return compare(prepare(arguments, layout, binaries.StaticBuilds(arguments).path), arguments)


def run(arguments: Namespace) -> int:
    if arguments.render:
        try:
            results = json.loads(arguments.render.read_text())
        except (OSError, ValueError) as error:
            raise UsageError(f"failed to read {arguments.render}: {error}") from error
        if "roles" not in results:
            raise UsageError(f"{arguments.render} is from another benchmark")
        write(results, results_folder("hosts", arguments.output or arguments.render.parent))
        return 0
    validate(arguments)
    for number in STOP_SIGNALS:
        # nohup has turned SIGHUP off on purpose.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        return run_over_ssh(arguments) if arguments.members else run_here(arguments)
    except (HostLost, DiskFilled) as error:
        raise Failure(str(error)) from error
