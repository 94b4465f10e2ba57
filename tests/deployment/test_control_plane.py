"""helm against a real kube-apiserver and controller manager, for `scripts/soak chart`. No kubelet runs its pods."""

import json
import secrets
import shlex
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from itertools import pairwise, product
from pathlib import Path

import yaml

from kubelet import manual
from node import Node
from release import Release
from tools import (
    ALL_OPTIONS,
    CHART,
    ENVIRONMENT,
    HELM,
    NAMESPACE,
    RINGD,
    TARGET,
    WITH_TLS,
    CommandFailed,
    Json,
    certificate,
    need,
    need_own_network,
    parse,
    run,
    secret_files,
    verify,
    wait_until,
)

KUBERNETES = TARGET / "kubernetes"
RUNBOOK = "docs/runbooks/certificate-expiry.md#In the Helm chart"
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

    def refuse(self, error: str, *flags: object) -> None:
        with self.assertRaisesRegex(CommandFailed, error):
            self.upgrade(*flags)

    def get(self, name: str) -> Json:
        return json.loads(self.kubectl("get", name, "--output=json"))

    def mounted_files(self, volume: str) -> dict[str, str]:
        volumes = self.get("statefulset/ringd")["spec"]["template"]["spec"]["volumes"]
        [name] = (each["secret"]["secretName"] for each in volumes if each["name"] == volume)
        return secret_files(self.get(f"secret/{name}"))

    def sh(self, script: str) -> str:
        """Runs commands of the manual. No pod runs, so they do not wait for a rollout."""
        flags = f"{self.kubeconfig} --namespace {self.namespace}"
        prelude = f"""cd {shlex.quote(str(self.directory / self.namespace))}; CHART={shlex.quote(str(CHART))}
            helm() {{ {shlex.quote(str(HELM))} {flags} "$@"; }}
            kubectl() {{ [[ $1 == rollout ]] || {shlex.quote(str(KUBERNETES / "kubectl"))} {flags} "$@"; }}"""
        (self.directory / self.namespace).mkdir(exist_ok=True)
        return run("bash", "-euc", f"{prelude}\n{script}")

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
            self.kubectl("apply", "--filename=-", stdin=self.helm("template", "ringd", CHART, WITH_TLS, "--no-hooks"))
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

    def test_dry_runs_work_and_no_rendering_guesses_client_tls(self) -> None:
        self.assertIn("client-urls=https://", self.helm("install", "ringd", CHART, "--dry-run=server"))
        self.upgrade("--set=auth.client.secureTransport=false")
        self.upgrade("--reset-values")
        before = self.get("statefulset/ringd")["spec"]
        with self.assertRaisesRegex(CommandFailed, "set auth.client.secureTransport"):
            self.sh("helm template ringd $CHART | kubectl apply -f-")
        self.assertIn("cannot see the release", self.helm("upgrade", "ringd", CHART, "--dry-run=client"))
        preview = self.helm("upgrade", "ringd", CHART, "--dry-run=server")
        self.assertIn("client-urls=http://", preview)
        self.assertNotIn("cannot see the release", preview)
        self.assertEqual(self.get("statefulset/ringd")["spec"], before)
        # Without the StatefulSet, a real upgrade does not know either.
        self.kubectl("delete", "statefulset", "ringd")
        self.refuse("set auth.client.secureTransport")

    def test_empty_auth_keys_are_as_if_absent(self) -> None:
        def members(*flags: str) -> Json:
            return parse(self.helm("template", "ringd", CHART, "--dry-run=server", *flags))["StatefulSet/ringd"]

        for key in ("auth", "auth.client", "auth.client.secureTransport"):
            self.assertEqual(members(f"--set={key}=null"), members())

    def test_name_that_the_certificate_lacks_is_refused(self) -> None:
        names = "--set=auth.client.extraDnsNames="
        long = 3 * f"{50 * 'a'}." + "example"
        self.upgrade(f"{names}{{etcd.example,*.all.example,{long}}}")
        self.upgrade(f"{names}{{etcd.example,a.all.example,{long},localhost}}")
        for name in ("new.example", "tcd.example", "etcd.exam", "a.b.all.example", "ringd-client"):
            self.refuse(f"lacks {name}.*certificate-expiry.md", f"{names}{{etcd.example,{name}}}")
        self.upgrade(f"{names}{{new.example}}", "--set=auth.client.issuerRef.name=ca")
        self.assertIn("new.example", self.get("certificate/ringd-client-tls")["spec"]["dnsNames"])

    def replace_certificate(self, side: str, names: list[str]) -> Iterator[dict[str, str]]:
        """Follows the runbook, and yields the files that the pods mount after each of its rollouts."""
        save, generate, *rollouts = manual.commands(RUNBOOK)
        self.sh(f"rm -rf old new; SIDE={side}\n{save}")
        if names:
            path = self.directory / self.namespace / "new/values.yaml"
            values = yaml.safe_load(path.read_text()) or {}
            values.setdefault("auth", {}).setdefault("client", {})["extraDnsNames"] = names
            path.write_text(yaml.safe_dump(values))
        self.sh(f"SIDE={side}\n{generate}declare -f roll_out >functions")
        for rollout in rollouts:
            self.sh(f"SIDE={side}; . ./functions\n{rollout}")
            yield self.mounted_files(side)

    def test_runbook_replaces_certificates_in_steps_that_trust_each_other(self) -> None:
        self.upgrade()
        member = f"ringd-0.ringd-headless.{self.namespace}.svc.cluster.local"
        for side, names in (("client", ["new.example"]), ("peer", []), ("client", [])):
            stages = [self.mounted_files(side), *self.replace_certificate(side, names)]
            for pair in pairwise(stages):
                for server, client in product(pair, repeat=2):
                    verify(server["tls.crt"], client["ca.crt"], member)
            with self.assertRaisesRegex(CommandFailed, "verification failed"):
                verify(stages[0]["tls.crt"], stages[-1]["ca.crt"], member)
        verify(stages[-1]["tls.crt"], stages[-1]["ca.crt"], "new.example")
        self.refuse("lacks other.example", "--reuse-values", "--set=auth.client.extraDnsNames={other.example}")

    def test_members_serve_while_the_runbook_replaces_their_certificates(self) -> None:
        self.namespace = NAMESPACE
        self.kubectl("create", "namespace", NAMESPACE)
        self.upgrade()
        with Node() as node:
            release, auth = Release(node), {}

            def mount(side: str, files: dict[str, str]) -> None:
                auth[side] = {"existingSecret": f"{side}-{secrets.token_hex(4)}"}
                node.add_secret(auth[side]["existingSecret"], files)

            def roll_out() -> None:
                release.apply(auth=auth)
                for ordinal in range(3):
                    release[ordinal].ringctl("put", "key", "value")

            def connect(host: str) -> None:
                node.network.names[host] = release[1].address
                command = ("ringctl", "--dial-timeout=30s", "--command-timeout=30s", "get", "key")
                run("runc", "exec", f"--env=ETCDCTL_ENDPOINTS=https://{host}:2379", release[0].bundle.name, *command)

            for side in ("peer", "client"):
                mount(side, self.mounted_files(side))
            roll_out()
            for host in ("ringd-1.ringd-headless", f"ringd-1.ringd-headless.{NAMESPACE}", "ringd"):
                connect(host)
            for side, names in (("peer", []), ("client", ["new.example"])):
                for files in self.replace_certificate(side, names):
                    mount(side, files)
                    roll_out()
            connect("new.example")
            with self.assertRaisesRegex(CommandFailed, "certificate"):
                connect("other.example")

    def test_generated_secret_never_replaces_one_that_the_pods_use(self) -> None:
        self.upgrade()
        files = self.mounted_files("peer")
        self.kubectl("delete", "secret", "ringd-peer-tls")
        self.refuse("ringd-peer-tls is gone.*get manifest ringd . kubectl create -f-")
        with self.assertRaisesRegex(CommandFailed, "already exists"):
            self.sh("helm get manifest ringd | kubectl create -f-")
        self.upgrade()
        self.assertEqual(self.mounted_files("peer"), files)
        self.kubectl("create", "secret", "generic", "own", "--from-literal=etcd-root-password=changed")
        keys = [f"auth.{part}.existingSecret" for part in ("rbac", "peer", "client")]
        # A misspelt name has never been in use.
        self.upgrade(*(f"--set={key}=misspelt" for key in keys))
        self.upgrade("--reset-values")
        self.upgrade(*(f"--set={key}=own" for key in keys))
        for key in keys:
            self.refuse(f"keep {key}", "--reuse-values", f"--set={key}=")

    def test_new_name_does_not_replace_the_cluster_by_an_empty_one(self) -> None:
        self.upgrade(WITH_TLS, "--set=fullnameOverride=store")
        for setting in ("fullnameOverride=", "nameOverride=etcd"):
            self.refuse("would replace store", WITH_TLS, f"--set={setting}")

    def test_restore_that_the_members_would_skip_is_refused(self) -> None:
        backup = "--set=startFromBackup.enabled=true,startFromBackup.url=s3://bucket/a"
        snapshot = "--set=startFromSnapshot.enabled=true,startFromSnapshot.existingClaim=a"
        snapshot += ",startFromSnapshot.snapshotFilename=a.db"
        earlier = "--set=startFromBackup.extraArgs={--to-revision=5}"
        self.upgrade(snapshot)
        self.upgrade(backup, earlier)
        self.await_pods("member", 3)
        ready = json.dumps({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
        self.kubectl("patch", "pod/ringd-0", "--subresource=status", "--patch", ready)
        wait_until("a member is ready", lambda: self.get("statefulset/ringd")["status"].get("readyReplicas"))
        self.upgrade(backup, earlier, "--set=replicaCount=5")
        for flag in (backup, snapshot):
            self.refuse("would restore nothing", flag, "--set=replicaCount=5")
        self.upgrade("--set=replicaCount=5")
        self.refuse("would restore nothing", backup, "--set=replicaCount=5")
        self.helm("uninstall", "ringd", "--wait")
        self.refuse("data-ringd-0 belongs to an existing cluster", backup)
        self.kubectl("delete", "pods,pvc", "--all")
        self.upgrade(backup)
