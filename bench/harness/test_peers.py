"""Tests of the comparison with the peers, and of how the reports name ringd's I/O driver. They need no peer."""

import os
import platform
import select
import socket
import unittest
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from unittest import mock

from . import machine, peer_loads, peers
from .__main__ import parse
from .figures import OURS, Json
from .hosts import binaries, deployment, page
from .hosts import plan as hosts_plan
from .machine import Failure
from .options import UsageError
from .release import command, plan, publish, report, steps
from .runner import Settings
from .server import Place, Server
from .test_hosts import arranged
from .test_release import ETCD, model_results
from .test_support import InDirectory

SQLITE, MEMORY = "kine on SQLite", "kine in memory"
SERVERS = [OURS, ETCD, "T4", SQLITE, MEMORY]
WRITERS, PODS, PAGES, GETS, LONE = peer_loads.LOADS


class Selection(InDirectory):
    def selected(self, words: str) -> list[str]:
        found = command.selected_steps(parse("release", words.split()))
        return [step.name for step in found if step in plan.PEER_STEPS]

    def test_complete_run_has_the_peers_and_a_smoke_test_only_by_name(self) -> None:
        every = [load.name for load in peer_loads.LOADS]
        for words in ("", "--only peers", "--quick --only peers --only pods"):
            self.assertEqual(self.selected(words), every, words)
        for words in ("--quick", "--no-peers", "--only pods"):
            self.assertEqual(self.selected(words), [], words)
        self.assertEqual(self.selected("--only peers-gets"), ["peers-gets"])

    def test_naming_and_excluding_the_peers_is_refused(self) -> None:
        self.assertRaises(UsageError, peers.are_wanted, parse("hosts", ["--only=peers-lone", "--no-peers"]))

    def test_only_the_tools_of_the_selected_steps_are_built(self) -> None:
        program = self.script("steady-client", "")
        for only, expected in (("pods", ["reference", "apiserver-bench"]), ("peers", ["reference", "kine", "t4"])):
            arguments = parse("release", [f"--only={only}", f"--ringd={program}", f"--loader={program}"])
            with mock.patch.object(command, "tool", return_value=program) as tool:
                command.provide_binaries(arguments, command.selected_steps(arguments), {})
            self.assertCountEqual([call.args[0] for call in tool.call_args_list], expected)

    def test_peer_for_another_architecture_must_be_given(self) -> None:
        other = "aarch64" if platform.machine() == "x86_64" else "x86_64"
        with self.assertRaisesRegex(Failure, f"for {other} with --kine, or --no-peers"):
            binaries.StaticBuilds(parse("hosts", [])).path(binaries.PEER_PROGRAMS[0], other)


class Programs(InDirectory):
    def test_peer_gets_its_own_flags_and_no_variables(self) -> None:
        program = self.script("kine", '#!/bin/sh\necho "bucket=$KINE_S3_BUCKET $*"')
        server = Server(SQLITE, (program,), self.folder, Path(), Place("default", 100, {"default": 101}))
        with mock.patch.dict(os.environ, KINE_S3_BUCKET="real"), server:
            server.process.wait()
        expected = r"^bucket= --listen-address=127.0.0.1:100 --metrics-bind-address=0 \S+_synchronous=FULL\S+$"
        self.assertRegex(server.log.read_text(), expected)

    def test_peer_is_ready_once_it_listens(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            place = Place("default", listener.getsockname()[1], {"default": 101})
            server = self.stack.enter_context(
                Server(MEMORY, (self.script("kine", "#!/bin/sh\nexec sleep 600"),), self.folder, Path(), place)
            )
            self.assertLess(server.await_ready(), 60)
        self.assertRaisesRegex(Failure, "refused", server.await_ready, 0.05)

    def test_version_is_that_of_the_main_module(self) -> None:
        kine = self.script("kine", "\0path\tk\nmod\tgithub.com/k3s-io/kine\tv0.17.6\th1:\ndep\tt4\tv1.1.0\th1:\n")
        found = peers.versions({"kine": kine, "t4": self.script("t4", "\ndep\tother\tv2.0.0\th1:\n")})
        self.assertEqual(found, {"T4": "unknown", SQLITE: "0.17.6", MEMORY: "0.17.6"})

    def test_on_hosts_peers_have_one_member_one_core_and_mutual_tls(self) -> None:
        layout = arranged("a,b,c", "d,e")
        runner = deployment.HostsRunner(Settings(), {OURS: ()}, Path(), {"references": [ETCD]}, layout=layout)
        group, alone = hosts_plan.beside_peers(runner, (), 5)
        self.assertEqual({(load.servers, load.cores) for load in group.workloads}, {(tuple(SERVERS), 1)})
        self.assertEqual((alone.settings.rounds, len(alone.layout.hosts)), (5, 2))
        [member] = alone.layout.members
        self.assertIn("--initial-cluster=one=https://192.0.2.97:101", alone.command(OURS, member))
        self.assertLessEqual(
            {"./t4", "--listen=192.0.2.97:100", "--client-tls-ca=ca.pem"}, {*alone.command("T4", member)}
        )
        self.assertIn("--trusted-ca-file=ca.pem", alone.command(MEMORY, member))


class Loads(InDirectory):
    def measure(self, load: peer_loads.PeerLoad, server: str, **reported: object) -> list[str]:
        """Returns the generator's command lines, of which the timed one has a mark."""
        lines = []

        def generate(words: Sequence[object], mark: str = "") -> Json:
            lines.append(mark + " ".join(map(str, words)))
            return {"keys": load.keys, "event_delay": {"calls": 1}} | reported

        load.measure(self.runner(), server, generate, lambda words: generate(words, "timed "))
        return lines

    def test_run_without_events_fails(self) -> None:
        for load in (WRITERS, PODS):
            with self.assertRaisesRegex(Failure, "T4 delivers every event"):
                self.measure(load, "T4", event_delay={"calls": 0})

    def test_missing_key_fails_the_run(self) -> None:
        for load in peer_loads.LOADS:
            self.assertRaisesRegex(Failure, "lists 7 of", self.measure, load, "T4", keys=7)

    def test_all_servers_get_the_same_requests(self) -> None:
        lines = {server: self.measure(PODS, server)[0] for server in SERVERS}
        self.assertEqual(lines.pop(SQLITE), f"{lines[OURS]} --ignore-versions")
        self.assertEqual(len({*lines.values()}), 1)
        self.assertRegex(
            lines[OURS], "--prev-kv --watchers 3 --resume-watches .*--get-on-failure .*--compact-interval 3.0"
        )

    def test_reads_are_timed_after_the_pods_are_created_and_listed(self) -> None:
        scenarios = [line.partition(" --")[0] for line in self.measure(GETS, OURS)]
        self.assertEqual(scenarios, ["objects-load", "objects-list", "timed objects-get"])

    def test_five_servers_alternate_for_five_rounds(self) -> None:
        turns = []

        def measure(runner: mock.Mock, _: plan.Short, name: str) -> Json:
            turns.append((name, runner.settings.seconds))
            return {"rate": 1}

        runner = replace(self.runner(), results=model_results() | {"steps": {}, "finished": []})
        with mock.patch.object(steps, "measure_round", measure):
            steps.Steps(runner, parse("release", ["--steal-retries=0"])).run([plan.PEER_STEPS[0]])
        self.assertEqual(turns, [(name, 10) for name in SERVERS] * 5)

    def test_round_that_a_peer_fails_is_counted_and_the_others_keep_their_figures(self) -> None:
        outcomes: list[object] = [{"rate": 1}] * 25
        outcomes[4] = Failure("lost revision 7\nits log")
        results = model_results() | {"steps": {}, "finished": [], "peer_versions": {}}
        with mock.patch.object(steps, "measure_round", side_effect=outcomes):
            arguments = parse("release", ["--steal-retries=0"])
            steps.Steps(replace(self.runner(), results=results), arguments).run([plan.PEER_STEPS[0]])
        text = report.peer_tables(results)
        self.assertRegex(text, r"T4 \| yes \| in 5 of 5 rounds(.|\n)*kine in memory \| no \| in 4 of 5 rounds")
        self.assertTrue(text.endswith("* peers-writers on kine in memory: lost revision 7"), text)

    def test_lone_write_gets_a_measured_floor(self) -> None:
        server = mock.Mock(directory=self.folder, load=lambda *_: {"keys": LONE.keys})
        with mock.patch.multiple(
            plan, SERVER_CORE=min(os.sched_getaffinity(0)), LOAD_CORE=max(os.sched_getaffinity(0))
        ):
            run = plan.beside_peers(LONE).workloads[""].measure(self.runner(), server)
        self.assertGreater(min(run["round_trip_us"], run["sync_us"]), 0)
        self.assertEqual(run["floor_us"], run["round_trip_us"] + run["sync_us"])


def runs_of(*values: float, **more: float) -> Json:
    """Two rounds of each server, whose median is its value."""
    return {
        name: [{"rate": value + step, "p50_us": value + step, **more} for step in (-1, 1)]
        for name, value in zip(SERVERS, values, strict=True)
    }


class Reports(unittest.TestCase):
    def setUp(self) -> None:
        self.measured = {
            WRITERS.name: runs_of(600, 100, 200, 10, 300),
            LONE.name: runs_of(300, 600, 450, 900, 150, floor_us=250),
        }
        self.results = model_results() | {"steps": self.measured, "peer_versions": {MEMORY: "0.17.6", "T4": "1.8.1"}}

    def test_leads_are_over_the_best_server_and_the_best_that_syncs(self) -> None:
        text = report.peer_tables(self.results)
        self.assertIn("| 300/s (299–301) | 2× (kine in memory) | 3× (T4) |", text)
        self.assertIn("| 0.5× (kine in memory) | 1.5× (T4) |", text)
        self.assertIn("a round trip plus a sync | 0.25 ms", text)

    def test_tables_say_which_servers_sync(self) -> None:
        text = report.peer_tables(self.results)
        self.assertIn("| kine in memory (0.17.6) | no | in 2 of 2 rounds", text)
        self.assertIn("| T4 (1.8.1) | yes |", text)

    def test_server_whose_rounds_failed_shows_it_and_gives_no_lead(self) -> None:
        self.measured[WRITERS.name][MEMORY] = []
        workloads = {name: {"runs": runs} for name, runs in self.measured.items()}
        figures, servers = page.peer_tables(self.results | {"peers": {"workloads": workloads}})
        self.assertEqual(figures.rows[0][-3:], ["–", "–", "3× (T4)"])
        self.assertEqual(servers.rows[-1][-1], "in 0 of 2 rounds with watches")

    def test_run_of_only_the_peers_cannot_empty_the_published_tables(self) -> None:
        self.assertIsNone(publish.refusal(self.results))
        self.assertIn("no finished step", str(publish.refusal(self.results | {"finished": [WRITERS.name]})))

    def test_unfinished_step_is_named_and_has_no_figures(self) -> None:
        self.results["finished"].remove(WRITERS.name)
        text = report.peer_tables(self.results)
        self.assertIn("unfinished steps with the peers: peers-writers", text)
        self.assertNotIn(WRITERS.title, text)
        self.assertEqual(report.perf_regions(self.results)["peers"], text)


class IoDriver(unittest.TestCase):
    def test_driver_is_read_from_the_descriptors(self) -> None:
        with select.epoll():
            self.assertEqual(machine.io_driver(os.getpid()), "epoll")
            with mock.patch("os.readlink", return_value="anon_inode:[io_uring]"):
                self.assertEqual(machine.io_driver(os.getpid()), "io_uring")

    def test_release_names_it(self) -> None:
        self.assertIn("I/O driver: epoll", report.machine_list(model_results() | {"io_driver": "epoll"}))

    def test_hosts_names_it_and_warns_of_a_member_on_epoll(self) -> None:
        drivers = {"one": "io_uring", "two": "io_uring"}
        results = {"io_drivers": drivers, "warnings": [], "checks": [], "settings": {"form": "default"}}
        self.assertEqual(page.terminal(results), "The I/O driver of ringd is io_uring.")
        drivers["two"] = "epoll"
        self.assertRegex(page.terminal(results), "io_uring on member one, epoll on member two.\nringd has fallen back")
