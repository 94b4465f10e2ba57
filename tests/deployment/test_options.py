"""The chart's options, in running containers."""

import json
import re
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor

from node import Node, Pod
from release import Release
from tools import CHART, ENVIRONMENT, ROOT, CommandFailed, certificate, wait_until

AGE_IDENTITY = (ROOT / "tests/blackbox/fixtures/backup-v1/identity.txt").read_text()
[AGE_RECIPIENT] = (word for word in AGE_IDENTITY.split() if word.startswith("age1"))
WITHOUT_TLS = {"secureTransport": False}


class Options(unittest.TestCase):
    def assert_alerts_use_exported_series(self, *pods: Pod) -> None:
        exported = "".join(pod.get("/metrics")[1] for pod in pods)
        used = re.findall(r"(\w+_\w+)\{", (CHART / "files/ringd-alerts.yaml").read_text())
        # These exist only with quotas, roles, a replicator or an alarm.
        optional = ("ringd_quota_", "ringd_cluster_members", "ringd_replicate_", "etcd_debugging_server_alarms")
        self.assertEqual([name for name in used if f"\n{name}" not in exported and not name.startswith(optional)], [])

    def test_cluster_with_mutual_tls_on_ipv6_is_backed_up_and_another_starts_from_that(self) -> None:
        with Node(ip_version=6) as node:
            files = certificate("server", "DNS:*.ringd-headless.test.svc.cluster.local", node.directory)
            node.add_secret("tls", {"ca": files["ca.crt"], "cert.pem": files["tls.crt"], "key.pem": files["tls.key"]})
            node.add_secret("own", {"password": "a: $(b) 'c'", "identity": AGE_IDENTITY})
            node.provision("backups")
            rbac = {"existingSecret": "own", "existingSecretPasswordKey": "password"}
            client = {"secureTransport": True, "enableAuthentication": True, "existingSecret": "tls"}
            client |= {"caFilename": "ca", "certFilename": "cert.pem", "certKeyFilename": "key.pem"}
            target = {"enabled": True, "existingClaim": "backups"}
            first = Release(node)
            first.apply(
                auth={"rbac": rbac, "client": client, "peer": {"issuerRef": {"name": "ca"}}},
                backup=target | {"recipients": [AGE_RECIPIENT]},
                ioUring={"enabled": True},
            )
            self.assertNotIn("seccomp", first[0].log())
            first[2].ringctl("put", "key", "kept")
            backup = first.start_backup()
            backup.await_probes("readinessProbe")
            self.assertLess(backup.metric("ringd_backup_age_seconds"), 60)
            self.assert_alerts_use_exported_series(first[0], backup)
            [timeline] = json.loads(backup.ringctl("backup", "list", "/backup/ringd", "-wjson"))["timelines"]
            backup.delete()
            # The second member returns with the volume that it had before its removal.
            for count in (1, 2):
                first.apply(replicaCount=count)
                first.voters()

            second = Release(node, "ringd-second")
            # Its password is generated, and replaces the backup's.
            auth = {"client": {"secureTransport": True}}
            successor = first.values["backup"] | {"extraArgs": [f"--replaces-timeline={timeline['id']}"]}
            second.apply(auth=auth, backup=successor, startFromBackup=target | {"identitySecret": "own"})
            self.assertIn("seccomp", second[0].log())
            self.assertEqual(second[2].ringctl("get", "key"), "key\nkept\n")
            backup = second.start_backup()
            backup.await_probes("readinessProbe")
            self.assertIn("the cluster ID changed", backup.log())
            backup.delete()
            # A member that has data restarts without the backup.
            del node.claims["backups"]
            node.provision("backups")
            second[0].delete()
            second.start(0)
            second.await_ready()
            # So does one that has lost its volume.
            second.lose_volumes(1)
            second.await_ready()

    def test_cluster_without_tls_users_and_volumes_starts_from_a_snapshot(self) -> None:
        with Node() as node:
            auth = {"rbac": {"create": False}, "peer": WITHOUT_TLS, "client": WITHOUT_TLS}
            values = {"replicaCount": 1, "auth": auth, "persistence": {"enabled": False}}
            first, second = Release(node), Release(node, "ringd-second")
            first.apply(**values)
            first[0].ringctl("put", "key", "kept")
            save = ["runc", "exec", first[0].bundle.name, "ringctl", "snapshot", "save", "-"]
            (node.provision("saved") / "a b.db").write_bytes(subprocess.check_output(save, env=ENVIRONMENT))
            snapshot = {"enabled": True, "existingClaim": "saved", "snapshotFilename": "a b.db"}
            second.apply(**values, startFromSnapshot=snapshot)
            self.assertEqual(second[0].ringctl("get", "key"), "key\nkept\n")
            self.assertRegex(second[0].ringctl("get", "key", "-wjson"), r'"revision":\d{13,14}\b')

    def test_member_rejoins_a_release_that_has_a_password_and_no_tls(self) -> None:
        with Node() as node:
            release = Release(node)
            release.apply(auth={"peer": WITHOUT_TLS, "client": WITHOUT_TLS})
            release.lose_volumes(1)
            release.await_ready()
            release.voters()

    def test_rollback_hook_needs_the_cluster_only_to_shrink_it(self) -> None:
        with Node() as node:
            release = Release(node)
            release.apply(replicaCount=1, auth={"client": WITHOUT_TLS})
            target = release.objects
            release.apply(auth={"client": {"secureTransport": True}})
            release.run_hooks("pre-rollback", target)
            target = release.objects
            release.apply(replicaCount=2)
            password = node.secret("ringd")
            node.add_secret("ringd", {"etcd-root-password": "wrong"})
            with self.assertRaisesRegex(AssertionError, "exited with"):
                release.run_hooks("pre-rollback", target)
            node.pods["ringd-rollback"].kill()
            node.add_secret("ringd", password)
            release.run_hooks("pre-rollback", target)
            self.assertNotIn("ringd-1", release[0].ringctl("member", "list"))

    def test_release_with_authentication_closes_the_claims_of_an_open_one(self) -> None:
        with Node() as node:
            first, second = Release(node), Release(node)
            first.apply(replicaCount=1, auth={"rbac": {"create": False}})
            first[0].ringctl("put", "key", "kept")
            first[0].delete()
            second.apply(replicaCount=1)
            with self.assertRaisesRegex(CommandFailed, "user name is empty"):
                second.get_as_nobody("key")
            self.assertEqual(second[0].ringctl("get", "key"), "key\nkept\n")

    def test_commands_of_the_bitnami_page_move_keys_leases_and_users(self) -> None:
        with Node() as node:
            old = "app-etcd-0.app-etcd-headless"
            flags = ["--listen-client-urls=http://0.0.0.0:2379", f"--advertise-client-urls=http://{old}:2379"]
            mounts = [{"name": "data", "mountPath": "/bitnami/etcd"}]
            flags += ["--data-dir=/bitnami/etcd/data", "--bcrypt-cost=4"]
            container = {"command": ["etcd", *flags], "volumeMounts": mounts}
            spec = {"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]}
            etcd = Pod(node, "app-etcd-0", spec, dns_name=old)
            wait_until("etcd serves", lambda: etcd.ringctl("get", "key", "-wjson"))
            lease = etcd.ringctl("lease", "grant", "3600").split()[1]
            for command in (f"put key kept --lease={lease}", "user add root:secret", "user add app:a", "auth enable"):
                etcd.ringctl(*command.split())
            node.add_secret("ringd-root", {"etcd-root-password": "secret"})
            release = Release(node)
            release.apply(replicaCount=1, auth={"rbac": {"existingSecret": "ringd-root"}, "client": WITHOUT_TLS})

            _, page = (ROOT / "docs/start/helm.md").read_text().split("## Move from Bitnami's etcd chart")
            page = page.replace("$OLD", f"{old}:2379").replace("$NEW", f"{release.host(0)}:2379")
            replicate, status, switchover = map(str.split, re.findall(r"exec ringd-0 -- ringctl ([^&\n]+)", page))
            replicator = ThreadPoolExecutor().submit(release[0].ringctl, *replicate)
            wait_until("it follows", lambda: replicator.done() or "kept" in release[0].ringctl("get", "key"))
            role = 'ringd_cluster_role{role="standby"}'
            wait_until("the copy is complete", lambda: replicator.done() or release[0].metric(role) == 1)
            self.assertIn("standby", release[0].ringctl(*status), replicator.done() and replicator.result())
            release[0].ringctl(*switchover)
            replicator.result()
            self.assertIn('"revision":3', release[0].ringctl("put", "other", "new", "-wjson"))
            self.assertIn("keys([key])", release[0].ringctl("lease", "timetolive", "--keys", lease))
            self.assertEqual(release[0].ringctl("user", "list"), "app\nroot\n")
