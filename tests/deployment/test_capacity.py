"""The chart's default memory and volume with a full store, for `scripts/soak chart`."""

import unittest

from node import Node
from release import Release
from test_lifecycle import applied_puts, start_load
from tools import wait_until


class Capacity(unittest.TestCase):
    def test_quota_is_reached_before_memory_or_disk_and_a_lost_volume_is_still_replaced(self) -> None:
        with Node() as node:
            release = Release(node)
            release.apply()
            load = start_load(release, value_bytes=400_000)
            wait_until("the quota is reached", lambda: "NOSPACE" in release[0].ringctl("alarm", "list"))
            load.wait()
            release.lose_volumes(1)
            release.await_ready()
            release.voters()
            for pod in (release[ordinal] for ordinal in range(3)):
                self.assertGreater(pod.metric("etcd_mvcc_db_total_size_in_bytes"), 280 << 20)
                self.assertEqual(pod.metric("ringd_disk_full"), 0)
                self.assertEqual(applied_puts(pod), applied_puts(release[0]))
