"""The members of tier eight, with a tie-breaker, profiles, and links that work in one direction."""

from __future__ import annotations

from collections import deque

from raftkv.pb.peer_pb2 import Profile
from raftkv.raft.errors import ProposalDropped
from raftkv.raft.tie_breaker import TieBreakerRecord
from raftkv.raft.types import Proposal
from tests.sim.placement import cluster as placement


class Member(placement.Member):
    """`access` to the record is "write", "read" or "none". A request to it takes one step."""

    access = "write"
    election_timeout_ticks = 5

    def step(self) -> None:
        cluster = self._cluster
        if cluster.record is not None:
            request, self.tie_break = self.tie_break, None
            if request is not None and self.access == "write" and request.expected == cluster.record:
                cluster.record = request.new
            self.raft.tie_breaker_read(None if self.access == "none" else cluster.record)
        profile = Profile(lacks_tie_breaker=self.access != "write", unreached=self.voters.unreached)
        for node in (self.id, *self.links):
            cluster.members[node].profiles[self.id] = profile
        super().step()


class Cluster(placement.Cluster):
    """`one_way` has the senders and receivers whose messages still pass a broken link."""

    member_type = Member

    def __init__(self, *arguments, has_record: bool) -> None:
        super().__init__(*arguments)
        self.record = TieBreakerRecord(0) if has_record else None
        self.one_way: set[tuple[int, int]] = set()

    def _passes(self, sender: int, receiver: Member) -> bool:
        return sender in receiver.links or (receiver.is_up and (sender, receiver.id) in self.one_way)

    def write(self, receivers=None) -> bool:
        """Propose an entry, and return whether it is committed. With `receivers`, it arrives only there."""
        if (leader := self.leader()) is None:
            return False
        try:
            leader.raft.propose([Proposal(b"write")])
        except ProposalDropped:
            return False
        messages = leader.work()
        index = leader.raft.last_index
        self._deliver(deque(messages), None if receivers is None else {leader.id, *receivers})
        return leader.raft.commit_index >= index
