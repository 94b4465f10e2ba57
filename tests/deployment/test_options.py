"""The chart's options, in running containers."""

import unittest

from node import Node
from release import Release
from tools import ROOT, certificate, wait_until

AGE_IDENTITY = (ROOT / "tests/blackbox/fixtures/backup-v1/identity.txt").read_text()
[AGE_RECIPIENT] = (word for word in AGE_IDENTITY.split() if word.startswith("age1"))


class Options(unittest.TestCase):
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
            wait_until("the backup is complete", lambda: backup.metric("ringd_backup_age_seconds") < 60)
            backup.delete()
            first.apply(replicaCount=1)
            first.voters()

            second = Release(node, "ringd-second")
            auth = {"rbac": rbac, "client": {"secureTransport": True}}
            second.apply(auth=auth, startFromBackup=target | {"identitySecret": "own"})
            self.assertIn("seccomp", second[0].log())
            self.assertEqual(second[2].ringctl("get", "key"), "key\nkept\n")
            # A member that has data restarts without the backup.
            del node.claims["backups"]
            node.provision("backups")
            second[0].delete()
            second.start(0)
            second.await_ready()

    def test_cluster_without_tls_users_and_volumes_starts_from_a_snapshot(self) -> None:
        with Node() as node:
            auth = {"rbac": {"create": False}, "peer": {"secureTransport": False}}
            values = {"replicaCount": 1, "auth": auth, "persistence": {"enabled": False}}
            first, second = Release(node), Release(node, "ringd-second")
            first.apply(**values)
            first[0].ringctl("put", "key", "kept")
            first[0].ringctl("snapshot", "save", "/var/tmp/a b.db")
            node.claims["saved"] = first[0].volumes["tmp"]
            snapshot = {"enabled": True, "existingClaim": "saved", "snapshotFilename": "a b.db"}
            second.apply(**values, startFromSnapshot=snapshot)
            self.assertEqual(second[0].ringctl("get", "key"), "key\nkept\n")
            self.assertIn('"revision":1000000002', second[0].ringctl("get", "key", "-wjson"))
