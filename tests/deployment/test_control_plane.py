"""helm against a real kube-apiserver and controller manager, for `scripts/soak chart`. Without nodes, no pod runs."""

import json
import secrets
import subprocess
import tempfile
import unittest
from pathlib import Path

from tools import (
    ALL_OPTIONS,
    CHART,
    ENVIRONMENT,
    HELM,
    RINGD,
    TARGET,
    CommandFailed,
    Json,
    certificate,
    need,
    need_own_network,
    run,
    wait_until,
)

KUBERNETES = TARGET / "kubernetes"
# The chart's kinds that belong to operators. Their definitions here accept any content.
CUSTOM_KINDS = {
    "Certificate": "cert-manager.io",
    "ServiceMonitor": "monitoring.coreos.com",
    "PrometheusRule": "monitoring.coreos.com",
}


def definition(kind: str, group: str) -> Json:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": versions,
        },
    }


class ControlPlane(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        need_own_network()
        cls.directory = Path(tempfile.mkdtemp())
        certificate("apiserver", "IP:127.0.0.1", cls.directory)
        token = secrets.token_hex()
        (cls.directory / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [
                {"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "ca.crt"}}
            ],
            "users": [{"name": "test", "user": {"token": token}}],
        }
        (cls.directory / "kubeconfig").write_text(json.dumps(config))
        cls.kubeconfig = f"--kubeconfig={cls.directory}/kubeconfig"
        cls.start(RINGD)
        cls.start(
            KUBERNETES / "kube-apiserver",
            *("--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1"),
            *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16", "--token-auth-file=tokens"),
            *("--tls-cert-file=tls.crt", "--tls-private-key-file=tls.key", "--service-account-issuer=test"),
            *("--service-account-key-file=tls.crt", "--service-account-signing-key-file=tls.key"),
        )
        kubectl = (KUBERNETES / "kubectl", cls.kubeconfig)
        wait_until("the apiserver is ready", lambda: run(*kubectl, "get", "--raw=/readyz"))
        for kind, group in CUSTOM_KINDS.items():
            run(*kubectl, "create", "--filename=-", stdin=json.dumps(definition(kind, group)))
        cls.start(KUBERNETES / "kube-controller-manager", cls.kubeconfig, "--secure-port=0", "--leader-elect=false")

    @classmethod
    def start(cls, program: Path, *flags: str) -> None:
        need(program)
        with (TARGET / f"tmp/chart-{program.name}.log").open("w") as log:
            process = subprocess.Popen([program, *flags], cwd=cls.directory, env=ENVIRONMENT, stderr=log)
        cls.addClassCleanup(process.wait)
        cls.addClassCleanup(process.kill)

    def setUp(self) -> None:
        self.namespace = f"test-{secrets.token_hex(4)}"
        self.kubectl("create", "namespace", self.namespace)
        self.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return run(KUBERNETES / "kubectl", self.kubeconfig, "--namespace", self.namespace, *arguments, stdin=stdin)

    def helm(self, *arguments: object) -> str:
        return run(HELM, self.kubeconfig, "--namespace", self.namespace, *arguments)

    def upgrade(self, *flags: object) -> None:
        self.helm("upgrade", "--install", "ringd", CHART, *flags)

    def await_pods(self, component: str, count: int) -> None:
        query = ("get", "pods", "--output=name", f"--selector=app.kubernetes.io/component={component}")
        wait_until(f"{count} {component} pods are admitted", lambda: len(self.kubectl(*query).split()) == count)

    def test_all_pods_are_admitted_and_none_is_deleted_before_the_hook_has_succeeded(self) -> None:
        manifests = self.helm("template", "ringd", CHART, "--values", ALL_OPTIONS)
        self.kubectl("create", "--dry-run=server", "--validate=strict", "--filename=-", stdin=manifests)
        self.upgrade("--values", ALL_OPTIONS)
        self.await_pods("member", 3)
        self.await_pods("backup", 1)
        with self.assertRaisesRegex(CommandFailed, "pre-upgrade"):
            self.upgrade("--reuse-values", "--set=replicaCount=1", "--timeout=5s")
        self.await_pods("prune", 1)
        self.await_pods("member", 3)

    def test_pods_that_run_as_root_are_not_admitted(self) -> None:
        self.upgrade("--set=containerSecurityContext.runAsUser=0")
        wait_until("a pod is refused", lambda: "violates PodSecurity" in self.kubectl("get", "events"))

    def test_secrets_survive_upgrades_and_a_reinstallation(self) -> None:
        query = ("get", "secrets", "--selector=app.kubernetes.io/name=ringd", "--output=jsonpath={.items[*].data}")
        self.upgrade()
        self.await_pods("member", 3)
        generated = self.kubectl(*query)
        self.assertIn("tls.key", generated)
        self.upgrade("--set=replicaCount=5")
        self.await_pods("member", 5)
        self.helm("uninstall", "ringd")
        self.upgrade()
        with self.assertRaisesRegex(CommandFailed, "immutable"):
            self.kubectl("apply", "--filename=-", stdin=self.helm("template", "ringd", CHART, "--no-hooks"))
        self.assertEqual(self.kubectl(*query), generated)

    def test_installation_gets_client_tls_and_an_upgrade_keeps_what_it_has(self) -> None:
        query = ("get", "statefulset", "ringd", "--output=json")
        own_peers = "--set=auth.peer.existingSecret=own"
        self.upgrade(own_peers)
        self.assertIn("--listen-client-urls=https://", self.kubectl(*query))
        for setting, scheme in (("false", "http"), ("true", "https")):
            self.upgrade(own_peers, f"--set=auth.client.secureTransport={setting}")
            self.upgrade(own_peers, "--reset-values")
            self.assertIn(f"--listen-client-urls={scheme}://", self.kubectl(*query))

    def test_upgrades_that_the_cluster_cannot_follow_are_refused(self) -> None:
        self.upgrade()
        self.kubectl("create", "secret", "generic", "line", "--from-literal=etcd-root-password=secret\r\n")
        for setting, error in {
            "auth.rbac.rootPassword=other": "cannot change root's password",
            "auth.rbac.existingSecret=line": "without a line end",
            "auth.peer.secureTransport=false": "peer URLs",
        }.items():
            with self.assertRaisesRegex(CommandFailed, error):
                self.upgrade(f"--set={setting}")
        self.upgrade("--set=auth.rbac.create=false")
        with self.assertRaisesRegex(CommandFailed, "cannot close an open cluster"):
            self.upgrade("--set=auth.rbac.create=true")
        self.kubectl("delete", "configmap", "ringd-members")
        with self.assertRaisesRegex(CommandFailed, "another chart"):
            self.upgrade()
