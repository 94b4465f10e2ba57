"""Stands in for `helm upgrade` and the controllers of StatefulSets, Deployments, Jobs and cert-manager."""

import json

from node import Node, Pod
from tools import NAMESPACE, RINGCTL, Json, certificate, render, run, wait_until

# For debug builds on a busy machine.
TEST_SETTINGS = {"ETCD_ELECTION_TIMEOUT": "5000", "ETCD_BCRYPT_COST": "4", "ETCD_MEMBER_STABLE_TIME": "1s"}


class Release:
    def __init__(self, node: Node, name: str = "ringd") -> None:
        self.node, self.name = node, name
        self.values: Json = {"extraEnvVars": [{"name": key, "value": value} for key, value in TEST_SETTINGS.items()]}
        self.objects: dict[str, Json] = {}

    def __getitem__(self, ordinal: int) -> Pod:
        return self.node.pods[f"{self.name}-{ordinal}"]

    @property
    def stateful_set(self) -> Json:
        return self.objects[f"StatefulSet/{self.name}"]["spec"]

    def host(self, ordinal: int) -> str:
        return f"{self.name}-{ordinal}.{self.stateful_set['serviceName']}.{NAMESPACE}.svc.cluster.local"

    def apply(self, **values: object) -> None:
        """Installs or upgrades the release, and waits until it is ready. Other values keep their last setting."""
        old = self.stateful_set if self.objects else {"replicas": 0}
        self.values |= values
        flags = [f"--is-upgrade={bool(self.objects)}"]
        if "secureTransport" not in self.values.get("auth", {}).get("client", {}):
            # With an apiserver, the chart looks this up itself.
            has_tls = not self.objects or "client-urls=https" in json.dumps(old)
            flags.append(f"--set=auth.client.secureTransport={json.dumps(has_tls)}")
        self.objects = render(self.values, *flags, release=self.name)
        new = self.stateful_set
        # With an apiserver, the chart looks the size up and omits the hook itself.
        hooks = self.objects if new["replicas"] < old["replicas"] else {}
        self.run_hooks("pre-upgrade", hooks)
        self._store_objects()
        for ordinal in range(old["replicas"], new["replicas"]):
            self.start(ordinal)
        for ordinal in range(new["replicas"], old["replicas"]):
            self[ordinal].delete()
        self.await_ready()
        if old.get("template") != new["template"]:
            for ordinal in reversed(range(min(old["replicas"], new["replicas"]))):
                self[ordinal].delete()
                self.start(ordinal)
                self.await_ready()
        self.run_hooks("post-upgrade", hooks)

    def start(self, ordinal: int) -> None:
        name, spec = f"{self.name}-{ordinal}", self.stateful_set["template"]["spec"]
        volumes = list(spec["volumes"])
        for template in self.stateful_set.get("volumeClaimTemplates", []):
            volume = template["metadata"]["name"]
            self.node.provision(f"{volume}-{name}", template["spec"]["resources"]["requests"]["storage"])
            volumes.append({"name": volume, "persistentVolumeClaim": {"claimName": f"{volume}-{name}"}})
        Pod(self.node, name, spec | {"volumes": volumes}, self.host(ordinal))

    def start_backup(self) -> Pod:
        name = f"{self.name}-backup"
        return Pod(self.node, name, self.objects[f"Deployment/{name}"]["spec"]["template"]["spec"])

    def await_ready(self) -> None:
        pods = [self[ordinal] for ordinal in range(self.stateful_set["replicas"])]
        for pod in pods:
            pod.await_probes("startupProbe", "readinessProbe", "livenessProbe")
        # In place of minReadySeconds, which gives the cluster time for this.
        if len(pods) > 1:
            series = 'ringd_cluster_feature_enabled{name="failover"}'
            wait_until("failover is on", lambda: all(pod.metric(series) == 1 for pod in pods))

    def lose_volumes(self, *ordinals: int) -> None:
        """Deletes pods together with their claims, and starts their successors."""
        for ordinal in ordinals:
            self[ordinal].delete()
            del self.node.claims[f"data-{self.name}-{ordinal}"]
        for ordinal in ordinals:
            self.start(ordinal)

    def get_as_nobody(self, key: str) -> str:
        """Reads a key over TLS, without credentials."""
        flags = (f"--endpoints=https://{self[0].address}:2379", "--insecure-skip-tls-verify", "--command-timeout=30s")
        return run(RINGCTL, *flags, "get", key)

    def voters(self) -> dict[str, int]:
        """The member IDs by name. Fails unless the members are exactly the replicas, and all vote."""
        members = json.loads(self[0].ringctl("member", "list", "-wjson"))["members"]
        expected = [f"{self.name}-{ordinal}" for ordinal in range(self.stateful_set["replicas"])]
        assert sorted(member.get("name", "") for member in members) == expected, members
        assert not any(member.get("isLearner") for member in members), members
        return {member["name"]: member["ID"] for member in members}

    def _store_objects(self) -> None:
        for key, each in self.objects.items():
            # With an apiserver the chart itself keeps its Secrets, as test_control_plane shows.
            if not self.node.objects.get(key, {}).get("immutable"):
                self.node.objects[key] = each
            if each["kind"] == "Certificate":
                spec = each["spec"]
                names = ",".join(f"DNS:{name}" for name in spec["dnsNames"])
                self.node.add_secret(spec["secretName"], certificate(spec["commonName"], names, self.node.directory))

    def run_hooks(self, event: str, objects: dict[str, Json]) -> None:
        for each in objects.values():
            if event in each["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(","):
                pod = Pod(self.node, each["metadata"]["name"], each["spec"]["template"]["spec"])
                pod.wait()
                pod.kill()
