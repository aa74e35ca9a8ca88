"""A stand-in for the comparison of histories, for tests of the transport alone."""

from __future__ import annotations

from raftkv.pb import peer_pb2
from raftkv.transport.events import Removed


class OneHistory:
    """All members have the same history, except those whose summary has the term `OTHER`."""

    OTHER = 666

    def __init__(self) -> None:
        self.term = 1
        self.recorded: set[int] = set()
        self.cloned_for: set[str] = set()
        self.has_diverged: list[int] = []
        self.callers: list[peer_pb2.Roster] = []

    def summary(self, *, is_short: bool = False) -> peer_pb2.Claim:
        return peer_pb2.Claim(term=self.term)

    def introduce(self, hello: peer_pb2.Hello) -> None:
        hello.claim.CopyFrom(self.summary())

    def check(self, hello: peer_pb2.Hello) -> str:
        return self.conflict(hello.claim)

    def is_known(self, hello: peer_pb2.Hello) -> bool:
        return False

    def is_recorded(self, hello: peer_pb2.Hello) -> bool:
        return hello.run_id in self.recorded

    def conflict(self, summary: peer_pb2.Claim) -> str:
        return "another history" if (summary.term == self.OTHER) != (self.term == self.OTHER) else ""

    def accepted(self, peer: int, summary: peer_pb2.Claim | None) -> None:
        pass

    def answered(self, peer: int, summary: peer_pb2.Claim) -> None:
        pass

    def diverged(self, peer: int, summary: peer_pb2.Claim, why: str, *, has_clone: bool = False) -> None:
        self.has_diverged.append(peer)

    def met(self, roster: peer_pb2.Roster) -> None:
        pass

    def removal(self, source: str, summary: peer_pb2.Claim, *, is_survivor: bool = False) -> Removed | None:
        return Removed(source)

    def refused(self, peer: int, why: str) -> bool:
        return True

    def cloned(self, source: str) -> None:
        self.cloned_for.add(source)

    def missed(self, roster: peer_pb2.Roster) -> None:
        self.callers.append(roster)
