"""Exceptions that the Raft core raises. The node must stop after LogLostError and LogConflictError. All other exceptions
leave the Raft core unchanged. `raftkv.node` translates the exceptions of the Raft core into errors for clients.
"""

from __future__ import annotations

from raftkv.raft.types import NodeId


class RaftError(Exception):
    """Base class of all exceptions of the Raft core."""


class ProposalDropped(RaftError):
    """The proposals were neither appended to the log nor forwarded to the leader. These commands were certainly not
    executed, so the caller may propose them again later.
    """


class NotLeader(RaftError):
    """Only the leader can process this request, and this node is not the leader.

    Attributes:
        leader: the leader, 0 if unknown.
    """

    def __init__(self, leader: NodeId) -> None:
        super().__init__(f"not the leader (leader: {leader or 'unknown'})")
        self.leader = leader


class MembershipChangeRefused(RaftError):
    """The membership change is invalid, or not possible now. The exception's message says whether the change is
    invalid, or only impossible at the moment.
    """


class LearnerNotReady(MembershipChangeRefused):
    """The learner cannot become a voter yet, because its log lacks too many of the leader's entries."""


class LogLostError(RaftError):
    """The leader has proof that this node acknowledged entries that are missing from this node's log. The node's disk
    lost acknowledged entries, or was replaced.

    The node must stop. The node must neither vote nor acknowledge entries, because it has lost entries that it had
    acknowledged.
    """


class LogConflictError(RaftError):
    """A leader contradicts a committed entry of this node, or a term has two leaders. Raft rules out both, unless
    members have lost data, for example because their disks were restored from older copies.

    The node must stop and keep its log, which might be the only copy of acknowledged writes.
    """
