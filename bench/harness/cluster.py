"""One or three members of one program, measured as one server: the load goes to the one that leads."""

import time
from collections.abc import Sequence
from dataclasses import replace

from . import gateway
from .figures import Json
from .machine import Failure
from .process import until
from .server import READY_SECONDS, Place, Server, free_ports, peer_url

NAMES = ("one", "two", "three")


class Cluster:
    """As a `Server` to those who measure. Its figures are its members' together."""

    def __init__(self, name: str, members: list[Server]) -> None:
        self.name, self.members = name, members
        self.leader = members[0]

    @property
    def address(self):
        return self.leader.address

    @property
    def follower(self) -> Server:
        """Or the only member."""
        return next((member for member in self.members if member is not self.leader), self.leader)

    def await_ready(self, seconds=READY_SECONDS):
        """Waits until every member answers linearizable reads, and looks who leads."""
        for member in self.members:
            member.await_ready(seconds)
        if len(self.members) > 1:
            self.look_who_leads(seconds)

    def look_who_leads(self, seconds=READY_SECONDS):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            for member in self.members:
                try:
                    if gateway.leads(member.address):
                        self.leader = member
                        return
                except gateway.CallFailed:
                    pass
            time.sleep(0.05)
        raise Failure(f"{self.name} has no leader; {self.log_end()}")

    def add_learner(self, member: str) -> tuple[Server, int]:
        """Adds a learner. Returns its server, which the caller starts, and its ID."""
        client, peer = free_ports(2)
        request = {"peerURLs": [peer_url(peer)], "isLearner": True}
        # The cluster refuses new members until its own have been connected for five seconds.
        added = until(f"{member} is added", lambda: gateway.call(self.address, "cluster/member/add", **request))
        # A linearizable read on each voter makes sure that it lists the new member.
        for voter in self.members:
            gateway.revision(voter.address)
        place = Place(member, client, self.leader.place.peers | {member: peer})
        flags = (*self.leader.flags, "--initial-cluster-state=existing")
        return replace(self.leader, name=f"{self.name} {member}", place=place, flags=flags), int(added["member"]["ID"])

    def log_end(self):
        return "\n".join(member.log_end() for member in self.members)

    def load(self, command: object, *flags: object, seconds_max: float | None = None, follower: bool = False) -> Json:
        if len(self.members) > 1:
            self.look_who_leads()
        asked = self.follower if follower else self.leader
        return asked.load(command, *flags, seconds_max=seconds_max, of=self.members)

    def memory(self):
        return add(member.memory() for member in self.members)

    def file_bytes(self):
        return add(member.file_bytes() for member in self.members)

    def hashes(self):
        """Every member's revision, and its hash over the whole history up to the leader's revision."""
        revision = gateway.revision(self.address)
        revisions = [gateway.revision(member.address) for member in self.members]
        return tuple(revisions), tuple(gateway.hash_kv(member.address, revision) for member in self.members)

    def stop(self):
        """The leader stops last, so that there is no election."""
        for member in sorted(self.members, key=lambda member: member is self.leader):
            member.stop()


def add(each):
    """Figures of several, by name."""
    total = {}
    for figures in each:
        for name, value in figures.items():
            total[name] = total.get(name, 0) + value
    return total


def endpoints(members: Sequence[Server]) -> str:
    return ",".join(member.address for member in members)
