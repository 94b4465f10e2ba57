"""The manual's procedures on three control plane nodes of kubeadm, for `scripts/soak kubelet`.

`kubelet/run --bridge python3 -m unittest test_three_nodes` runs it. It is one test, because creating the cluster takes
minutes.
"""

import json
import os
import re
import shutil
import time
import unittest

import yaml

from kubelet import manual
from kubelet.cluster import ETCD_IMAGE, KUBERNETES_PAGE, Cluster, wait
from kubelet.nodes import Node
from kubelet.workload import NAMESPACE

TRIAL_PAGE = "docs/start/trial.md"
LOST_MEMBER = "docs/runbooks/lost-member.md"
LOST_QUORUM = "docs/runbooks/lost-quorum.md"
METRICS = "curl -sS http://127.0.0.1:2381/metrics"


def documented(part: str) -> str:
    return manual.find(KUBERNETES_PAGE, part)


def paste(node: Node, script: str) -> str:
    """Runs commands in the shell that the page on Kubernetes prepares."""
    return node.sh(f"{documented('export ETCDCTL_')}\n{script}")


def program(node: Node) -> str:
    found = node.sh(f"{METRICS} | grep -e ^ringd_ -e ^etcd_server_version")
    return "ringd" if "ringd_" in found else "etcd " + re.search(r'version="(\d+\.\d+)', found)[1]


def is_leader(node: Node) -> bool:
    return node.sh(f"{METRICS} | grep ^etcd_server_is_leader").split()[1] == "1"


def printed_members(output: str) -> str:
    return re.search(r'ETCD_INITIAL_CLUSTER="(.*)"', output)[1]


@unittest.skipUnless("RINGD_BRIDGE" in os.environ, "needs tests/deployment/kubelet/run --bridge")
class ThreeNodes(unittest.TestCase):
    def setUp(self) -> None:
        self.began = time.monotonic()
        self.cluster = Cluster()
        self.nodes = self.cluster.nodes
        self.addCleanup(self.cluster.close)

    def report(self, text: str) -> None:
        print(f"three nodes: {time.monotonic() - self.began:4.0f} s: {text}", flush=True)

    def passed(self, step: str) -> None:
        self.report(f"{step}; {self.workload.await_progress()}")

    def await_three_voters(self, *programs: str) -> None:
        wait("all vote", lambda: "3 of 3 voters healthy" in paste(self.nodes[0], "ringctl status || true"))
        self.assertEqual(tuple(map(program, self.nodes)), programs)

    def assert_members_hold(self, names: set[str]) -> None:
        """Asks each member itself, since the apiservers answer from their caches."""
        prefix = f"/registry/configmaps/{NAMESPACE}/"
        for node in self.nodes:
            keys = paste(node, f"ringctl --command-timeout 60s get --prefix --keys-only {prefix}").split()
            self.assertEqual({key.removeprefix(prefix) for key in keys} - {"kube-root-ca.crt"}, names, node.name)

    def run_a_pod(self, node: Node, name: str) -> None:
        """This takes a controller manager, a scheduler and a kubelet."""
        node.sh(f"""kubectl create deployment {name} --image kubernetes.invalid/pause:3.10.1 --dry-run=client -o yaml |
                kubectl patch --local -f- -o yaml -p 'spec: {{template: {{spec: {{
                    tolerations: [{{key: node-role.kubernetes.io/control-plane, operator: Exists}}]}}}}}}' |
                kubectl create -f-
            kubectl rollout status deployment {name} --timeout 9m
            kubectl delete deployment {name}""")

    def try_the_tools_on_etcd(self) -> None:
        node = next(node for node in self.nodes if not is_leader(node))
        shell = manual.find(TRIAL_PAGE, "healthcheck-client.crt")
        command = manual.find(TRIAL_PAGE, "--duration 10m\n").rstrip()
        trial = node.start(f"{shell}\n{command} 2>trial.log")
        hint = "grep -o 'kill -USR1 [0-9]*' trial.log"
        wait("the trial collects the WAL", lambda: trial.poll() is not None or node.sh(hint))

        # The doctor's exit code tells of findings, such as a slow disk.
        checks = node.sh(f"{shell}\nset +e\n{manual.find(TRIAL_PAGE, 'ringctl doctor')}\ntrue")
        self.assertIn("3 of 3 voters healthy", checks)
        self.assertIn("checks passed", checks)
        node.sh(f"""{shell}
            kubectl create namespace shop
            kubectl --namespace shop create configmap settings --from-literal currency=EUR
            ringctl snapshot save night.db
            kubectl --namespace shop delete configmap settings""")
        self.assertIn("currency: EUR", node.sh(f"{shell}\n{manual.find(TRIAL_PAGE, 'ringctl ls')}"))
        (node.home / "revert").write_text(manual.find(TRIAL_PAGE, "ringctl revert"))
        self.assertIn(
            "Reverted 1 of 1", node.sh(f"{shell}\necho y | script --quiet --return -c 'bash revert' /dev/null")
        )
        self.assertIn("currency: EUR", node.sh("kubectl --namespace shop get configmap settings -o yaml"))

        self.workload.await_progress()
        if trial.poll() is None:
            node.sh(f"cat trial.log >&2; $({hint})")
        verdict = node.finish(trial)
        self.assertRegex(verdict, "Verdict: +equal")
        self.assertGreater(int(re.search(r"Requests: +txn +(\d+)", verdict)[1]), 10)
        self.passed(f"the trial on {node.name} says equal")

    def change_program(self, node: Node, script: str, expected: str) -> None:
        role = "leader" if is_leader(node) else "follower"
        self.cluster.balancer.remove(node.address)
        began = time.monotonic()
        paste(node, script)
        seconds = time.monotonic() - began
        # The page's commands must not return earlier, or the operator would go on to the next node.
        self.assertEqual(program(node), expected)
        paste(node, "ringctl --command-timeout 60s endpoint health")
        self.assertEqual(node.sh("stat --format %a /etc/kubernetes/manifests/etcd.yaml"), "600\n")
        self.cluster.admit(node)
        self.report(f"the {role} {node.name} runs {expected} after {seconds:.0f} s")

    def switch(self, node: Node) -> None:
        self.change_program(node, documented("kubectl patch"), "ringd")

    def switch_back(self, node: Node) -> None:
        self.change_program(node, f"OLD_IMAGE={ETCD_IMAGE} VERSION=3.6\n{documented('ringctl export')}", "etcd 3.6")

    def lose_the_leaders_node(self) -> None:
        [lost] = filter(is_leader, self.nodes)
        other = next(node for node in self.nodes if node is not lost)
        self.cluster.lose(lost)
        self.passed(f"{lost.name} is lost")
        self.assertIn("2 of 3 voters healthy", paste(other, "ringctl status || true"))
        wait("Kubernetes has noticed", lambda: "NotReady" in other.sh(f"kubectl get node {lost.name}"))
        self.run_a_pod(other, "without-a-node")
        lost.boot()
        self.cluster.admit(lost)
        wait("the node is ready", lambda: " Ready" in other.sh(f"kubectl get node {lost.name}"))
        self.await_three_voters("ringd", "ringd", "ringd")
        self.passed(f"{lost.name} is back")

    def name_ringd_in_kubeadms_configuration(self) -> None:
        first = self.nodes[0]
        stored = json.loads(first.sh("kubectl --namespace kube-system get configmap kubeadm-config -o json"))
        settings = yaml.safe_load(stored["data"]["ClusterConfiguration"])
        settings["etcd"]["local"] |= yaml.safe_load(documented("kind: ClusterConfiguration"))["etcd"]["local"]
        stored["data"]["ClusterConfiguration"] = yaml.safe_dump(settings)
        (first.home / "edited.yaml").write_text(yaml.safe_dump(stored))
        first.sh(f"KUBE_EDITOR='cp edited.yaml' {documented('edit cm kubeadm-config')}")

    def await_recovery(self, step: str) -> None:
        self.await_three_voters("ringd", "ringd", "ringd")
        for node in self.nodes:
            self.cluster.admit(node)
        self.assert_members_hold(self.names)
        self.run_a_pod(self.nodes[0], step.replace(" ", "-"))
        self.report(step)

    def recover_the_quorum(self) -> None:
        """The second node loses its member, and the third is replaced by a new machine."""
        survivor, second, third = self.nodes
        stop, start = manual.commands(f"{LOST_MEMBER}#With kubeadm")
        add, promote = (manual.find(LOST_QUORUM, f"ringctl member {verb}") for verb in ("add", "promote"))
        self.cluster.lose(third)
        third.erase()
        paste(second, stop)
        wait("the quorum is lost", lambda: "LOST" in paste(survivor, "ringctl status || true"))
        paste(survivor, "ringctl recover --data-dir /var/lib/etcd")
        paste(survivor, "until ringctl endpoint health; do sleep 1; done")
        added = paste(survivor, f"NAME={second.name} PEER_URL={second.peer_url}\n{add}")
        paste(second, f"MEMBERS={printed_members(added)}\n{start}")
        wait("it is promoted", lambda: paste(survivor, f"ID={added.split()[1]}\n{promote}\necho"))
        for node in (survivor, second):
            self.cluster.admit(node)
        survivor.sh(documented("kubectl delete node").replace("NAME", third.name))
        self.cluster.install(third)
        self.cluster.join(third, survivor)
        self.await_recovery("the quorum is recovered")

    def replace_a_member(self) -> None:
        """The first node's manifest names only its own member, so it would bootstrap a second cluster most easily."""
        lost, healthy, _ = self.nodes
        stop, start = manual.commands(f"{LOST_MEMBER}#With kubeadm")
        [member] = (line for line in paste(healthy, "ringctl member list").splitlines() if lost.peer_url in line)
        paste(lost, stop)
        variables = f"ID={member.split(',')[0]} NAME={lost.name} PEER_URL={lost.peer_url}"
        replace = manual.find(f"{LOST_MEMBER}#With systemd", "ringctl member replace").rstrip()
        waiting = healthy.start(f"{documented('export ETCDCTL_')}\n{variables}\n{replace} >replace.log")
        wait("it prints settings", lambda: healthy.sh("grep ETCD_INITIAL_CLUSTER_STATE replace.log"))
        paste(lost, f"MEMBERS={printed_members(healthy.sh('cat replace.log'))}\n{start}")
        healthy.finish(waiting)
        self.await_recovery("a member is replaced")

    def restore_the_cluster(self) -> None:
        first = self.nodes[0]
        paste(first, f"ringctl snapshot save snapshot.db; kubectl --namespace {NAMESPACE} create configmap lost")
        members = ",".join(f"{node.name}={node.peer_url}" for node in self.nodes)
        for node in self.nodes[1:]:
            shutil.copy(first.home / "snapshot.db", node.home)
        for step in manual.commands(f"{KUBERNETES_PAGE}#Restore a cluster"):
            for node in self.nodes:
                paste(node, f"MEMBERS={members} TOKEN=restored\n{step}")
        self.await_recovery("the cluster is restored")

    def test_cluster_is_tried_switched_and_recovered_as_the_manual_says(self) -> None:
        self.cluster.create()
        self.await_three_voters("etcd 3.6", "etcd 3.6", "etcd 3.6")
        self.workload = self.cluster.start_workload()
        self.addCleanup(self.workload.stop)
        self.passed("three nodes run etcd")
        self.try_the_tools_on_etcd()
        for node in self.nodes:
            self.switch(node)
            self.passed(f"{node.name} is switched")
        self.lose_the_leaders_node()
        for node in self.nodes:
            self.switch_back(node)
            self.passed(f"{node.name} is switched back")
        self.await_three_voters("etcd 3.6", "etcd 3.6", "etcd 3.6")
        self.names = self.workload.verify(self)
        self.assert_members_hold(self.names)
        self.run_a_pod(self.nodes[0], "back-on-etcd")
        self.report("the writes and the watches are verified")

        for node in self.nodes:
            self.switch(node)
        self.name_ringd_in_kubeadms_configuration()
        self.recover_the_quorum()
        self.replace_a_member()
        self.restore_the_cluster()
