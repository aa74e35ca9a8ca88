"""Responses that every role sends in the same way: votes, pre-votes and refusals.

The functions in this module only add messages and trace events to the outbox. When a vote is granted, `roles.Roles`
records it.

`State.in_lease` means that a leader was in contact within the election timeout (dissertation §4.2.3).
"""

from __future__ import annotations

from raftkv.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatRequest,
    InstallSnapshot,
    PreVoteRequest,
    PreVoteResponse,
    ProposeRejected,
    ProposeRequest,
    ReadIndexRequest,
    ReadIndexResponse,
    VoteRequest,
    VoteResponse,
)
from raftkv.raft.state import State
from raftkv.raft.trace import Refusal, VoteAnswered
from raftkv.raft.types import NO_NODE, NodeId


def _may_vote_for(state: State, candidate: NodeId) -> bool:
    return state.vote == candidate or (state.vote == NO_NODE and state.leader == NO_NODE)


def _objection(state: State, message: VoteRequest | PreVoteRequest) -> Refusal | None:
    """The reason to refuse the sender's request for a vote; None if the vote can be granted."""
    if message.term < state.term:
        return Refusal.EARLIER_TERM
    if message.term == state.term and not _may_vote_for(state, message.sender):
        return Refusal.VOTED
    if not state.log.is_up_to_date(message.last_index, message.last_term):
        return Refusal.LOG_BEHIND
    return None


def trace_vote(state: State, message: VoteRequest | PreVoteRequest, refusal: Refusal | None) -> None:
    state.trace(
        VoteAnswered(
            message.sender,
            message.term,
            is_pre_vote=isinstance(message, PreVoteRequest),
            refusal=refusal,
            leader=state.leader,
            silent_ticks=state.election_elapsed_ticks,
            vote=state.vote,
            candidate_last=(message.last_index, message.last_term),
            own_last=(state.log.last_index, state.log.last_term),
        )
    )


def answer_vote(state: State, message: VoteRequest) -> bool:
    """Grant at most one vote per term, and only to a node whose log has everything that this node's log has (Raft paper
    §5.2, §5.4.1).

    Learners also vote, because the candidate might know a configuration in which the learner is already a voter.
    """
    refusal = _objection(state, message)
    trace_vote(state, message, refusal)
    if refusal is not None:
        state.send(VoteResponse(sender=state.node_id, receiver=message.sender, term=state.term, granted=False))
        return False
    state.send_after_save(VoteResponse(sender=state.node_id, receiver=message.sender, term=state.term, granted=True))
    return True


def answer_pre_vote(state: State, message: PreVoteRequest) -> bool:
    """Tell whether this node would vote for the sender, which is not a promise (dissertation §9.6)."""
    refusal = Refusal.HAS_LEADER if state.in_lease else _objection(state, message)
    trace_vote(state, message, refusal)
    granted = refusal is None
    state.send(
        PreVoteResponse(
            sender=state.node_id,
            receiver=message.sender,
            term=message.term if granted else state.term,
            granted=granted,
            has_leader=refusal is Refusal.HAS_LEADER,
        )
    )
    return granted


def refuse_stale_leader(state: State, message: AppendRequest | HeartbeatRequest | InstallSnapshot) -> None:
    """Tell the leader of an earlier term about the current term.

    Without a response to outdated messages, a node that returns with a higher term would be stuck, because it ignores
    the leader and cannot win an election itself.
    """
    state.send(
        AppendResponse(
            sender=state.node_id,
            receiver=message.sender,
            term=state.term,
            prev_index=message.prev_index if isinstance(message, AppendRequest) else 0,
            accepted=False,
        )
    )


def refuse_request(state: State, message: ProposeRequest | ReadIndexRequest) -> None:
    """Refuse a forwarded request, because this node is not the leader."""
    if isinstance(message, ProposeRequest):
        state.send(ProposeRejected(sender=state.node_id, receiver=message.sender, term=state.term))
        return
    state.send(
        ReadIndexResponse(
            sender=state.node_id, receiver=message.sender, term=state.term, context=message.context, rejected=True
        )
    )
