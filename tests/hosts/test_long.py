"""The tests of `scripts/bench hosts` that only scripts/soak runs."""

import os
import signal
import subprocess

import lab
from case import OnHosts, files, programs
from harness.hosts import bottleneck, plan
from harness.machine import ROOT
from harness.process import output_of, until

ONE_MEMBER = ("--members", "a")


class Runs(OnHosts):
    def test_two_clients_run_every_workload(self) -> None:
        self.finish(self.start("--members", "a,a,b", "--clients", "c,d"), 0)
        results = self.results()
        for load in plan.HEADLINES.workloads:
            self.assertEqual(
                [len(runs) for runs in results["headlines"]["workloads"][load.name]["runs"].values()], [1, 1]
            )
        [run] = results["headlines"]["workloads"]["parallel"]["runs"]["ringd"]
        self.assertEqual(run["generators"], 2 * min(len(os.sched_getaffinity(0)), plan.GENERATORS_MAX))
        for server, [full] in results["headlines"]["workloads"]["pods"]["runs"].items():
            [paced] = results["latency"]["workloads"]["latency-50"]["runs"][server]
            self.assertEqual(paced["offered"], max(1, round(full["rate"] / 2)))
        page = (self.folder / "report.html").read_text()
        for text in ("Latency against offered load", "Throughput against --cores"):
            self.assertIn(text, page)

    def test_without_hosts_the_cores_are_divided(self) -> None:
        options = ("--quick", "--only", "lone", "--directory", lab.home("a") / lab.DIRECTORY, "--output", self.folder)
        output_of(ROOT / "scripts/bench", "hosts", *options, *programs())
        *members, client = (set(role["cpus"]) for role in self.results()["roles"])
        self.assertEqual(len(members), 3)
        self.assertTrue(client.isdisjoint(set().union(*members)))

    def test_members_listen_on_the_named_ipv6_addresses(self) -> None:
        for index, host in enumerate(lab.ADDRESSES):
            lab.ip(f"address add 2001:db8::{index + 1}/64 dev eth0 nodad", host=host)
        self.finish(self.start("--members", "a=2001:db8::1,b=2001:db8::2,c=2001:db8::3", "--only", "lone"), 0)
        self.assertEqual(self.results()["links"][0]["source"], "2001:db8::2")

    def test_narrow_link_is_named_as_saturated(self) -> None:
        queue = ("tc", "-netns", "d", "qdisc")
        output_of(*queue, "add", "dev", "eth0", "root", "tbf", "rate", "8mbit", "burst", "16k", "latency", "50ms")
        self.addCleanup(output_of, *queue, "delete", "dev", "eth0", "root")
        self.finish(self.start(*ONE_MEMBER, "--only", "incompressible", "--seconds", 3), 0)
        for [run] in self.results()["headlines"]["workloads"]["incompressible"]["runs"].values():
            self.assertIn("the network", bottleneck.verdict(run["shares"]))


class Refusals(OnHosts):
    def test_unreachable_host_is_named(self) -> None:
        bench = self.start(*ONE_MEMBER, "--clients", "nowhere")
        self.finish(bench, 1, "failed to connect to nowhere: ", "192.0.2.99 port 22")

    def test_closed_port_names_both_hosts(self) -> None:
        lab.ip("rule add dport 23793 prohibit", host="a")
        self.addCleanup(lab.ip, "rule delete dport 23793 prohibit", host="a")
        self.finish(self.start("--members", "a,b,c"), 1, "a: failed to reach 192.0.2.2:23793", "b=ADDRESS")


class Interruptions(OnHosts):
    def test_sigterm_and_sighup_clean_up_before_the_exit(self) -> None:
        for number in (signal.SIGTERM, signal.SIGHUP):
            with self.subTest(number):
                bench = self.start_endless(*ONE_MEMBER)
                bench.send_signal(number)
                self.finish(bench, 130, "nothing is left on a, d")
                self.assert_hosts_are_clean()

    def test_host_without_a_link_cleans_up_by_itself(self) -> None:
        bench = self.start_endless(*ONE_MEMBER, "--timeout", 6)
        lab.ip("link set to-a down")
        self.addCleanup(lab.ip, "link set to-a up")
        self.finish(bench, 1, "lost the connection to a", "a has not confirmed its cleanup")
        self.await_agents()

    def test_interrupted_copy_leaves_nothing(self) -> None:
        bench = self.start()
        until("a copy has begun", lambda: "copying etcd" in self.log(), poll=0.005)
        bench.send_signal(signal.SIGINT)
        self.finish(bench, 130, "nothing is left on ")

    def test_hosts_clean_up_after_the_benchmark_is_killed(self) -> None:
        self.start_endless(*ONE_MEMBER).kill()
        self.await_agents()

    def test_killed_ssh_ends_the_run(self) -> None:
        bench = self.start_endless(*ONE_MEMBER)
        first_ssh = output_of("ps", "--ppid", bench.pid, "--sort", "pid", "-o", "pid=").split()[0]
        os.kill(int(first_ssh), signal.SIGKILL)
        self.finish(bench, 1, "lost the connection to a")
        self.await_agents()

    def test_killed_agent_takes_its_member_along_and_its_directory_is_named(self) -> None:
        bench = self.start_endless(*ONE_MEMBER)
        [member] = (process for process, name in lab.processes().items() if name == "ringd")
        os.kill(int(output_of("ps", "-o", "ppid=", member)), signal.SIGKILL)
        self.finish(bench, 1, "a has not confirmed its cleanup")
        self.await_agents()
        [left] = (name.partition("/")[0] for name in files("a") if name.endswith("/etcd"))
        self.assertIn(left, self.log())
        subprocess.run(["rm", "-r", lab.home("a") / lab.DIRECTORY / left], check=True)

    def test_killed_member_fails_its_round_and_the_run_goes_on(self) -> None:
        bench = self.start_endless(*ONE_MEMBER, "--seconds", 5)
        [member] = (process for process, name in lab.processes().items() if name == "ringd")
        os.kill(member, signal.SIGKILL)
        self.finish(bench, 1, "a member exited with status -9")
        runs = self.results()["headlines"]["workloads"]["lone"]["runs"]
        self.assertEqual([len(each) for each in runs.values()], [0, 1])
