"""A member that has lost its data is replaced by its successor: a learner with a new ID at the same addresses.

The new ID is computed from the old one. A node that crashes during its replacement can therefore compute the new ID
without any data, and find out that it was already replaced.

A learner has a *promised vote* if it was added in order to become a voter (`promised_votes`).
"""

from __future__ import annotations

import hashlib

from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft.types import NodeId
from raftkv.state.machine.members import MemberTable
from raftkv.state.machine.promised_votes import has_promised_vote


def rebuilding(member: rpc_pb2.Member) -> store_pb2.MemberChange:
    """Return the change that removes a member with lost data and adds its successor, in one step."""
    votes = not member.isLearner or has_promised_vote(member.ID)
    new = rpc_pb2.Member(ID=_rebuilt_id(member.ID, votes=votes), peerURLs=member.peerURLs, isLearner=True)
    return store_pb2.MemberChange(rebuild=store_pb2.Rebuild(lost=member.ID, new=new))


def current_member(table: MemberTable, node: NodeId) -> rpc_pb2.Member | None:
    """Return the member with this ID, or its successor; None if it was removed without one."""
    while node in table.removed:
        successors = (_rebuilt_id(node, votes=votes) for votes in (True, False))
        known = [one for one in successors if one in table.removed or table.member(one) is not None]
        if not known:
            return None
        (node,) = known
    return table.member(node)


def has_lost_vote(table: MemberTable, node: NodeId) -> bool:
    """Return whether this member is a learner that has replaced a voter with lost data, either directly or through a
    chain of successors.
    """
    member = table.member(node)
    if member is None or not member.isLearner:
        return False
    replaced = {_rebuilt_id(lost, votes=votes): (lost, votes) for lost in table.removed for votes in (True, False)}
    voted = False
    while not voted and node in replaced:
        node, voted = replaced[node]
    return voted


def _rebuilt_id(lost: NodeId, *, votes: bool) -> NodeId:
    digest = hashlib.sha256(b"rebuilt %s %x" % (b"voter" if votes else b"learner", lost)).digest()
    return int.from_bytes(digest[:8], "big") or 1
