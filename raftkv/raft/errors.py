"""Exceptions of the Raft core, which `raftkv.node` translates into errors for clients.

The node must stop after LogLostError and LogConflictError. All others leave the core unchanged.
"""

from __future__ import annotations

from raftkv.raft.types import NodeId


class RaftError(Exception):
    """Base class of all exceptions of the Raft core."""


class ProposalDropped(RaftError):
    """The proposals were neither appended nor forwarded, so the caller may safely propose them again."""


class NotLeader(RaftError):
    """Only the leader can process this request, and this node is not the leader.

    Attributes:
        leader: the leader, 0 if unknown.
    """

    def __init__(self, leader: NodeId) -> None:
        super().__init__(f"not the leader (leader: {leader or 'unknown'})")
        self.leader = leader


class MembershipChangeRefused(RaftError):
    """The membership change is invalid, or not possible now. The message says which."""


class LearnerNotReady(MembershipChangeRefused):
    """The learner cannot become a voter yet, because its log lacks too many of the leader's entries."""


class LogLostError(RaftError):
    """The leader has proof that this node acknowledged entries that its log lacks: its disk lost them, or was replaced.

    The node must stop, and must neither vote nor acknowledge entries.
    """


class LogConflictError(RaftError):
    """A leader contradicts a committed entry of this node, or a term has two leaders. Raft rules out both, unless
    members have lost data, for example because their disks were restored from older copies.

    The node must stop and keep its log, which might be the only copy of acknowledged writes.
    """
