"""Tests of `scripts/bench hosts` that need no sshd. tests/hosts has the others."""

import argparse
import ast
import json
import os
import platform
import shutil
import socket
import time
import unittest
from pathlib import Path
from unittest import mock

from .__main__ import parse
from .figures import Json
from .hosts import binaries, bottleneck, command, connection, counters, deployment, layout, page, plan, preflight
from .hosts.layout import Layout, Target
from .machine import Failure
from .options import UsageError
from .process import until
from .runner import Settings
from .server import free_ports
from .test_support import InDirectory


def host(name: str, cores: int = 4, **facts: object) -> mock.Mock:
    """Each core has two threads."""
    cpus = [[core, cores + core] for core in range(cores)]
    made = mock.Mock(facts={"cpus": cpus, "ssh_address": f"192.0.2.{ord(name)}", "memory_bytes": 12 << 30} | facts)
    made.name = name
    return made


def arranged(members: str, clients: str, **facts: object) -> Layout:
    members, clients = layout.targets(members), layout.targets(clients)
    hosts = {each.destination: host(each.destination, **facts) for each in members + clients}
    return layout.arrange(members, clients, hosts, 100)


class Layouts(unittest.TestCase):
    def test_hosts_may_have_a_user_and_an_address(self) -> None:
        self.assertEqual(layout.targets("me@a, b=2001:db8::1"), [Target("me@a"), Target("b", "2001:db8::1")])

    def test_options_of_ssh_and_bad_addresses_are_no_hosts(self) -> None:
        for text in ("-oProxyCommand=true", "a,,b", "a b", "a=b", "a="):
            with self.subTest(text), self.assertRaises(argparse.ArgumentTypeError):
                layout.targets(text)

    def test_options_that_do_not_fit_are_refused(self) -> None:
        rest = " --directory x"
        for words in (
            "--members a --clients d",
            "--members a" + rest,
            "--members a,b --clients d" + rest,
            "--members a --clients d,d" + rest,
            "--members a --clients d=192.0.2.1" + rest,
            "--port 65531",
        ):
            with self.subTest(words), self.assertRaises(UsageError):
                command.validate(parse("hosts", words.split()))

    def test_member_alone_has_all_cpus_with_physical_cores_first(self) -> None:
        member = arranged("a,b,c", "d").members[1]
        self.assertEqual((member.cpus, member.endpoint), (list(range(8)), "192.0.2.98:102"))

    def test_one_machine_is_divided_by_whole_cores(self) -> None:
        found = arranged("a,a,a", "a", cores=5)
        self.assertEqual([each.cpus for each in found.members + found.clients], [[0, 5], [1, 6], [2, 7], [3, 4, 8, 9]])
        self.assertEqual(found.members[2].peer_url, "https://127.0.0.1:105")

    def test_members_share_cores_only_if_there_are_too_few(self) -> None:
        self.assertEqual(layout.divide([0, 1, 2], 3, True), ([[0, 1]] * 3, [2]))
        self.assertEqual(layout.divide([0], 3, True), ([[0]] * 3, [0]))
        self.assertEqual(layout.divide([0, 1], 3, False)[0], [[0, 1]] * 3)

    def test_address_of_a_tunnel_is_refused(self) -> None:
        with self.assertRaisesRegex(Failure, "--members a=ADDRESS"):
            arranged("a", "d", ssh_address="127.0.0.1")
        self.assertEqual(arranged("a=192.0.2.7", "d", ssh_address="127.0.0.1").members[0].address, "192.0.2.7")

    def test_servers_differ_only_in_how_ringd_divides_a_host(self) -> None:
        found = arranged("a,a,b", "d")
        runner = deployment.HostsRunner(Settings(), {"ringd": (), "etcd": ()}, Path(), layout=found)
        ours, theirs = (runner.command(name, found.members[0]) for name in runner.programs)
        self.assertEqual(ours, [*theirs, "--cores=4", "--memory-budget=3072MiB"])
        self.assertEqual(runner.command("ringd", found.members[2], cores=2)[-1], "--cores=2")

    def test_core_counts_have_one_and_all(self) -> None:
        counts = [plan.core_counts(available) for available in (1, 6, 16, 96)]
        self.assertEqual(counts, [[1], [1, 2, 4, 6], [1, 2, 4, 8, 16], [1, 16, 32, 64, 96]])


class Preflight(InDirectory):
    def test_lack_of_space_is_refused_before_anything_else(self) -> None:
        found = arranged("a", "d", disk={"free_bytes": 11 << 30})
        with self.assertRaisesRegex(Failure, "a: 12 GiB must be free"):
            preflight.check(found, Settings())
        found.hosts[0].call.assert_not_called()

    def test_what_would_spoil_the_figures_is_warned_of(self) -> None:
        found = arranged("a", "d", load_at_start=0, disk={"file_system": "xfs"}, sync={"p99_us": 500})
        member, client = (each.facts for each in found.hosts)
        member["boot_id"], client["boot_id"] = "one", "another"
        self.assertEqual(preflight.warnings(found), [])
        member.update(boot_id="another", load_at_start=2, disk={"file_system": "tmpfs"}, sync={"p99_us": 25_000})
        self.assertRegex(" ".join(preflight.warnings(found)), "a was busy.*one kernel.*in memory.*25 ms")

    def test_clock_far_behind_is_refused(self) -> None:
        with self.assertRaisesRegex(Failure, "100 s behind"):
            preflight.await_clock(mock.Mock(call=lambda _: 900), 1000)

    def test_load_stops_before_the_disk_is_full(self) -> None:
        found = arranged("a", "d")
        found.hosts[0].call.return_value = {"ended": {}, "free_bytes": 100 << 20}
        with self.assertRaisesRegex(deployment.DiskFilled, "100 MiB"):
            deployment.Deployment(mock.Mock(layout=found), "ringd", None).require_members()


def usage(busy: float = 0.1, log: float = 0.1, disk: float = 0.1, sent: float = 10) -> Json:
    return {
        "cpus": {str(cpu): {"busy": busy if cpu < 2 else 0, "stolen": 0} for cpu in range(8)},
        "processes": {name: {"threads": {"log/1": log, "serve-0/2": 0.2}} for name in ("one", "two", "three")},
        "disk": {"busy": disk},
        "network": {"sent": sent, "received": 10},
    }


class Saturation(unittest.TestCase):
    def verdict(self, client_busy: float = 0.1, cores: int | None = None, **changed: Json) -> str:
        links = [{"from": source, "to": to, "byte_rate": 100} for source in "abcd" for to in "abc" if source != to]
        rates = {name: usage() for name in "abcd"} | changed
        generators = [{"host": "d", "client_busy": client_busy}]
        return bottleneck.verdict(bottleneck.shares(arranged("a,b,c", "d"), cores, links, rates, generators))

    def test_each_resource_is_named_with_its_host(self) -> None:
        self.assertEqual(self.verdict(), "nothing")
        self.assertEqual(self.verdict(client_busy=0.95), "a client's thread (d)")
        self.assertEqual(self.verdict(b=usage(log=0.9)), "the log core (b)")
        self.assertEqual(self.verdict(c=usage(disk=0.9), a=usage(sent=99)), "the network (a), the disk (c)")

    def test_only_the_cpus_that_a_member_may_use_count(self) -> None:
        self.assertEqual(self.verdict(a=usage(busy=1)), "nothing")
        self.assertEqual(self.verdict(a=usage(busy=1), cores=2), "a member's CPUs (a)")

    def test_rates_come_from_the_measured_period_only(self) -> None:
        def sample(at: float, work: float) -> Json:
            ticks = f"cpu  0 0 0 0 0 0 0 0\ncpu0 {30 * work:.0f} 0 0 {60 * at:.0f} 0 0 0 {10 * work:.0f}"
            interfaces = f"\n\n lo: 9999{at:.0f} {'0 ' * 15}\n eth0: {500 * work:.0f} {'0 ' * 7} {70 * work:.0f}"
            return {
                "time": at,
                "cpus": counters.parse_cpus(ticks),
                "interfaces": counters.parse_interfaces(interfaces),
                "disk": counters.parse_device(f"{'0 ' * 6} {2 * work:.0f} 0 0 {250 * work:.0f}"),
                "processes": {"one": {"cpu": work, "threads": {"log/1": work / 2}, "rss_bytes": at}},
            }

        found = counters.usage([sample(0, 0), sample(10, 0), sample(12, 2), sample(20, 2)], 9, 13)
        self.assertEqual(found["cpus"], {"0": {"busy": 0.3, "stolen": 0.1}})
        self.assertEqual(found["network"], {"received": 500, "sent": 70})
        self.assertEqual(found["disk"], {"written": 1024, "busy": 0.25})
        self.assertEqual(found["processes"], {"one": {"cpu": 1, "threads": {"log/1": 0.5}, "rss_bytes": 12}})

    def test_thread_name_may_have_parentheses(self) -> None:
        text = f"12 (a) b) S 1 2 3 4 5 6 7 8 9 10 {2 * counters.TICKS_PER_SECOND} {counters.TICKS_PER_SECOND} 0"
        self.assertEqual(counters.parse_task(text), ("a) b", 3))

    def test_generators_have_the_summed_rate_the_slowest_percentiles_and_their_skew(self) -> None:
        first = {"calls": 100, "rate": 10, "seconds": 10, "ended": 10, "p50_us": 1, "p90_us": 5, "p99_us": 6}
        run = deployment.combine([first, first | {"ended": 12, "p50_us": 2, "p99_us": 5}])
        self.assertEqual((run["rate"], run["p50_us"], run["p99_us"], run["skew"]), (20, 2, 6, 0.2))

    def test_tile_has_the_range_of_the_ratio(self) -> None:
        runs = {
            "ringd": [{"rate": rate} for rate in (90, 100, 120)],
            "etcd": [{"rate": 10}, {"rate": 20}, {"rate": 10}],
        }
        [tile] = page.tiles({"references": ["etcd"], "headlines": {"workloads": {"pods": {"runs": runs}}}})
        self.assertRegex(tile, r"<b>10×</b>.*\(5–12\)")


class Agent(InDirectory):
    def setUp(self) -> None:
        super().setUp()
        self.parent = self.folder / """a "disk's" $HOME"""
        self.parent.mkdir()
        (self.parent / "existing").write_text("kept")

    def open(self) -> connection.Host:
        opened = self.stack.enter_context(command.connected({"here": connection.local_command()}, str(self.parent), 60))
        return opened["here"]

    def start_child(self, opened: connection.Host) -> Path:
        """Returns its directory in /proc."""
        opened.call("start", "child", ["/bin/sh", "-c", "echo $$; exec /bin/sleep 600"], opened.facts["cpus"][0], {})
        output = until("the child has started", lambda: opened.call("read", "child")["output"], poll=0.01)
        self.assertEqual(len(os.listdir(self.parent)), 2)
        return Path("/proc", output.strip())

    def assert_clean(self, child: Path) -> None:
        self.assertEqual((os.listdir(self.parent), child.exists()), (["existing"], False))

    def test_end_of_input_removes_the_children_and_the_directory(self) -> None:
        with command.connected({"here": connection.local_command()}, str(self.parent), 60) as hosts:
            child = self.start_child(hosts["here"])
        self.assert_clean(child)

    def test_silence_removes_them_and_heartbeats_prevent_that(self) -> None:
        program = connection.agent_program(silence_seconds=2)
        self.stack.enter_context(mock.patch.object(connection, "agent_program", return_value=program))
        self.stack.enter_context(mock.patch.object(connection, "HEARTBEATS_PER_TIMEOUT", 600))
        opened = self.open()
        child = self.start_child(opened)
        # The agent's limit itself has to pass.
        time.sleep(2.5)
        self.assertTrue(child.exists())
        opened.closed.set()
        opened.process.wait(60)
        self.assert_clean(child)

    def test_signal_to_the_agent_removes_them_and_ends_the_run(self) -> None:
        opened = self.open()
        child = self.start_child(opened)
        opened.process.terminate()
        with self.assertRaisesRegex(connection.HostLost, "its agent was stopped"):
            opened.receive(60)
        self.assert_clean(child)

    def test_request_that_blocks_does_not_delay_the_cleanup(self) -> None:
        opened = self.open()
        child = self.start_child(opened)
        # The agent waits a minute for the response of this member.
        with socket.create_server(("127.0.0.1", 0)) as silent:
            request = {"method": "count", "arguments": [f"127.0.0.1:{silent.getsockname()[1]}", "/", {}]}
            opened.send(json.dumps(request).encode() + b"\n")
            with silent.accept()[0]:
                opened.hang_up()
                opened.process.wait(30)
        self.assert_clean(child)

    def test_programs_inherit_no_variables(self) -> None:
        with mock.patch.dict(os.environ, ETCD_DATA_DIR="real"):
            opened = self.open()
        opened.call("start", "env", [shutil.which("env")], opened.facts["cpus"][0], {"GIVEN": "1"})
        until("it has ended", lambda: opened.call("poll")["ended"], poll=0.01)
        self.assertEqual(opened.call("read", "env")["output"], "GIVEN=1\n")

    def test_probe_measures_a_link_and_frees_the_port(self) -> None:
        opened = self.open()
        [port] = free_ports(1)
        opened.call("listen", "127.0.0.1", [port])
        self.assertEqual(opened.call("measure_link", "127.0.0.1", port, 0.01)["source"], "127.0.0.1")
        opened.call("stop_listening")
        socket.create_server(("127.0.0.1", port)).close()

    def test_programs_that_do_not_fit_the_host_are_refused(self) -> None:
        opened = self.open()
        binary = Path(shutil.which("false"))
        contents = binary.read_bytes()
        foreign = self.folder / "foreign"
        foreign.write_bytes(
            contents[:18] + (b"\xb7\0" if platform.machine() == "x86_64" else b"\x3e\0") + contents[20:]
        )
        with self.assertRaisesRegex(Failure, f"here is {platform.machine()}, and .*foreign is built for .*--loader"):
            binaries.check_architecture(opened, binaries.LOADER, foreign)
        with self.assertRaisesRegex(Failure, "not a Linux binary"):
            binaries.check_architecture(opened, binaries.RINGD, self.script("wrapper", "#!/bin/sh\n" * 9))
        binaries.check_architecture(opened, binaries.RINGD, binary)
        with self.assertRaisesRegex(Failure, "does not run on here: it ended with status 1, and printed no help"):
            binaries.install(opened, binaries.RINGD, binary)
        opened.call("remove", "trial")
        # A host with another C library lacks the interpreter of a dynamically linked program.
        foreign.write_bytes(contents.replace(b"/ld-", b"/no-"))
        with self.assertRaisesRegex(Failure, "does not run on here: .*No such file.*--etcd needs a static build"):
            binaries.install(opened, binaries.ETCD, foreign)

    def test_agent_has_only_the_syntax_of_python_39(self) -> None:
        for name in connection.AGENT_MODULES:
            ast.parse((connection.HARNESS / f"{name.replace('.', '/')}.py").read_text(), feature_version=(3, 9))
