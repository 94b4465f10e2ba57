"""What helm makes of the chart, and which values it refuses."""

import json
import re
import shutil
import tempfile
import unittest
from pathlib import Path

import yaml

from tools import (
    ALL_OPTIONS,
    CHART,
    HELM,
    NAMESPACE,
    ROOT,
    WITH_TLS,
    CommandFailed,
    Json,
    render,
    render_new,
    run,
    secret_files,
    verify,
)

SCHEMA = json.loads((CHART / "values.schema.json").read_text())
REMOVABLE = r"\.(registry|podAntiAffinityPreset|resources)$|SecurityContext\.(?!enabled)|issuerRef\."
OPENSHIFT = "global.compatibility.openshift.adaptSecurityContext"
# Values, and a part of the error.
MISTAKES = {
    "replicas: 3": "replicas",
    "replicaCount: 0": "replicaCount",
    "image: {tag: 0.20}": "tag",
    "image: {repository: bitnamilegacy/etcd}": "needs ringd's",
    "persistence: {size: 8GB}": "size",
    "resources: {limits: {memory: 256m}}": "memory",
    "auth: {rbac: {rootpassword: a}}": "rootpassword",
    "auth: {rbac: {create: 'false'}}": "create",
    "auth: {rbac: {create: false, rootPassword: a}}": "would be open",
    "auth: {rbac: {enabled: false}}": "differs from auth.rbac.create",
    "auth: {tls: {enabled: true}, client: {secureTransport: false}}": "secureTransport",
    "service: {peerPort: 2390}": "peerPort",
    "auth: {client: {existingSecret: a, secureTransport: false}}": "secureTransport",
    "auth: {client: {secureTransport: true, enableAuthentication: true}}": "signs no clients",
    "auth: {client: {existingSecret: a, issuerRef: {name: b}}}": "set either",
    "auth: {client: {issuerRef: {name: ''}}}": "issuerRef.name",
    "auth: {client: {extraDnsNames: [10.0.0.1]}}": "extraDnsNames",
    "auth: {client: {extraDnsNames: [a..example]}}": "extraDnsNames",
    f"auth: {{rbac: {{rootPassword: {37 * 'é'}}}}}": "72 bytes",
    "{autoCompactionMode: revision, autoCompactionRetention: 1h}": "never compact",
    "service: {port: 2379, ports: {client: 12379}}": "differs from service.ports.client",
    "livenessProbe: {successThreshold: 2}": "successThreshold",
    "global: {compatibility: {openshift: {adaptSecurityContext: Force}}}": "adaptSecurityContext",
    "backup: {enabled: true, existingClaim: a, identitySecret: age}": "plain text",
    "extraEnvVars: [{name: POD_NAME, value: a}]": "POD_NAME",
    "backup: {enabled: true}": "backup.url",
    "backup: {enabled: true, url: /var/tmp}": "url",
    "backup: {enabled: true, url: 'az:/container'}": "url",
    "startFromSnapshot: {enabled: true}": "snapshotFilename",
    "extraEnvVars: [{name: ETCD_NAME, value: a}]": "ETCD_NAME",
    "extraEnvVars: [{name: ETCD_CORES, value: 2}]": "value",
}
# What these charts set below `etcd`, as far as values.yaml lacks it. Their own templates read some of it.
EMBEDDERS = {
    "APISIX": """
        {prefix: /apisix, timeout: 30, service: {port: 2379},
         auth: {rbac: {create: false}, tls: {enabled: false, verify: true, sni: ""}}}""",
    "Milvus": """
        {name: etcd, service: {port: 2379, peerPort: 2380}, auth: {rbac: {enabled: false, create: false},
         client: {secureTransport: false}},
         persistence: {storageClass: null, accessMode: ReadWriteOnce}}""",
}


def pod_templates(objects: dict[str, Json]) -> dict[str, Json]:
    return {key: each["spec"]["template"] for key, each in objects.items() if "template" in each.get("spec", {})}


def empty_keys(schema: Json, given: Json, depth: int, path: str = "") -> Json:
    """`given`, and null for each other key of the schema at this depth, unless null removes that key."""
    values = dict(given)
    if "$ref" in schema:
        schema = SCHEMA["definitions"][schema["$ref"].rpartition("/")[2]]
    for key, child in schema.get("properties", {}).items():
        if re.search(REMOVABLE, f"{path}.{key}"):
            continue
        if depth == 0:
            values.setdefault(key, None)
        elif isinstance(given.get(key, {}), dict):
            below = empty_keys(child, given.get(key, {}), depth - 1, f"{path}.{key}")
            values |= {key: below} if below else {}
    return values


def without_secret_data(objects: dict[str, Json]) -> dict[str, Json]:
    return {key: each["metadata"] if each["kind"] == "Secret" else each for key, each in objects.items()}


class Templates(unittest.TestCase):
    def test_helm_lints_the_defaults_and_all_options(self) -> None:
        run(HELM, "lint", "--strict", CHART)
        run(HELM, "lint", "--strict", CHART, "--values", ALL_OPTIONS)

    def test_mistakes_are_refused_by_name(self) -> None:
        for values, error in MISTAKES.items():
            with self.subTest(values), self.assertRaisesRegex(CommandFailed, error):
                render_new(yaml.safe_load(values))

    def test_defaults_are_restricted_and_let_unready_members_find_each_other(self) -> None:
        objects = render_new({})
        members = objects["StatefulSet/ringd"]["spec"]
        service = objects[f"Service/{members['serviceName']}"]["spec"]
        self.assertEqual((service["clusterIP"], service["publishNotReadyAddresses"]), ("None", True))
        self.assertEqual(members["podManagementPolicy"], "Parallel")
        [spread] = members["template"]["spec"]["topologySpreadConstraints"]
        self.assertEqual(spread["topologyKey"], "topology.kubernetes.io/zone")
        self.assertEqual(objects["PodDisruptionBudget/ringd"]["spec"]["maxUnavailable"], 1)
        for template in pod_templates(objects).values():
            [container] = template["spec"]["containers"]
            context = container["securityContext"]
            self.assertTrue(context["runAsNonRoot"] and context["readOnlyRootFilesystem"])
            self.assertEqual(context["capabilities"], {"drop": ["ALL"]})

    def test_rendering_must_say_whether_the_release_has_client_tls(self) -> None:
        objects = render({}, WITH_TLS)
        self.assertIn("Secret/ringd-client-tls", objects)
        self.assertIn("--listen-client-urls=https://", json.dumps(objects["StatefulSet/ringd"]))
        others = ("--is-upgrade", "--set=auth.createSecrets=false", "--set=auth.peer.existingSecret=own")
        for flags in ([], *([flag] for flag in others)):
            with self.subTest(flags):
                with self.assertRaisesRegex(CommandFailed, "set auth.client.secureTransport"):
                    render({}, *flags)
                plain = render({"auth": {"client": {"secureTransport": False}}}, *flags)
                self.assertIn("--listen-client-urls=http://", json.dumps(plain["StatefulSet/ringd"]))
        self.assertNotIn("Secret/ringd-client-tls", render({"auth": {"tls": {"enabled": False}}}))

    def test_generated_certificate_has_every_name_that_the_page_gives_to_clients(self) -> None:
        page = (ROOT / "docs/start/helm.md").read_text()
        [endpoints] = re.findall("NEW=(.+)", page)
        names = {endpoint.removesuffix(":2379") for endpoint in endpoints.split(",")}
        names |= set(re.findall("`(.+?)`", "".join(re.findall(r"^\| an?y? .+", page, re.MULTILINE))))
        names.add(f"ringd-{SCHEMA['properties']['replicaCount']['maximum'] - 1}.ringd-headless")
        suffixes = ["", *re.findall(r"`(\.NAMESPACE.*?)`", page)]
        hosts = [name + suffix.replace("NAMESPACE", NAMESPACE) for name in names - {"localhost"} for suffix in suffixes]
        self.assertEqual((len(names), len(suffixes)), (7, 4))
        objects = render_new({"auth": {"client": {"extraDnsNames": ["etcd.example"]}}})
        files = secret_files(objects["Secret/ringd-client-tls"])
        for host in (*hosts, "localhost", "etcd.example"):
            with self.subTest(host):
                verify(files["tls.crt"], files["ca.crt"], host)
        with self.assertRaisesRegex(CommandFailed, "hostname mismatch"):
            verify(files["tls.crt"], files["ca.crt"], "ringd-0.other-headless")

    def test_minimum_of_zero_available_pods_is_not_taken_for_unset(self) -> None:
        budget = render_new({"pdb": {"minAvailable": 0}})["PodDisruptionBudget/ringd"]["spec"]
        self.assertEqual((budget.get("minAvailable"), budget.get("maxUnavailable")), (0, None))

    def test_options_reach_their_objects(self) -> None:
        objects = render({}, "--values", ALL_OPTIONS)
        pods = pod_templates(objects)
        for key, owner in {
            "Service/ringd": "StatefulSet/ringd",
            "Service/ringd-headless": "StatefulSet/ringd",
            "PodDisruptionBudget/ringd": "StatefulSet/ringd",
            "Service/ringd-backup": "Deployment/ringd-backup",
        }.items():
            selector = objects[key]["spec"]["selector"]
            labels = selector.get("matchLabels", selector).items()
            self.assertEqual(
                [name for name, pod in pods.items() if labels <= pod["metadata"]["labels"].items()], [owner]
            )
        monitored = objects["ServiceMonitor/ringd"]["spec"]["selector"]["matchLabels"].items()
        for service in ("headless", "backup"):
            self.assertLessEqual(monitored, objects[f"Service/ringd-{service}"]["metadata"]["labels"].items())
        variables = pods["StatefulSet/ringd"]["spec"]["containers"][0]["env"]
        expected = {"AUTO_COMPACTION_RETENTION": "1000000", "QUOTA_BACKEND_BYTES": str(1 << 29), "LOG_LEVEL": "warn"}
        for name, value in expected.items():
            self.assertEqual([each["value"] for each in variables if each["name"] == f"ETCD_{name}"], [value])
        self.assertEqual(json.loads(objects["ConfigMap/ringd-dashboard"]["data"]["grafana-ringd.json"])["uid"], "ringd")

    def test_restored_release_neither_takes_its_source_over_unasked_nor_drops_its_encryption(self) -> None:
        bucket = {"enabled": True, "url": "s3://bucket/a"}
        claim = {"enabled": True, "existingClaim": "a"}
        encrypted = claim | {"identitySecret": "age"}
        for backup, source, error in (
            (bucket, bucket | {"url": "s3://bucket/a/"}, "--replaces-timeline"),
            (claim, claim, "--replaces-timeline"),
            (bucket | {"extraArgs": ["--replaces-cluster=1"]}, bucket, "--replaces-timeline"),
            (bucket, encrypted, "backup.recipients"),
        ):
            with self.subTest((backup, source)), self.assertRaisesRegex(CommandFailed, error):
                render_new({"backup": backup, "startFromBackup": source})
        for backup, source in (
            (bucket | {"extraArgs": ["--replaces-timeline=000001-1af371ed"]}, bucket),
            (bucket, bucket | {"url": "s3://bucket/b"}),
            (bucket, bucket | {"enabled": False}),
            (bucket, claim),
            (bucket | {"recipients": ["age1a"]}, encrypted),
        ):
            self.assertIn("Deployment/ringd-backup", render_new({"backup": backup, "startFromBackup": source}))

    def test_backup_and_restore_find_the_files_of_their_secrets(self) -> None:
        secrets = {"enabled": True, "caSecret": "ca", "googleKeySecret": "gcp", "identitySecret": "private"}
        backup = secrets | {"url": "gs://bucket/a", "recipients": ["age1a"]}
        pods = pod_templates(render_new({"backup": backup, "startFromBackup": secrets | {"url": "az://container/a"}}))
        for owner, kind in (("Deployment/ringd-backup", "containers"), ("StatefulSet/ringd", "initContainers")):
            container = pods[owner]["spec"][kind][0]
            volumes = {each["name"]: each for each in pods[owner]["spec"]["volumes"]}
            mounts = {each["mountPath"]: volumes.get(each["name"], {}) for each in container["volumeMounts"]}
            settings = {each["name"]: each.get("value") for each in container["env"]}
            settings |= dict(each.split("=", 1) for each in container["args"] if "=" in each)
            for setting, secret, key in (
                ("SSL_CERT_FILE", "ca", "ca.crt"),
                ("GOOGLE_APPLICATION_CREDENTIALS", "gcp", "key.json"),
                ("--identity", "private", "identity"),
            ):
                path = Path(settings[setting])
                self.assertEqual((mounts[str(path.parent)]["secret"]["secretName"], path.name), (secret, key))
        plain = render_new({"backup": {"enabled": True, "url": "s3://bucket/a"}})["Deployment/ringd-backup"]
        self.assertNotRegex(json.dumps(plain), "SSL_CERT_FILE|GOOGLE|--identity")

    def test_longest_release_name_gives_valid_names(self) -> None:
        for each in render({}, "--values", ALL_OPTIONS, release="a.b" + 50 * "c").values():
            self.assertRegex(each["metadata"]["name"], "^[-a-z0-9]{1,63}$")

    def test_chart_embedded_as_etcd_has_the_service_names_of_bitnamis(self) -> None:
        parent = Path(tempfile.mkdtemp())
        shutil.copytree(CHART, parent / "charts/ringd")
        dependency = {"name": "ringd", "version": "*", "alias": "etcd", "condition": "etcd.enabled"}
        description = {"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": [dependency]}
        (parent / "Chart.yaml").write_text(json.dumps(description))
        values = {"global": {"imageRegistry": "registry.example", "other": 1}, "etcd": {"enabled": True}}
        with_tls = "--set=etcd.auth.client.secureTransport=true"
        objects = render(values, with_tls, release="app", chart=parent)
        self.assertLessEqual({"Service/app-etcd", "Service/app-etcd-headless", "Secret/app-etcd"}, objects.keys())
        [container] = pod_templates(objects)["StatefulSet/app-etcd"]["spec"]["containers"]
        self.assertRegex(container["image"], "^registry.example/ringd:")
        for name, embedded in EMBEDDERS.items():
            with self.subTest(name):
                (parent / "values.yaml").write_text(json.dumps({"etcd": yaml.safe_load(embedded)}))
                self.assertIn("StatefulSet/app-etcd", render({}, release="app", chart=parent))

    def test_disabled_token_needs_no_key(self) -> None:
        objects = render_new({"auth": {"token": {"enabled": False}}})
        self.assertNotRegex(json.dumps(objects), "jwt-|--auth-token=jwt")

    def test_empty_keys_are_as_if_absent(self) -> None:
        # Each says in its own way whether the release has client TLS. An empty `auth` is tried with an apiserver.
        embedded = {"auth": {"tls": {"enabled": True}}}
        with_tls = {"auth": {"client": {"secureTransport": True}}}
        for given in (embedded, with_tls, yaml.safe_load(ALL_OPTIONS.read_text())):
            expected = without_secret_data(render(given))
            for depth in range(4):
                with self.subTest(keys=len(given), depth=depth):
                    self.assertEqual(without_secret_data(render(empty_keys(SCHEMA, given, depth))), expected)

    def test_null_removes_the_registry_resources_and_ids(self) -> None:
        values = {"image": {"registry": None}, "resources": None, "containerSecurityContext": {"runAsUser": None}}
        self.assertNotRegex(json.dumps(render_new(values)["StatefulSet/ringd"]), "ringd.invalid|memory|runAsUser")

    def test_rendering_without_secrets_and_hooks_is_repeatable(self) -> None:
        auth = {"createSecrets": False, "client": {"secureTransport": True}}
        values = {"auth": auth, "preUpgradeJob": {"enabled": False}}
        others = {key: each for key, each in render_new({}).items() if each["kind"] not in ("Secret", "Job")}
        self.assertEqual(render_new(values), others)

    def test_pods_name_no_ids_on_openshift(self) -> None:
        for mode, api, has_ids in (
            ("force", "a", False),
            ("auto", "a", True),
            ("auto", "security.openshift.io", False),
        ):
            objects = render({}, "--values", ALL_OPTIONS, f"--set={OPENSHIFT}={mode}", f"--api-versions={api}/v1")
            for pod in map(json.dumps, pod_templates(objects).values()):
                self.assertEqual(bool(re.search('"(runAsUser|runAsGroup|fsGroup)"', pod)), has_ids)
                self.assertIn('"runAsNonRoot": true', pod)

    def test_installation_warns_unless_the_history_is_compacted(self) -> None:
        for values, warns in {
            "{}": True,
            "autoCompactionRetention: '0'": True,
            "autoCompactionRetention: 1h": False,
            "extraEnvVars: [{name: ETCD_AUTO_COMPACTION_RETENTION, value: '10'}]": False,
        }.items():
            notes = run(HELM, "install", "ringd", CHART, WITH_TLS, "--dry-run=client", "--values=-", stdin=values)
            self.assertEqual("WARNING: nothing compacts" in notes, warns, values)
