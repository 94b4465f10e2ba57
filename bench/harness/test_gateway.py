"""Tests of the harness's own calls, on ringd and on etcd."""

from pathlib import Path

from . import gateway
from .machine import TARGET
from .programs import ETCD_TOOLS
from .runner import Runner, Settings
from .test_support import InDirectory

KEYS, VALUE_BYTES = 20, 10_000


class Calls(InDirectory):
    def call_all(self, program: Path) -> int:
        """Returns the store's hash."""
        runner = Runner(Settings(), {"server": (program,)}, TARGET / "debug/ringd-bench", work=self.folder)
        with runner.cluster("server", size=1, tls=True) as cluster:
            self.assertEqual(gateway.count(cluster.address), {"keys": 0, "revision": 1})
            for number in range(KEYS):
                value = bytes([number]) * VALUE_BYTES
                gateway.call(cluster.address, "kv/put", key=b"%s%d" % (gateway.KEYS, number), value=value)
            self.assertEqual(gateway.count(cluster.address), {"keys": KEYS, "revision": KEYS + 1})
            self.assertGreater(gateway.discard_snapshot(cluster.address, 60), KEYS * VALUE_BYTES)
            found = gateway.hash_kv(cluster.address, KEYS + 1)
            self.assertRaisesRegex(gateway.CallFailed, "future revision", gateway.compact, cluster.address, 99, 60)
            cluster.stop()
            self.assertRaisesRegex(gateway.CallFailed, "refused", gateway.status, cluster.address)
        return found

    def test_both_servers_give_the_same_results_with_mutual_tls(self) -> None:
        ours, theirs = map(self.call_all, (TARGET / "debug/ringd", ETCD_TOOLS / "reference"))
        self.assertEqual(ours, theirs)
        self.assertNotEqual(ours, 0)
