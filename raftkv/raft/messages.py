"""Messages between nodes.

Every message contains its `sender`, its `receiver` and the sender's `term`. In a PreVoteRequest, `term` is the term in
which the sender would campaign. `raftkv.wire` encodes the messages. Messages might be lost, duplicated, delayed and
reordered, and every handler must be correct in all four cases.
"""

from __future__ import annotations

from raftkv.immutable import immutable
from raftkv.raft.types import Entry, NodeId, Proposal, SnapshotMeta


@immutable
class PreVoteRequest:
    """Asks whether the receiver would vote for the sender in `term`. Changes no term or vote (dissertation §9.6)."""

    sender: NodeId
    receiver: NodeId
    term: int
    last_index: int
    last_term: int


@immutable
class PreVoteResponse:
    """`term` is the requested term if the pre-vote is granted, and otherwise the voter's own.

    `has_leader` means that the voter refused because it receives heartbeats from a leader.
    """

    sender: NodeId
    receiver: NodeId
    term: int
    granted: bool
    has_leader: bool = False


@immutable
class VoteRequest:
    """The RequestVote message of the Raft paper (figure 2). If `leadership_transfer` is set, the receiver may vote
    although its current leader is alive (dissertation §4.2.3).
    """

    sender: NodeId
    receiver: NodeId
    term: int
    last_index: int
    last_term: int
    leadership_transfer: bool = False


@immutable
class VoteResponse:
    sender: NodeId
    receiver: NodeId
    term: int
    granted: bool


@immutable
class AppendRequest:
    """The AppendEntries message of the Raft paper (figure 2). Without entries, it only asks whether the logs match up
    to `prev_index`.

    Attributes:
        is_notice: whether it only carries a new commit index. The follower then responds only if its log does not
            match. On an idle cluster, the responses would otherwise cause a quarter of the traffic.
    """

    sender: NodeId
    receiver: NodeId
    term: int
    prev_index: int
    prev_term: int
    commit_index: int
    is_notice: bool = False
    entries: tuple[Entry, ...] = ()


@immutable
class AppendResponse:
    """If the request was accepted, the follower's log on disk matches the leader's log up to `match_index`.

    If the request was refused, the logs might match up to `conflict_index`, whose entry has `conflict_term` (Raft paper
    §5.3, fast backtracking). `prev_index` identifies the refused request, so the leader can ignore late refusals.
    """

    sender: NodeId
    receiver: NodeId
    term: int
    prev_index: int
    accepted: bool
    match_index: int = 0
    conflict_index: int = 0
    conflict_term: int = 0


@immutable
class HeartbeatRequest:
    """A heartbeat. `read_round` is the number of the heartbeat round, which followers return to confirm linearizable
    reads.

    `commit_index` is at most the index up to which the receiver's log is known to match. `receiver_is_silent` means
    that the leader gets no messages from the receiver, so that the receiver's requests to the leader are lost.
    """

    sender: NodeId
    receiver: NodeId
    term: int
    commit_index: int
    read_round: int = 0
    receiver_is_silent: bool = False


@immutable
class HeartbeatResponse:
    """`severity` tells how unhealthy the sender is; 0 means healthy. See `Raft.set_severity`."""

    sender: NodeId
    receiver: NodeId
    term: int
    read_round: int = 0
    severity: int = 0


@immutable
class InstallSnapshot:
    """Tells the receiver's Raft core that a whole snapshot has arrived, and that its digest was verified."""

    sender: NodeId
    receiver: NodeId
    term: int
    snapshot: SnapshotMeta


@immutable
class TimeoutNow:
    """The leader asks the receiver to campaign at once (dissertation §3.10)."""

    sender: NodeId
    receiver: NodeId
    term: int


@immutable
class Resigned:
    """The leader of this term has stepped down, so the followers need not wait for an election timeout."""

    sender: NodeId
    receiver: NodeId
    term: int


@immutable
class TransferLeadership:
    """A request to make `target` the leader. A follower forwards this request to the current leader."""

    sender: NodeId
    receiver: NodeId
    term: int
    target: NodeId


@immutable
class ProposeRequest:
    """Proposals that a follower forwards. They can safely be repeated, because the state machine ignores duplicates."""

    sender: NodeId
    receiver: NodeId
    term: int
    proposals: tuple[Proposal, ...]


@immutable
class ProposeRejected:
    """The receiver of a ProposeRequest appended none of its proposals, for example because it is not the leader."""

    sender: NodeId
    receiver: NodeId
    term: int


@immutable
class ReadIndexRequest:
    """A follower asks the leader for an index at which a local read is linearizable (dissertation §6.4)."""

    sender: NodeId
    receiver: NodeId
    term: int
    context: int


@immutable
class ReadIndexResponse:
    sender: NodeId
    receiver: NodeId
    term: int
    context: int
    index: int = 0
    rejected: bool = False


Message = (
    PreVoteRequest
    | PreVoteResponse
    | VoteRequest
    | VoteResponse
    | AppendRequest
    | AppendResponse
    | HeartbeatRequest
    | HeartbeatResponse
    | InstallSnapshot
    | TimeoutNow
    | Resigned
    | TransferLeadership
    | ProposeRequest
    | ProposeRejected
    | ReadIndexRequest
    | ReadIndexResponse
)
