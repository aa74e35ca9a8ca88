"""All changes of a node's term, vote and role, which the roles request by returning a `Transition`.

Messages of later and earlier terms are handled here, too, because that is the same in every role (Raft paper §5.1).

`State.in_lease` means that a leader was in contact within the election timeout. `is_tied` and `half` belong to
elections that half of the voters win with the tie-breaker (`raftkv.raft.tie_breaker`).
"""

from __future__ import annotations

from typing import TypeVar

from raftkv.raft.candidate import Candidate, PreCandidate
from raftkv.raft.errors import LogConflictError
from raftkv.raft.follower import Follower
from raftkv.raft.leader import Leader
from raftkv.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    ProposeRejected,
    ProposeRequest,
    ReadIndexRequest,
    VoteRequest,
)
from raftkv.raft.ready import SoftState
from raftkv.raft.state import State, ToCandidate, ToFollower, ToLeader, ToPreCandidate, Transition
from raftkv.raft.trace import Campaigned, Cause, Loss, Refusal, SteppedDown
from raftkv.raft.types import NO_NODE, NodeId
from raftkv.raft.votes import answer_pre_vote, answer_vote, refuse_request, refuse_stale_leader, trace_vote

_T = TypeVar("_T")

Role = Follower | PreCandidate | Candidate | Leader


class Roles:
    """The current role of a node, and the changes from one role to another."""

    def __init__(self, state: State) -> None:
        state.draw_election_timeout()
        self.state = state
        self.role: Role = Follower()

    def step(self, message: Message) -> None:
        """Process a message of any term. Raises as `Raft.step` does."""
        state = self.state
        has_other_leader = isinstance(message, PreVoteResponse) and message.has_leader
        state.connectivity.contacted(message.sender, has_other_leader=has_other_leader)
        state.stopped.discard(message.sender)
        if message.term < state.term:
            self._on_lower_term(message)
        elif message.term == state.term or self._on_higher_term(message):
            self._dispatch(message)

    # Terms and votes

    def _on_higher_term(self, message: Message) -> bool:
        """Handle a message with a later term (Raft paper §5.1). Returns False if the message must be ignored, because
        it requests a vote while this node has a leader.
        """
        state = self.state
        match message:
            case PreVoteRequest() | PreVoteResponse(granted=True):
                return True  # A pre-vote does not change this node's term.
            case VoteRequest() if state.in_lease and not message.leadership_transfer:
                trace_vote(state, message, Refusal.HAS_LEADER)
                return False  # Ignore the candidate, and its term, while there is a leader (§4.2.3).
            case AppendRequest() | HeartbeatRequest() | InstallSnapshot():
                self.change_role(ToFollower(message.term, message.sender, cause=Loss.LATER_TERM, by=message.sender))
            case _:
                self.change_role(ToFollower(message.term, cause=Loss.LATER_TERM, by=message.sender))
        return True

    def _on_lower_term(self, message: Message) -> None:
        """Handle a message with an earlier term. Most requests get a response, and most responses are ignored."""
        state = self.state
        match message:
            case AppendRequest() | HeartbeatRequest() | InstallSnapshot():
                refuse_stale_leader(state, message)
            case PreVoteRequest() | VoteRequest():
                self._dispatch(message)  # The handler refuses the request, and responds with the current term.
            case ProposeRequest() | ReadIndexRequest():
                self._dispatch(message)  # Forwarded requests are valid in any term.
            case PreVoteResponse(granted=False) if isinstance(self.role, PreCandidate):
                self._dispatch(message)  # The voter refused because it has a leader in a lower term.
            case ProposeRejected():
                state.outbox.proposals_rejected = True
            case _:
                pass

    def _dispatch(self, message: Message) -> None:
        """Answer the messages that every role treats alike, and pass the others to the current role."""
        state = self.state
        match message:
            case AppendResponse() | HeartbeatResponse():  # The most frequent messages to a leader come first.
                pass
            case AppendRequest() | HeartbeatRequest() | InstallSnapshot():
                if state.leader != message.sender:
                    if state.leader != NO_NODE:
                        raise LogConflictError(f"{state.leader:x} and {message.sender:x} both lead term {state.term}")
                    cause = Loss.LEADER_FOUND
                    self.change_role(ToFollower(message.term, message.sender, cause=cause, by=message.sender))
            case PreVoteRequest():
                if answer_pre_vote(state, message) and isinstance(self.role, PreCandidate):
                    self.role.pre_vote_granted(state, message.sender)
                return
            case VoteRequest():
                if answer_vote(state, message):
                    state.vote = message.sender
                    state.election_elapsed_ticks = 0
                return
            case ProposeRequest() | ReadIndexRequest() if not isinstance(self.role, Leader):
                refuse_request(state, message)
                return
            case _:
                pass
        if (transition := self.role.step(state, message)) is not None:
            self.change_role(transition)

    # Roles

    @property
    def soft_state(self) -> SoftState:
        state = self.state
        return SoftState(state.leader, self.role.name, state.term, is_cut_off=state.connectivity.is_cut_off)

    def change_role(self, transition: Transition | None) -> None:
        if transition is None:
            return
        while transition is not None:
            transition = self._execute(transition)
        self.state.outbox.soft_state = self.soft_state

    def _execute(self, transition: Transition) -> Transition | None:
        state = self.state
        match transition:
            case ToFollower(term, leader, cause, by):
                if not isinstance(self.role, Follower):
                    state.trace(SteppedDown(self.role.name.value, state.term, cause, by, term))
                self._become_follower(term, leader)
                return None
            case _ if (state.log.last_term, state.log.last_index) < state.required_log:
                state.election_elapsed_ticks = 0
                return ToFollower(state.term)
            case ToPreCandidate():
                assert state.may_campaign, f"{state.node_id} campaigns but is not a voter"
                self._note_campaign(state.term + 1, self._cause_of_pre_votes())
                role = self._enter(PreCandidate())
                self._start_campaign_clock(after_pre_vote=True)
                return role.start(state)
            case ToCandidate(leadership_transfer, is_tied):
                assert state.may_campaign, f"{state.node_id} campaigns but is not a voter"
                self._note_campaign(state.term + 1, self._cause_of_votes(transition))
                candidate = self._enter(Candidate(is_tied=is_tied))
                state.term += 1
                state.vote = state.node_id
                self._start_campaign_clock()
                candidate.start(state, leadership_transfer=leadership_transfer)
                return None  # This node's own vote counts only after it was saved.
            case ToLeader(half):
                assert isinstance(self.role, Candidate), f"a {self.role.name.value} cannot become leader"
                assert state.vote == state.node_id, f"leader in term {state.term} voted for {state.vote}"
                state.leader = state.node_id
                state.leader_gone = False  # This flag describes the previous leader.
                self._enter(Leader(state, half))
                return None

    def _become_follower(self, term: int, leader: NodeId) -> None:
        state = self.state
        assert term >= state.term, f"term {term} after {state.term}"
        after_pre_vote = isinstance(self.role, PreCandidate) and term == state.term
        waits_already = isinstance(self.role, Follower) and term == state.term and state.leader == NO_NODE
        if not waits_already:
            if isinstance(self.role, Leader):
                # A leader does not run the election timer, so restart it.
                state.election_elapsed_ticks = 0
            self._enter(Follower())
        if term > state.term:
            state.term = term
            state.vote = NO_NODE
        state.leader = leader
        if leader != NO_NODE or not waits_already:
            state.draw_election_timeout(after_pre_vote=after_pre_vote)

    def _cause_of_pre_votes(self) -> Cause:
        if self.state.leader_gone:
            return Cause.LEADER_GONE
        return Cause.SILENCE if self.state.election_timed_out else Cause.REQUESTED

    def _cause_of_votes(self, transition: ToCandidate) -> Cause:
        if transition.is_tied:
            return Cause.TIE
        return Cause.TRANSFER if transition.leadership_transfer else Cause.PRE_VOTES

    def _note_campaign(self, term: int, cause: Cause) -> None:
        state = self.state
        is_pre_vote = cause not in (Cause.TRANSFER, Cause.PRE_VOTES, Cause.TIE)
        state.trace(Campaigned(term, is_pre_vote, cause, state.leader, state.election_elapsed_ticks))

    def _start_campaign_clock(self, *, after_pre_vote: bool = False) -> None:
        self.state.leader = NO_NODE
        self.state.election_elapsed_ticks = 0
        self.state.draw_election_timeout(after_pre_vote=after_pre_vote)

    def _enter(self, role: _T) -> _T:
        assert isinstance(role, Follower | PreCandidate | Candidate | Leader)
        self.role.leave(self.state)
        self.role = role
        return role
