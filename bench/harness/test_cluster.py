"""Tests of clusters, whose members are mocks."""

from dataclasses import replace
from unittest import mock

from . import cluster, gateway
from .machine import Failure
from .test_support import InDirectory


class Clusters(InDirectory):
    """A cluster whose members are processes that do nothing; what they would answer comes from here."""

    def setUp(self):
        super().setUp()
        with self.runner().cluster("etcd", prepare=lambda new: replace(new, directory=self.folder)) as started:
            self.cluster = started

    def test_members_know_each_other_and_have_places_of_their_own(self):
        flags = [dict(zip(each.command, each.command[1:], strict=False)) for each in self.cluster.members]
        self.assertEqual([each["--name"] for each in flags], list(cluster.NAMES))
        self.assertEqual(len({each["--initial-cluster"] for each in flags}), 1)
        for flag in ("--data-dir", "--listen-client-urls", "--listen-peer-urls"):
            self.assertEqual(len({each[flag] for each in flags}), 3, flag)
        for each in flags:
            expected = f"{each['--name']}={each['--initial-advertise-peer-urls']}"
            self.assertIn(expected, each["--initial-cluster"].split(","))

    def test_the_leader_is_whoever_says_so(self):
        third = self.cluster.members[2]

        def leads(address):
            if address == self.cluster.members[0].address:
                raise gateway.CallFailed("down")
            return address == third.address

        with mock.patch.object(cluster.gateway, "leads", leads):
            self.cluster.look_who_leads(1)
        self.assertIs(self.cluster.leader, third)
        self.assertEqual(self.cluster.address, third.address)
        with mock.patch.object(cluster.gateway, "leads", lambda _: False), self.assertRaises(Failure) as failure:
            self.cluster.look_who_leads(0.1)
        self.assertIn("no leader", str(failure.exception))

    def test_figures_are_the_members_together(self):
        self.assertEqual(cluster.add([{"a": 1, "b": 2}, {"a": 3, "c": 4}]), {"a": 4, "b": 2, "c": 4})
