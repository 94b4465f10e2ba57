"""The chart, its page and the page on Kubernetes under a real kubelet, for `scripts/soak kubelet`.

`kubelet/run python3 -m test_kubelet [CLASS...]` runs the classes side by side, since they mostly wait. `ControlPlane`
stops the apiserver, so it runs after the others.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path

import yaml

from kubelet import manual
from test_options import AGE_IDENTITY, AGE_RECIPIENT
from tools import CHART, VERSION, CommandFailed, Json, wait_until

HELM_PAGE = "docs/start/helm.md"
KUBERNETES_PAGE = "docs/start/kubernetes.md"
WAIT_SECONDS = 600
NODE_ADDRESS = "10.77.0.1"
S3_ADDRESS = f"{NODE_ADDRESS}:9000"
ETCD_IMAGE = "kubernetes.invalid/etcd:3.6.14-0"
# The node has two CPUs for all releases.
SMALL = "--set resources.requests.cpu=30m"
UPGRADE = f"helm upgrade --install ringd $CHART {SMALL} --reuse-values --wait --timeout 9m"
# The node has no registry, and has loaded the image.
SKOPEO = f'skopeo() {{ ctr -n k8s.io images tag --force ringd.invalid/ringd:{VERSION} "${{3#docker://}}"; }}'


def documented(part: str) -> str:
    return manual.find(HELM_PAGE, part)


def is_ready(pod: Json) -> bool:
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


@unittest.skipUnless("RINGD_NODE" in os.environ, "needs tests/deployment/kubelet/run")
class OnNode(unittest.TestCase):
    def make_directory(self) -> None:
        self.directory = Path(tempfile.mkdtemp())
        shutil.copy(os.environ["KUBECONFIG"], self.directory / "kubeconfig")

    def sh(self, script: str) -> str:
        variables = os.environ | {"KUBECONFIG": "kubeconfig", "CHART": f"target/packages/ringd-{VERSION}.tgz"}
        command = ["bash", "-euo", "pipefail", "-c", script]
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": WAIT_SECONDS}
        done = subprocess.run(command, cwd=self.directory, env=variables, **options)
        if done.returncode:
            raise CommandFailed(f"{script}\nexited with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        wait_until(what, condition, seconds=WAIT_SECONDS, pause=3)


class InNamespace(OnNode):
    def enter(self, namespace: str) -> None:
        """Creates a namespace at the restricted pod security level, and a working directory with the chart."""
        self.make_directory()
        self.sh(f"""kubectl config set-context --current --namespace {namespace}
            kubectl create namespace {namespace}
            kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted
            helm package '{CHART}' --destination target/packages""")
        self.addCleanup(self.sh, f"kubectl delete namespace {namespace} --ignore-not-found --wait=false")
        logs = "kubectl get pods,events -o wide; kubectl logs --prefix --tail 200 -l app.kubernetes.io/name=ringd"
        self.addCleanup(self.sh, f"({logs}) &>/var/log/namespace-{namespace}.log || true")

    def ringctl(self, arguments: str, ordinal: int = 0) -> str:
        return self.sh(f"kubectl exec ringd-{ordinal} -- ringctl --dial-timeout=60s --command-timeout=60s {arguments}")

    def pods(self, component: str = "member") -> list[Json]:
        return json.loads(self.sh(f"kubectl get pods -o json -l app.kubernetes.io/component={component}"))["items"]

    def is_rolled_out(self) -> bool:
        query = "kubectl get statefulsets,pods -o json -l app.kubernetes.io/component=member"
        members, *pods = json.loads(self.sh(query))["items"]
        revisions = [is_ready(pod) and pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods]
        is_observed = members["status"].get("observedGeneration") == members["metadata"]["generation"]
        return is_observed and revisions == members["spec"]["replicas"] * [members["status"]["updateRevision"]]

    def put(self) -> None:
        self.wait("the pods are ready", self.is_rolled_out)
        self.wait("a put succeeds", lambda: self.ringctl("put key kept"))

    def await_cluster(self, size: int) -> None:
        """Waits for this many ready pods and voters, which all have the key of `put`."""
        self.wait("the pods are ready", self.is_rolled_out)
        self.wait("all vote", lambda: re.findall(", (true|false)", self.ringctl("member list")) == size * ["false"])
        self.wait("all have the key", lambda: all(self.ringctl("get key", n) == "key\nkept\n" for n in range(size)))


class Operations(InNamespace):
    def test_release_is_installed_and_operated_as_the_page_says(self) -> None:
        self.enter("operations")
        self.assertIn("history", self.sh(f"{SKOPEO}\n{documented('skopeo copy')}"))
        self.put()
        self.sh(documented("replicaCount=5"))
        self.await_cluster(5)
        self.sh("helm rollback ringd")
        self.await_cluster(3)
        self.sh(documented("pvc/data-ringd-1"))
        self.await_cluster(3)

        self.sh("kubectl delete pvc/data-ringd-{0,1} pod/ringd-{0,1}")
        self.wait("the log advises a recovery", lambda: "ringctl recover" in self.sh("kubectl logs ringd-2"))
        recover = manual.find("docs/runbooks/lost-quorum.md", "kubectl exec").replace("POD", "ringd-2")
        self.wait("it is accepted", lambda: self.sh(f"{recover} 2>&1"))
        self.await_cluster(3)
        self.sh(documented("snapshot save"))
        self.sh("ringctl snapshot restore backup.db --data-dir restored")

        self.sh(documented("replicaCount=5").replace("=5", "=1"))
        self.await_cluster(1)
        self.sh(f"""echo changed | kubectl exec -i ringd-0 -- {documented("user passwd")} --interactive=false
            kubectl create secret generic changed --from-literal=etcd-root-password=changed
            {UPGRADE} --set auth.rbac.existingSecret=changed""")
        self.await_cluster(1)


class Restores(InNamespace):
    def create_secrets(self, key: str) -> None:
        (self.directory / "identity").write_text(AGE_IDENTITY)
        self.sh(f"""kubectl delete secret s3-credentials age --ignore-not-found
            kubectl create secret generic age --from-file=identity
            kubectl create secret generic s3-credentials --from-literal=AWS_ENDPOINT_URL=http://{S3_ADDRESS} \\
                --from-literal=AWS_ACCESS_KEY_ID=test-key --from-literal=AWS_SECRET_ACCESS_KEY={key}""")

    def test_backup_is_ready_once_it_works_and_restores_a_lost_namespace_with_a_new_password(self) -> None:
        self.enter("lost")
        (self.directory / "s3/bucket").mkdir(parents=True)
        serve = ["rclone", "serve", "s3", "s3", "--quiet", "--addr", S3_ADDRESS, "--auth-key", "test-key,test-secret"]
        server = self.enterContext(subprocess.Popen(serve, cwd=self.directory))
        self.addCleanup(server.kill)
        self.sh(f"{UPGRADE} --set replicaCount=1")
        self.put()
        self.create_secrets("wrong")
        (self.directory / "backup.yaml").write_text(documented("recipients:").replace("age1...", AGE_RECIPIENT))
        with self.assertRaisesRegex(CommandFailed, "ringd-backup"):
            self.sh(f"{UPGRADE} --values backup.yaml --timeout 20s")
        self.wait("the key is refused", lambda: "403" in self.sh("kubectl logs deployment/ringd-backup"))
        self.assertFalse(any(map(is_ready, self.pods("backup"))))
        self.create_secrets("test-secret")
        self.sh("kubectl delete pod -l app.kubernetes.io/component=backup")
        self.wait("the backup is ready", lambda: any(map(is_ready, self.pods("backup"))))
        self.sh("kubectl delete namespace lost")

        self.enter("restored")
        self.create_secrets("test-secret")
        (self.directory / "restore.yaml").write_text(documented("identitySecret:"))
        self.sh(f"{UPGRADE} --values restore.yaml")
        self.await_cluster(3)

    def test_claims_of_an_open_release_are_refused_or_closed_under_any_user_id(self) -> None:
        self.enter("claims")
        # As OpenShift's admission would set them.
        install = f"{UPGRADE} --set replicaCount=1,podSecurityContext.fsGroup=1000680000"
        install += " --set containerSecurityContext.runAsUser=1000680000,containerSecurityContext.runAsGroup=0"
        # Helm can return while the StatefulSet is still being deleted, and the chart would then judge by that.
        uninstall = "helm uninstall ringd --wait --cascade foreground; kubectl wait --for=delete sts/ringd --timeout 5m"
        self.sh(f"{install} --set auth.rbac.create=false")
        self.put()
        self.sh(uninstall)
        with self.assertRaisesRegex(CommandFailed, "claim data-ringd-0"):
            self.sh(install)
        self.sh(f"{install} --set auth.rbac.rootPassword=secret")
        with self.assertRaisesRegex(CommandFailed, "user name is empty"):
            endpoint = f"https://{self.pods()[0]['status']['podIP']}:2379"
            self.sh(f"ringctl --endpoints {endpoint} --insecure-skip-tls-verify --command-timeout 60s get key")
        self.sh(f"{uninstall}; {install}")
        self.await_cluster(1)


class Upgrades(InNamespace):
    def test_rollback_undoes_client_tls_and_a_wrong_image(self) -> None:
        self.enter("rollback")
        self.sh(f"{UPGRADE} --set replicaCount=1,auth.client.secureTransport=false")
        self.put()
        self.sh(f"{UPGRADE} --set auth.client.secureTransport=true")
        self.await_cluster(1)
        self.sh("helm rollback ringd")
        self.await_cluster(1)
        self.sh("helm upgrade ringd $CHART --reuse-values --set image.tag=wrong,image.pullPolicy=Never")
        self.wait("the pod cannot start", lambda: "ErrImageNeverPull" in self.sh("kubectl get pods"))
        self.sh("helm rollback ringd")
        self.await_cluster(1)


class CachedNames(InNamespace):
    def test_replaced_pod_is_ready_only_once_its_peers_can_resolve_it(self) -> None:
        self.enter("cached")
        self.sh(UPGRADE)
        self.put()

        def is_upgraded() -> bool:
            pods = self.pods()
            for pod in filter(is_ready, pods):
                # The lookup also keeps the old address in the cache.
                name = f"{pod['metadata']['name']}.ringd-headless.cached.svc.cluster.local"
                address = socket.gethostbyname(name)
                self.assertEqual(address, pod["status"]["podIP"], f"{name} is ready, but cannot be reached")
            return sum(is_ready(pod) and "upgraded" in pod["metadata"]["labels"] for pod in pods) == 3

        self.assertFalse(is_upgraded())
        self.sh("helm upgrade ringd $CHART --reuse-values --set podLabels.upgraded=once")
        self.wait("all pods are replaced", is_upgraded)
        self.await_cluster(3)


class Rendering(InNamespace):
    def commands(self) -> str:
        # With client TLS, a pod's variables name the endpoint, and this test reads through the Service.
        return documented("kubectl apply").replace("secureTransport=true", "secureTransport=false")

    def apply(self, size: int) -> None:
        command = self.commands().partition("\n")[2]
        self.sh(command.replace("$CHART", f"$CHART {SMALL} --set replicaCount={size}"))

    def test_shrinking_without_pruning_and_growing_again_leaves_one_ready_cluster(self) -> None:
        self.enter("rendering")
        self.sh(self.commands().replace("$CHART", f"$CHART {SMALL}"))
        self.put()
        self.apply(1)
        self.wait("the last pod has no quorum", lambda: list(map(is_ready, self.pods())) == [False])
        self.sh("kubectl delete pvc/data-ringd-0 pod/ringd-0")
        self.wait("it has bootstrapped a cluster", self.is_rolled_out)
        self.apply(3)
        self.wait("only the old cluster is ready", lambda: list(map(is_ready, self.pods())) == [False, True, True])
        read = "kubectl exec ringd-1 -- ringctl --endpoints ringd:2379 get key"
        self.wait("the Service has only the old data", lambda: all("kept" in self.sh(read) for _ in range(8)))
        self.sh("kubectl delete pvc/data-ringd-0 pod/ringd-0")
        self.await_cluster(3)
        self.wait("it is pruned", lambda: self.sh(f"kubectl exec ringd-0 -- {documented('member prune')}"))
        self.apply(1)
        self.await_cluster(1)


class ControlPlane(OnNode):
    """Continues with the cluster that node.sh has created from the page on Kubernetes."""

    def setUp(self) -> None:
        self.make_directory()
        self.used = {manual.find(KUBERNETES_PAGE, part) for part in ("images import", "kind: ClusterConfiguration")}

    def block(self, part: str) -> str:
        found = manual.find(KUBERNETES_PAGE, part)
        self.used.add(found)
        return found

    def paste(self, script: str) -> str:
        """Runs commands in the page's shell, which like a terminal's has no pipefail."""
        return self.sh(f"set +o pipefail\n{self.block('export ETCDCTL_')}\n{script}")

    def metrics(self) -> str:
        return self.sh("curl -sS http://127.0.0.1:2381/metrics")

    def create(self, name: str) -> None:
        command = f"kubectl create configmap {name} --dry-run=client -o yaml | kubectl apply -f-"
        self.wait(f"{name} is written", lambda: self.sh(command))

    def expect(self, *names: str) -> None:
        """Waits until the apiserver serves, and checks that it has exactly the ConfigMaps of these names."""
        self.wait("the apiserver is ready", lambda: self.sh("kubectl get --raw /readyz"))
        found = set(self.sh("kubectl get configmaps -o jsonpath={..metadata.name}").split())
        self.assertEqual(found - {"kube-root-ca.crt"}, set(names))

    def assert_ringd_runs_with_the_budget(self) -> None:
        self.assertIn("\nringd_", self.metrics())
        self.assertIn("ETCD_MEMORY_BUDGET=1GiB", self.sh("cat /proc/$(pgrep --exact etcd)/environ").split("\0"))

    def restore(self) -> None:
        self.create("saved")
        self.paste("ringctl snapshot save snapshot.db")
        self.create("lost")
        self.paste(self.block("scheduler}}.yaml"))
        self.paste(f"MEMBERS=node=https://{NODE_ADDRESS}:2380 TOKEN=restored\n{self.block('snapshot restore')}")
        self.paste(self.block("restart kubelet"))
        self.expect("saved")
        namespaces = json.loads(self.sh("kubectl get --raw /api/v1/namespaces"))
        self.assertGreater(int(namespaces["metadata"]["resourceVersion"]), 10**9)
        # This takes the controller manager, the scheduler and the kubelet.
        self.sh("kubectl --namespace kube-system rollout restart deployment coredns")
        self.sh("kubectl --namespace kube-system rollout status deployment coredns --timeout 9m")

    def switch_back(self) -> None:
        self.paste(f"OLD_IMAGE={ETCD_IMAGE} VERSION=3.6\n{self.block('ringctl export')}")
        self.wait("etcd runs", lambda: 'etcd_server_version{server_version="3.6.' in self.metrics())

    def switch(self) -> None:
        self.paste(self.block("kubectl patch"))
        self.assert_ringd_runs_with_the_budget()

    def name_all_members(self) -> None:
        """Restarts the apiserver with the page's flags. Only the first of their three members exists."""
        flags = self.block("--etcd-servers").replace("10.0.0.", NODE_ADDRESS.removesuffix("1")).split()
        path = Path("/etc/kubernetes/manifests/kube-apiserver.yaml")
        pod = yaml.safe_load(path.read_text())
        [container] = pod["spec"]["containers"]
        container["command"] = [word for word in container["command"] if not word.startswith("--etcd-")] + flags
        path.write_text(yaml.safe_dump(pod))
        self.wait("it has restarted", lambda: flags[0] in self.sh("pgrep --list-full --exact kube-apiserver"))

    def test_store_is_restored_and_switched_in_both_directions_as_the_page_says(self) -> None:
        self.assert_ringd_runs_with_the_budget()
        self.restore()

        # kubeadm 1.34 installs etcd 3.6, which refuses the version of a cluster that ringd has bootstrapped.
        self.paste("""ringctl downgrade enable 3.6
            until curl -s 127.0.0.1:2381/metrics | grep '^etcd_cluster_version.*"3.6.* 1$'; do sleep 1; done""")
        self.switch_back()
        self.create("on-etcd")
        self.switch()
        # Pasting it twice does no harm.
        self.switch()
        self.create("on-ringd")
        self.switch_back()
        self.create("back-on-etcd")
        self.switch()
        self.name_all_members()
        self.create("external")
        self.expect("saved", "on-etcd", "on-ringd", "back-on-etcd", "external")
        self.assertEqual(self.used, {piece for language, piece in manual.code(KUBERNETES_PAGE) if language})


def run_side_by_side(names: list[str]) -> bool:
    """Returns whether all these classes passed."""
    runs = [subprocess.Popen([sys.executable, "-m", "unittest", "-v", f"test_kubelet.{name}"]) for name in names]
    return not any([each.wait() for each in runs])


if __name__ == "__main__":
    last = ControlPlane.__name__
    chosen = sys.argv[1:] or [each.__name__ for each in InNamespace.__subclasses__()] + [last]
    groups = [name for name in chosen if name != last], [name for name in chosen if name == last]
    sys.exit(not all([run_side_by_side(group) for group in groups]))
