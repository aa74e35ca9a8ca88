"""Decides whether a cluster would still have a leader after the loss of some members.

`raftkv doctor`, the status page, the metrics and `raftkv drill` all call `Electorate.survives`. They differ only in the
source of the facts: the members' reports, or the leader's own view.

One voter that reaches a quorum is not always enough. A failing leader leaves logs of different lengths, and a voter
rejects a candidate with a shorter log (Raft paper, 5.4.1):

    b1 ─── b2 ─── c1      Three of five voters remain, and only b2 reaches both others. If b1 or c1 has received
                          one entry more than b2, no leader is elected until the third link works.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from itertools import combinations

from raftkv.raft.quorum import has_quorum, is_half, majority
from raftkv.raft.tie_breaker import VOTERS_TIED
from raftkv.raft.types import Membership, NodeId

Nodes = frozenset[NodeId]


@dataclass(frozen=True, slots=True, kw_only=True)
class Electorate:
    """The facts that decide the next election.

    Attributes:
        working: the voters that follow the leader, have caught up, and can write to their disks.
        broken_links: the pairs of members without a connection.
        writers: the members that can win with half of the votes, because they can write the tie-breaker's record, and
            it accepts their logs (`raftkv.raft.tie_breaker`).
        zones: the failure domain of each member (`zones.canonical_zone`), if it is known.
    """

    membership: Membership
    leader: NodeId
    working: Nodes
    broken_links: frozenset[Nodes]
    writers: Nodes
    zones: Mapping[NodeId, str]

    def survives(self, lost: Collection[NodeId]) -> bool:
        """Whether a remaining voter can lead without the `lost` members, whichever has the longest log."""
        rest = willing = self.working.difference(lost)
        if self.leader in rest and self._can_win(self.leader, rest, willing):  # No log is longer than the leader's.
            return True
        # In the worst case, the voters that cannot win have the longest logs, and reject all other candidates.
        while losers := {node for node in willing if not self._can_win(node, rest, willing)}:
            willing -= losers
        return bool(willing)

    def lost_with(self, zone: str) -> Nodes:
        """Return the working voters that are in this zone, or might be, because they have none."""
        return frozenset(node for node in self.working if self.zones.get(node, "") in (zone, ""))

    def fatal_zones(self) -> list[str]:
        """Return the zones whose loss the cluster would not survive, sorted."""
        return [zone for zone in sorted(set(self.zones.values()) - {""}) if not self.survives(self.lost_with(zone))]

    def failures_tolerated(self) -> int:
        """Return how many more voters can fail, no matter which; a negative number if too many have failed."""
        halves = filter(None, (self.membership.voters, self.membership.outgoing_voters))
        surplus = min(len(half & self.working) - majority(len(half)) for half in halves)
        if surplus < 0:
            return surplus
        # Up to this count, every voter still reaches a majority, so the combinations need not be tried.
        count = max(0, surplus - max(len(self.working - self._reached(node, self.working)) for node in self.working))
        while all(map(self.survives, combinations(self.working, count + 1))):
            count += 1
        return count

    def _reached(self, node: NodeId, among: Nodes) -> Nodes:
        return frozenset(other for other in among if frozenset((node, other)) not in self.broken_links)

    def _can_win(self, candidate: NodeId, rest: Nodes, willing: Nodes) -> bool:
        """Whether a candidate wins if the voters in `rest` answer, and the `willing` ones grant their votes."""
        reached = self._reached(candidate, rest)
        if has_quorum(self.membership, reached & willing):
            return True
        is_tied = reached <= willing and is_half(self.membership, reached)  # A single rejection rules out a tie.
        return is_tied and candidate in self.writers and len(self.membership.voters) in VOTERS_TIED
