"""The two roles of a node that wants to lead: a pre-candidate asks whether it would get votes, a candidate requests
them.

PreVote (dissertation §9.6) ensures that a node raises the term only if it can win. A node cannot win if, for example,
it is cut off, was removed, or lacks log entries. A candidate counts its own vote only after that vote is on disk. If
exactly half of the voters support a node, the tie-breaker, a record outside the cluster, can decide the election
(`tie_breaker`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from raftkv.raft.errors import ProposalDropped
from raftkv.raft.messages import Message, PreVoteRequest, PreVoteResponse, ProposeRejected, VoteRequest, VoteResponse
from raftkv.raft.quorum import VoteResult, vote_result
from raftkv.raft.ready import ReadState, RoleName
from raftkv.raft.state import State, ToCandidate, ToFollower, ToLeader, ToPreCandidate, Transition
from raftkv.raft.tie_breaker import TieBreak
from raftkv.raft.trace import Obstacle, TieBreakAnswered, TieBreakAsked, TieRemains, VoteCounted
from raftkv.raft.types import NodeId, Proposal


class _Campaign:
    """Base class of both roles, which counts the votes. Without a known leader, client requests are refused."""

    __slots__ = ("_votes",)
    wants_flush = False
    on_win: ClassVar[Transition]
    """The transition that follows when a majority has voted for this node."""
    is_pre_vote: ClassVar[bool]

    def __init__(self) -> None:
        self._votes: dict[NodeId, bool] = {}

    def tick(self, state: State, ticks: int) -> Transition | None:
        state.election_elapsed_ticks += ticks
        if not state.election_timed_out:
            return None
        return ToPreCandidate() if state.may_campaign else ToFollower(state.term)

    def spare_ticks(self, _state: State) -> int:
        """Ticks for which the node may sleep."""
        return 1

    def leave(self, state: State) -> None:
        pass

    def propose(self, state: State, proposals: Sequence[Proposal]) -> None:
        raise ProposalDropped("an election is under way")

    def read_index(self, state: State, context: int) -> None:
        state.outbox.read_states += (ReadState(context, None),)

    def transfer_leadership(self, state: State, target: NodeId) -> None:
        pass

    def _decide(self, state: State, voter: NodeId, *, granted: bool) -> Transition | None:
        """Count a voter's first response. Returns the change of role if the election is decided."""
        if voter != state.node_id and voter not in self._votes:
            term = state.term + 1 if self.is_pre_vote else state.term
            state.trace(VoteCounted(voter, term, self.is_pre_vote, granted))
        self._votes.setdefault(voter, granted)
        match vote_result(state.membership, self._votes):
            case VoteResult.WON:
                return self.on_win
            case VoteResult.LOST:
                return ToFollower(state.term)
            case VoteResult.TIED:
                return self._on_tie(state)
            case VoteResult.PENDING:
                return None

    def _on_tie(self, state: State) -> Transition | None:
        raise NotImplementedError

    def _half(self, state: State) -> frozenset[NodeId]:
        """Return this node's supporters if the tie-breaker may decide in their favour, otherwise an empty set."""
        return state.half_among([node for node, granted in self._votes.items() if granted])


class PreCandidate(_Campaign):
    """Asks the other voters whether they would vote for this node in the next term, without changing its term or vote.

    If only half of them would, it starts an election after a delay, provided that the tie-breaker can decide for this
    half.

    Attributes:
        has_yielded: this node leaves the election to a rival, until its election timer expires.
    """

    name = RoleName.PRE_CANDIDATE
    on_win = ToCandidate()
    is_pre_vote = True
    __slots__ = ("_has_explained", "has_yielded")

    def __init__(self) -> None:
        super().__init__()
        self._has_explained = False
        self.has_yielded = False

    def start(self, state: State) -> Transition | None:
        for peer in state.peers:
            state.send(
                PreVoteRequest(
                    sender=state.node_id,
                    receiver=peer,
                    term=state.term + 1,
                    last_index=state.log.last_index,
                    last_term=state.log.last_term,
                )
            )
        return self._decide(state, state.node_id, granted=True)

    def pre_vote_granted(self, state: State, rival: NodeId) -> None:
        """Yield to a rival with a lower ID.

        Two pre-candidates whose requests cross grant each other's. If both continued, each would vote for itself, and
        the split vote would cost an election timeout. A node yields only once for each lost leader, because the rival
        might reach no quorum.
        """
        if rival < state.node_id and state.may_yield:
            self.has_yielded = True
            state.may_yield = False

    def tick(self, state: State, ticks: int) -> Transition | None:
        is_tied = not self.has_yielded and vote_result(state.membership, self._votes) is VoteResult.TIED
        return (self._on_tie(state) if is_tied else None) or super().tick(state, ticks)

    def _on_tie(self, state: State) -> Transition | None:
        """Campaign with half of the votes, if the tie-breaker permits it and the others have had time to answer."""
        half = self._half(state)
        if not state.has_waited_for_other_half or not (half or state.tie_breaker):
            return None
        if state.tie_break(state.term + 1, half) is not None:
            return ToCandidate(is_tied=True)
        if not self._has_explained:
            self._has_explained = True
            reason = Obstacle.UNREADABLE if state.tie_breaker is None else Obstacle.BEHIND
            state.trace(TieRemains(reason if half else Obstacle.UNCOMMITTED))
        return None

    def step(self, state: State, message: Message) -> Transition | None:
        match message:
            case PreVoteResponse() if self.has_yielded:
                pass
            case PreVoteResponse() if not message.granted or message.term == state.term + 1:
                return self._decide(state, message.sender, granted=message.granted)
            case ProposeRejected():
                state.outbox.proposals_rejected = True
            case _:
                pass
        return None


class Candidate(_Campaign):
    """A candidate starts a new term, votes for itself, and requests votes from the other voters.

    If `is_tied` is set, half of the votes are enough to win, provided that the tie-breaker's record names the
    candidate's term and exactly these voters.
    """

    name = RoleName.CANDIDATE
    on_win = ToLeader()
    is_pre_vote = False
    __slots__ = ("_asked", "_is_tied")

    def __init__(self, *, is_tied: bool = False) -> None:
        super().__init__()
        self._is_tied = is_tied
        self._asked: TieBreak | None = None
        """The request that was sent to the tie-breaker and has no answer yet; None if there is no such request."""

    def tick(self, state: State, ticks: int) -> Transition | None:
        return None if self._asked else super().tick(state, ticks)  # `raftkv.node` limits the wait for the tie-breaker.

    def _on_tie(self, state: State) -> Transition | None:
        """If exactly half of the voters have voted for this node, ask the tie-breaker to decide the election."""
        if not self._is_tied or self._asked:
            return None
        self._asked = state.outbox.tie_break = state.tie_break(state.term, self._half(state))
        if self._asked is None:
            return None
        state.trace(TieBreakAsked(state.term, self._asked.new.half))
        return None

    def tie_breaker_read(self, state: State) -> Transition | None:
        """Become the leader if the tie-breaker's record now names this node's term and supporters."""
        if self._asked is None:
            return None
        wanted, self._asked = self._asked.new, None
        state.trace(TieBreakAnswered(state.term, wanted.half, state.tie_breaker))
        if state.tie_breaker == wanted:
            return ToLeader(wanted.half)
        # The request has failed. Ask again if the record's current content still allows this node to win.
        self._on_tie(state)
        return None if self._asked or state.tie_breaker is None else ToFollower(state.term)

    def start(self, state: State, *, leadership_transfer: bool) -> None:
        for peer in state.peers:
            state.send_after_save(
                VoteRequest(
                    sender=state.node_id,
                    receiver=peer,
                    term=state.term,
                    last_index=state.log.last_index,
                    last_term=state.log.last_term,
                    leadership_transfer=leadership_transfer,
                )
            )

    def saved(self, state: State) -> Transition | None:
        """This node's vote for itself is now on disk, so it can be counted."""
        if state.saves.durable_term == state.term and state.saves.durable_vote == state.node_id:
            return self._decide(state, state.node_id, granted=True)
        return None

    def step(self, state: State, message: Message) -> Transition | None:
        match message:
            case VoteResponse():
                return self._decide(state, message.sender, granted=message.granted)
            case ProposeRejected():
                state.outbox.proposals_rejected = True
            case _:
                pass
        return None
