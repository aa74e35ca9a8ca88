"""Marks a learner that was requested as a voter, so that the leader promotes it when it has caught up.

A membership takes effect when its entry is appended. A second voter would therefore have to acknowledge its own
addition, and the cluster would stop until it runs. Such a member is added as a learner with a *promised vote*.

The promise is part of the member's ID: one half is random, and the other half is its digest. It thus survives restarts,
snapshots and elections, and members of every release store it. One in 2**32 other IDs has this form by chance.
"""

from __future__ import annotations

import hashlib

from raftkv.raft.types import NodeId

_HALF_BITS = 32


def with_promised_vote(node: NodeId) -> NodeId:
    """Return the ID with a promised vote that has the same upper half as `node`."""
    upper = node >> _HALF_BITS
    digest = hashlib.sha256(b"promised vote %x" % upper).digest()
    return upper << _HALF_BITS | int.from_bytes(digest[: _HALF_BITS // 8], "big")


def has_promised_vote(node: NodeId) -> bool:
    return node == with_promised_vote(node)
