"""The round trip on which this node's time limits are based.

A link counts only if it might be needed: a follower needs its leader, and a quorum without the leader for the next
election. A leader needs a quorum even after the loss of its nearest follower.

A near voter can be useless, for example because its disk cannot store a vote. While elections fail, the round trip
therefore grows up to that of the most distant voter.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from raftkv.raft.election_timeout import ROUND_TRIPS_IN_TIMEOUT
from raftkv.raft.quorum import has_quorum
from raftkv.raft.types import NO_NODE, Membership, NodeId

REMOTE_S: Final = 0.05
REMOTE_RATIO: Final = 3.0
"""A peer is *remote* if its round trip exceeds `REMOTE_S`, and this multiple of the round trip to a quorum."""
AVOIDED_S: Final = 0.01
"""Takes the place of `REMOTE_S` where the leader chooses among its followers, such as those that confirm a read.
Choosing a nearer one costs nothing.
"""


def to_quorum(times_s: Mapping[NodeId, float], membership: Membership, own: NodeId, without: NodeId = NO_NODE) -> float:
    """Return the time in which the node `own` reaches a quorum; infinite if these peers do not suffice."""
    reached: set[NodeId] = set()
    for time_s, node in sorted([(0.0, own), *((time_s, node) for node, time_s in times_s.items() if node != without)]):
        reached.add(node)
        if membership.voters and has_quorum(membership, reached):
            return time_s
    return math.inf


def needed(
    times_s: Mapping[NodeId, float], membership: Membership, own: NodeId, *, leader: NodeId, electing_s: float = 0.0
) -> float:
    """Return the round trip for the time limits of the node `own`.

    Args:
        times_s: the round trip to each connected peer.
        membership: the voters.
        own: this node.
        leader: the current leader, or the last one.
        electing_s: for how long there has been no leader that has committed an entry.
    """
    voters_s = {node: time_s for node, time_s in times_s.items() if node not in membership.learners}
    lost = min(voters_s, key=voters_s.__getitem__, default=NO_NODE) if leader == own else leader
    # The election timeout is at least half of the time that the elections have taken.
    least_s = electing_s / (2 * ROUND_TRIPS_IN_TIMEOUT) if electing_s else times_s.get(leader, 0.0)
    return min(max(least_s, to_quorum(voters_s, membership, own, lost)), max(voters_s.values(), default=0.0))


def remote(
    times_s: Mapping[NodeId, float], membership: Membership, own: NodeId, beyond_s: float = REMOTE_S
) -> frozenset[NodeId]:
    """Return the peers whose links are much slower than those to a quorum."""
    limit_s = max(beyond_s, REMOTE_RATIO * to_quorum(times_s, membership, own))
    return frozenset(node for node, time_s in times_s.items() if time_s > limit_s)
