"""The Compose file and the backup's manifest, in running containers."""

import json
import subprocess
import unittest

from node import IMAGE_USER, Node, Pod
from test_options import AGE_RECIPIENT
from tools import ENVIRONMENT, RINGCTL, RINGD, ROOT, TARGET, Json, certificate, need, parse, run, wait_until


def start_service(node: Node, name: str, service: Json) -> Pod:
    [volume] = service["volumes"]
    node.provision(volume["source"])
    container = {
        "command": ["ringd", *service["command"]],
        "env": [{"name": key, "value": value} for key, value in service["environment"].items()],
        "resources": {"limits": {"memory": service["mem_limit"]}},
        "volumeMounts": [{"name": "data", "mountPath": volume["target"]}],
    }
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": volume["source"]}}]
    spec = {"containers": [container], "volumes": volumes, "securityContext": {"fsGroup": IMAGE_USER}}
    return Pod(node, name, spec, dns_name=name)


class Manifests(unittest.TestCase):
    def start(self, *command: object) -> None:
        """Starts a process on the node itself."""
        need(command[0])
        process = subprocess.Popen([str(word) for word in command], env=ENVIRONMENT, stderr=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

    def test_compose_file_gives_one_cluster_of_three(self) -> None:
        compose = (TARGET / "deployment-tools/docker-compose", "--file", ROOT / "packaging/compose.yaml")
        services = json.loads(run(*compose, "config", "--format=json"))["services"]
        with Node() as node:
            pods = [start_service(node, name, service) for name, service in services.items()]
            for pod in pods:
                wait_until("it is healthy", lambda pod=pod: pod.execute(*services[pod.name]["healthcheck"]["test"][1:]))
            self.assertEqual(pods[0].ringctl("endpoint", "health", "--cluster").count("is healthy"), 3)

    def test_backup_manifest_works_on_an_ipv4_node(self) -> None:
        with Node(ip_version=4) as node:
            self.back_up_member_of_node(node, node.network.gateway)

    def test_backup_manifest_works_on_an_ipv6_node(self) -> None:
        with Node(ip_version=6) as node:
            self.back_up_member_of_node(node, f"[{node.network.gateway}]")

    def back_up_member_of_node(self, node: Node, host: str) -> None:
        pki = node.directory / "etc/kubernetes/pki/etcd"
        pki.mkdir(parents=True)
        files = certificate("node", f"IP:{node.network.gateway}", pki)
        for kind in ("crt", "key"):
            (pki / f"healthcheck-client.{kind}").write_text(files[f"tls.{kind}"])
        urls = (f"--{flag}-client-urls=https://{host}:2379" for flag in ("listen", "advertise"))
        tls = (f"--cert-file={pki}/tls.crt", f"--key-file={pki}/tls.key", f"--trusted-ca-file={pki}/ca.crt")
        self.start(RINGD, f"--data-dir={node.directory}/data", *urls, *tls)
        node.add_secret("ringd-backup", {"AGE_RECIPIENT": AGE_RECIPIENT})
        manifest = (ROOT / "packaging/ringd-backup.yaml").read_text().replace("s3://BUCKET/PREFIX", "/spool/backup")
        pod = Pod(node, "backup", parse(manifest)["Deployment/ringd-backup"]["spec"]["template"]["spec"])
        pod.await_probes("readinessProbe")
        self.assertLess(pod.metric("ringd_backup_age_seconds"), 60)

    def test_metrics_address_of_the_manifests_works_on_a_kernel_without_ipv6(self) -> None:
        with Node() as node:
            trace = node.directory / "trace"
            strace = ("strace", "-D", "-f", "-o", trace, "--trace=bind", "--inject=bind:error=EAFNOSUPPORT:when=1")
            self.start(RINGD, f"--data-dir={node.directory}/data")
            self.start(*strace, RINGCTL, "backup", "run", node.directory / "backup", "--listen-metrics=[::]:2382")
            wait_until("it serves", lambda: "ringd_backup_" in run("curl", "-sS", "http://127.0.0.1:2382/metrics"))
            self.assertRegex(trace.read_text(), "(?s)AF_INET6.*INJECTED")
