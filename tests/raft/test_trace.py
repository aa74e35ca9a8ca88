"""The trace events in which the Raft core records its decisions and their reasons.

A `Group` (made by `cluster`) has Raft cores without I/O, and `settle` delivers their messages until none is left.
`3@2` is the entry with index 3 and term 2.
"""

from __future__ import annotations

from raftkv.raft import RoleName
from raftkv.raft.trace import (
    Campaigned,
    Cause,
    LeaderResigned,
    Loss,
    Refusal,
    SteppedDown,
    TraceEvent,
    TransferBegun,
    TransferGivenUp,
    VoteAnswered,
    VoteCounted,
)
from tests.raft.cluster import Group, change, cluster


def observed(group: Group) -> dict[int, list[TraceEvent]]:
    trace: dict[int, list[TraceEvent]] = {node: [] for node in group.nodes}
    group.observe = lambda node, ready: trace[node.raft.node_id].extend(ready.trace)
    return trace


def only(trace: list[TraceEvent], kind: type[TraceEvent]) -> list[TraceEvent]:
    return [notice for notice in trace if isinstance(notice, kind)]


def test_the_trace_of_an_election_has_requests_answers_and_counts() -> None:
    group = cluster(3)
    trace = observed(group)

    group.elect(1)

    asked = [(n.term, n.is_pre_vote, n.cause) for n in only(trace[1], Campaigned)]
    assert asked == [(1, True, Cause.REQUESTED), (1, False, Cause.PRE_VOTES)]
    assert only(trace[2], VoteAnswered)[-1].refusal is None
    assert {(n.voter, n.is_pre_vote, n.is_granted) for n in only(trace[1], VoteCounted)} >= {(2, True, True)}


def test_the_trace_of_a_campaign_has_the_leader_and_its_silence() -> None:
    group = cluster(3).elect(1)
    trace = observed(group)
    group.crash(1)

    while group[2].role is not RoleName.LEADER and group[3].role is not RoleName.LEADER:
        group.tick()

    first = next(n for node in (2, 3) for n in only(trace[node], Campaigned))
    assert (first.cause, first.leader) == (Cause.SILENCE, 1)
    assert first.silent_ticks >= group.nodes[2].config.election_timeout_ticks


def test_the_trace_has_the_leaders_death_as_cause() -> None:
    group = cluster(3).elect(1)
    trace = observed(group)
    group.crash(1)

    for node in (2, 3):
        group[node].leader_gone()
    group[2].campaign()
    group.settle()

    assert only(trace[2], Campaigned)[0].cause is Cause.LEADER_GONE


def test_the_trace_of_a_refusal_has_the_leader() -> None:
    group = cluster(3).elect(1)
    trace = observed(group)

    group[3].campaign()
    group.settle()

    answer = only(trace[2], VoteAnswered)[0]
    assert (answer.candidate, answer.is_pre_vote, answer.refusal) == (3, True, Refusal.HAS_LEADER)
    assert answer.leader == 1


def test_the_trace_of_a_refused_log_has_both_positions() -> None:
    group = cluster(3, logs={1: "1@1", 2: "1@1 2@1", 3: "1@1 2@1"})
    trace = observed(group)

    group[1].campaign()
    group.settle()

    answer = only(trace[2], VoteAnswered)[0]
    assert answer.refusal is Refusal.LOG_BEHIND
    assert (answer.candidate_last, answer.own_last) == ((1, 1), (2, 1))


def test_the_trace_has_the_lost_quorum_as_cause() -> None:
    group = cluster(3).elect(1)
    trace = observed(group)
    group.isolate(1)

    while group[1].role is RoleName.LEADER:
        group.tick(nodes=[1])

    (stepped_down,) = only(trace[1], SteppedDown)
    assert (stepped_down.role, stepped_down.term, stepped_down.cause) == ("leader", 1, Loss.NO_QUORUM)


def test_the_trace_names_the_node_with_the_later_term() -> None:
    group = cluster(3).elect(1)
    group.isolate(1)
    group[2].leader_gone()
    group[3].leader_gone()
    group[2].campaign()
    group.settle()
    trace = observed(group)

    group.heal()
    group.tick(group.nodes[1].config.heartbeat_interval_ticks)

    stepped_down = only(trace[1], SteppedDown)[0]
    assert (stepped_down.cause, stepped_down.term, stepped_down.later_term) == (Loss.LATER_TERM, 1, 2)
    assert stepped_down.by in (2, 3)


def test_followers_trace_a_resignation() -> None:
    group = cluster(3).elect(1)
    group.cut((2, 1), (3, 1))
    trace = observed(group)

    while group[1].role is RoleName.LEADER:
        group.tick()

    assert LeaderResigned(1) in [*trace[2], *trace[3]]


def test_the_trace_has_the_start_and_the_failure_of_a_transfer() -> None:
    group = cluster(3).elect(1)
    trace = observed(group)
    group.cut((1, 2))

    group[1].transfer_leadership(2)
    group.settle()
    while group[1].role is RoleName.LEADER and TransferGivenUp(2) not in trace[1]:
        group.tick()

    assert only(trace[1], TransferBegun) == [TransferBegun(2)]
    assert TransferGivenUp(2) in trace[1]


def test_the_trace_has_a_transfer_as_cause() -> None:
    group = cluster(3).elect(1)
    trace = observed(group)

    group[1].transfer_leadership(2)
    group.settle()

    assert group[2].role is RoleName.LEADER
    assert [n.cause for n in only(trace[2], Campaigned)] == [Cause.TRANSFER]


def test_the_trace_has_a_removal_as_cause() -> None:
    group = cluster(3).elect(1)
    trace = observed(group)

    group[1].propose_membership(change(2, 3), b"")
    group.settle()
    group.settle()

    assert Loss.REMOVED in [n.cause for n in only(trace[1], SteppedDown)]
