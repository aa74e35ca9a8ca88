"""Trace events record the decisions of the Raft core and their reasons, for debugging and for the command `raftkv why`,
which explains failovers.

`Ready.trace` contains the events in the order in which they happened. The Raft core writes trace events, but its
decisions never depend on them.

The *tie-breaker* is a record outside the cluster that lets half of the voters continue (`raftkv.raft.tie_breaker`).
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from raftkv.raft.tie_breaker import TieBreakerRecord
from raftkv.raft.types import NodeId


class Cause(Enum):
    """Why a campaign started."""

    SILENCE = "silence"
    """No leader sent a message within an election timeout."""
    LEADER_GONE = "leader gone"
    """The leader resigned, or there is evidence that its process has died."""
    REQUESTED = "asked"
    """The code that runs the Raft core requested this campaign by calling `Raft.campaign`."""
    PRE_VOTES = "pre-votes"
    """The pre-vote was won."""
    TRANSFER = "transfer"
    """The leader transferred leadership to this node."""
    TIE = "tie"
    """Half of the voters do not answer, and the tie-breaker can let the other half continue alone."""


class Refusal(Enum):
    """Why a vote or pre-vote was refused."""

    EARLIER_TERM = "earlier term"
    HAS_LEADER = "leader heard"
    """The voter still receives messages from a leader."""
    VOTED = "voted"
    """The voter has voted for another node in this term."""
    LOG_BEHIND = "log behind"
    """The candidate's log lacks entries that the voter has."""


class Loss(Enum):
    """Why a leader or candidate became a follower."""

    LATER_TERM = "later term"
    LEADER_FOUND = "leader found"
    NO_QUORUM = "no quorum"
    """CheckQuorum: no quorum responded within an election timeout."""
    REMOVED = "removed"
    """The node lost its vote in a membership change."""
    REFUSED = "refused"
    """A majority refused to vote for this candidate."""
    UNHEALTHY = "unfit"
    """The leader was unhealthy, and a healthier follower did not take over."""


@dataclass(frozen=True, slots=True)
class Campaigned:
    """This node requested votes, or pre-votes, for `term`."""

    term: int
    is_pre_vote: bool
    cause: Cause
    leader: NodeId
    """The previous leader; 0 if unknown."""
    silent_ticks: int
    """Ticks since the last message from a leader, or the last granted vote."""


@dataclass(frozen=True, slots=True)
class VoteAnswered:
    """This node answered a request for a vote or pre-vote. `refusal` is None if it was granted."""

    candidate: NodeId
    term: int
    is_pre_vote: bool
    refusal: Refusal | None = None
    leader: NodeId = 0
    """For HAS_LEADER: the leader. `silent_ticks` is the time since its last message."""
    silent_ticks: int = 0
    vote: NodeId = 0
    """For VOTED: the node that got this node's vote; 0 if this node already knows the leader of the term."""
    candidate_last: tuple[int, int] = (0, 0)
    """For LOG_BEHIND: index and term of the candidate's last entry. `own_last` has those of this node."""
    own_last: tuple[int, int] = (0, 0)


@dataclass(frozen=True, slots=True)
class VoteCounted:
    """This node received the answer to its request for a vote or pre-vote."""

    voter: NodeId
    term: int
    is_pre_vote: bool
    is_granted: bool


@dataclass(frozen=True, slots=True)
class SteppedDown:
    """This node was a leader or candidate and became a follower."""

    role: str
    """The role that the node had before, as the value of a `RoleName`."""
    term: int
    """The term in which the node had its previous role."""
    cause: Loss
    by: NodeId = 0
    """The sender of the message that caused the change, if the cause is LATER_TERM or LEADER_FOUND."""
    later_term: int = 0


@dataclass(frozen=True, slots=True)
class LeaderResigned:
    """The leader of this term announced that it steps down."""

    leader: NodeId


@dataclass(frozen=True, slots=True)
class TransferBegun:
    """This leader will transfer leadership to `target` as soon as `target` has the whole log."""

    target: NodeId


@dataclass(frozen=True, slots=True)
class TransferGivenUp:
    """The leadership transfer was abandoned, because `target` did not become the leader within an election timeout."""

    target: NodeId


@dataclass(frozen=True, slots=True)
class TieBreakAsked:
    """This candidate has asked the tie-breaker to let it lead `half` in `term`."""

    term: int
    half: frozenset[NodeId]


@dataclass(frozen=True, slots=True)
class TieBreakAnswered:
    """The tie-breaker has answered. The request has succeeded if `record` contains `term` and `half`."""

    term: int
    half: frozenset[NodeId]
    record: TieBreakerRecord | None
    """The current content of the tie-breaker's record; None if this node cannot reach the record."""

    @property
    def is_won(self) -> bool:
        return self.record == TieBreakerRecord(self.term, self.half)


class Obstacle(Enum):
    """Reasons why half of the voters cannot continue without the other half."""

    UNCOMMITTED = "the latest change of the members may not be committed, so the other half may have dropped it"
    BEHIND = "the other half may have committed entries that are missing here"
    UNREADABLE = "the tie-breaker record cannot be read"
    """Also the reason if the cluster has no tie-breaker, because the core cannot tell the difference."""


@dataclass(frozen=True, slots=True)
class TieRemains:
    """This node reaches only half of the voters and cannot use the tie-breaker, so it must wait for another voter."""

    obstacle: Obstacle


TraceEvent = (
    Campaigned
    | VoteAnswered
    | VoteCounted
    | SteppedDown
    | LeaderResigned
    | TransferBegun
    | TransferGivenUp
    | TieBreakAsked
    | TieBreakAnswered
    | TieRemains
)
