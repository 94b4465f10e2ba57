"""The short tests of `scripts/bench hosts` through sshd: one run, the refusals and a Ctrl-C."""

import os
import signal
import subprocess
import sys

from case import OnHosts

ONE_MEMBER = ("--members", "a")


class Run(OnHosts):
    def test_three_members_are_measured_beside_etcd(self) -> None:
        self.finish(self.start("--only", "pods"), 0, "nothing is left on a, ")
        results = self.results()
        self.assertEqual(list(results["servers"]), ["ringd", "etcd 3.7.5"])
        self.assertEqual(len(results["links"]), 9)
        self.assertEqual({len(role["cpus"]) for role in results["roles"]}, {len(os.sched_getaffinity(0))})
        for server, [run] in results["headlines"]["workloads"]["pods"]["runs"].items():
            self.assertGreater(run["calls"], 0)
            self.assertGreater(run["shares"]["network"]["share"], 0)
            self.assertEqual("log_core" in run["shares"], server == "ringd")
        self.assertEqual(len(results["io_drivers"]), 3)
        self.assertLessEqual({*results["io_drivers"].values()}, {"io_uring", "epoll"})
        page = (self.folder / "report.html").read_text()
        for text in ("Hardware", "What saturated", "run on one kernel", "The I/O driver of ringd is"):
            self.assertIn(text, page)


class Refusals(OnHosts):
    def test_failed_login_names_the_host_and_the_cause(self) -> None:
        causes = {"password": "no password or passphrase is asked for", "unknown-key": "check the host's key"}
        for host, cause in causes.items():
            with self.subTest(host):
                # The first host has its directory by then, and must lose it again.
                bench = self.start(*ONE_MEMBER, "--clients", host)
                self.finish(bench, 1, f"failed to connect to {host}: ", cause)

    def test_missing_directory_is_not_created(self) -> None:
        self.finish(self.start("--directory", "absent"), 1, "a: /run/lab/home/absent is not a directory")

    def test_port_in_use_is_refused_and_its_owner_left_running(self) -> None:
        program = "import socket, sys; kept = socket.create_server(('', 23791)); print(flush=True); sys.stdin.read()"
        command = ["ip", "netns", "exec", "a", sys.executable, "-c", program]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
            owner.stdout.readline()
            self.finish(self.start(*ONE_MEMBER), 1, "192.0.2.1:23791: Address already in use", "--port")
            self.assertIsNone(owner.poll())


class Interruptions(OnHosts):
    def test_ctrl_c_cleans_up_before_the_exit(self) -> None:
        bench = self.start_endless(*ONE_MEMBER)
        # A terminal signals the whole process group.
        os.killpg(bench.pid, signal.SIGINT)
        self.finish(bench, 130, "nothing is left on a, d")
        self.assertIn("did not come to its end", (self.folder / "report.html").read_text())
