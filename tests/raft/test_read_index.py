"""ReadIndex (dissertation §6.4).

docs/glossary.md explains *tie-breaker*. A `Group` (made by `cluster`) has Raft cores without I/O, and `settle`
delivers their messages until none is left. `3@2` is the entry with index 3 and term 2.
"""

from __future__ import annotations

import pytest

from raftkv.raft import (
    HeartbeatRequest,
    HeartbeatResponse,
    PreVoteRequest,
    ReadIndexRequest,
    ReadIndexResponse,
    ReadState,
    RoleName,
    VoteRequest,
)
from raftkv.raft.tie_breaker import TieBreakerRecord
from tests.raft.cluster import Group, change, cluster, voters


def test_simultaneous_reads_share_one_heartbeat_round() -> None:
    group = cluster(3).elect(1)
    for context in (1, 2, 3):
        group[1].read_index(context)
    beats = [m for m in group[1].ready().messages if isinstance(m, HeartbeatRequest)]
    assert [(m.receiver, m.read_round) for m in beats] == [(2, 1)], "with the leader itself, one more is a quorum"

    group[1].step(HeartbeatResponse(sender=2, receiver=1, term=1, read_round=1))

    assert group[1].ready().read_states == (ReadState(1, 1), ReadState(2, 1), ReadState(3, 1))


def beats_of(group: Group, leader: int) -> list[int]:
    return [m.receiver for m in group[leader].ready().messages if isinstance(m, HeartbeatRequest)]


def test_the_same_followers_confirm_successive_reads() -> None:
    group = cluster(3).elect(1)
    group.isolate(2)
    group[1].read_index(1)
    group.settle().tick(2).settle()
    group.heal()

    group[1].read_index(2)

    assert beats_of(group, 1) == [3]


def test_a_follower_that_requests_a_read_gets_the_commit_index_with_its_heartbeat() -> None:
    group = cluster(5).elect(1)
    group[1].step(ReadIndexRequest(sender=5, receiver=1, term=1, context=9))

    assert beats_of(group, 1) == [2, 5]


@pytest.mark.parametrize(("count", "messages"), [(2, 2), (3, 2), (4, 6), (5, 6)])
def test_a_follower_read_takes_two_messages_if_leader_and_follower_are_a_quorum(count: int, messages: int) -> None:
    group = cluster(count).elect(1)
    group.sent.clear()

    group[2].read_index(5)
    group.settle()

    assert (group.nodes[2].reads, len(group.sent)) == ({5: 1}, messages)


def is_answered_at_once(group: Group, *, sender: int, term: int = 1) -> bool:
    group[1].step(ReadIndexRequest(sender=sender, receiver=1, term=term, context=9))
    return any(isinstance(message, ReadIndexResponse) for message in group[1].ready().messages)


@pytest.mark.parametrize(("sender", "term"), [(4, 1), (7, 1), (2, 0)], ids=["learner", "stranger", "earlier term"])
def test_only_the_read_request_of_a_voter_in_the_same_term_confirms_itself(sender: int, term: int) -> None:
    assert not is_answered_at_once(
        cluster(4, membership=voters(1, 2, 3, learners=[4])).elect(1), sender=sender, term=term
    )


def test_a_read_request_in_a_joint_configuration_needs_both_majorities() -> None:
    group = cluster(4, membership=voters(1, 2, 3, learners=[4])).elect(1)
    group[1].propose_membership(change(1, 2, 4), b"")

    assert [node for node in (2, 3, 4) if is_answered_at_once(group, sender=node)] == [2]


def test_the_tie_breaker_does_not_complete_the_quorum_of_a_read_request() -> None:
    assert not is_answered_at_once(cluster(4).use_record(TieBreakerRecord(0)).elect(1), sender=2)


def test_a_repeated_read_request_confirms_no_later_read_of_a_deposed_leader() -> None:
    group = cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).elect(1)
    group[2].read_index(1)
    (delayed,) = group.take(ReadIndexRequest)
    group.isolate(1).tick(60, nodes=[2, 3])
    group[1].read_index(2)

    for _ in range(2):
        group[1].step(delayed)
        group.settle()

    assert (group[1].role, group.nodes[1].reads) == (RoleName.LEADER, {})


def test_all_followers_are_asked_if_a_chosen_one_does_not_respond() -> None:
    group = cluster(3, election_timeout_ticks=50, heartbeat_interval_ticks=20).elect(1)
    group[1].read_index(1)
    assert beats_of(group, 1) == [2]

    group[1].tick()
    assert beats_of(group, 1) == []
    group[1].tick()

    assert beats_of(group, 1) == [2, 3]


def test_a_response_to_an_older_heartbeat_confirms_no_read() -> None:
    """Bug 27 of the known-bugs list: ReadIndex confirmed by replies to older heartbeats."""
    group = cluster(3).elect(1)
    group[1].read_index(1)
    group[1].ready()
    group[1].read_index(2)
    group[1].ready()

    group[1].step(HeartbeatResponse(sender=2, receiver=1, term=1, read_round=1))
    assert group[1].ready().read_states == (ReadState(1, 1),)
    group[1].step(HeartbeatResponse(sender=3, receiver=1, term=1, read_round=0))
    group[1].step(HeartbeatResponse(sender=3, receiver=1, term=0, read_round=2))
    assert group[1].ready().read_states == ()
    group[1].step(HeartbeatResponse(sender=3, receiver=1, term=1, read_round=2))
    assert group[1].ready().read_states == (ReadState(2, 1),)


def test_reads_wait_for_a_commit_in_the_leaders_own_term() -> None:
    """Bug 26 of the known-bugs list: ReadIndex before the first commit of the term."""
    group = cluster(3, logs={1: "1@1 2@1", 2: "1@1 2@1"})
    group[1].campaign()
    for kind in (PreVoteRequest, VoteRequest):
        for request in group.take(kind):
            group.deliver(request)
        group.run_node(2)
        messages, group.network = group.network, []
        for message in messages:
            group.deliver(message)
    assert (group[1].role, group[1].commit_index) == (RoleName.LEADER, 0)
    group[1].read_index(7)
    group.run_node(1)
    for _ in range(5):
        group[1].tick()
        group[1].step(HeartbeatResponse(sender=2, receiver=1, term=2, read_round=0))
    group.run_node(1)
    assert group.nodes[1].reads == {}
    assert not is_answered_at_once(group, sender=2, term=2)

    group.settle()

    assert group.nodes[1].reads == {7: 3}


def test_a_follower_reads_through_its_leader() -> None:
    group = cluster(3).elect(1)
    group.propose(1, "a").settle()
    group[2].read_index(5)
    group.settle()

    assert group.nodes[2].reads == {5: 2}


def test_a_deposed_leader_confirms_no_read() -> None:
    """Bug 29 of the known-bugs list: stale read from a deposed leader or a node replaying."""
    group = cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).elect(1).isolate(1)
    group.tick(60, nodes=[2, 3])
    group.propose(group.leader.node_id, "new").settle()
    assert group[1].role is RoleName.LEADER  # It has slept all the while.
    group[1].read_index(1)
    group.settle()
    assert group.nodes[1].reads == {}

    group.heal().tick(3)

    assert group.nodes[1].reads == {1: None}


def test_a_read_without_a_leader_fails_at_once() -> None:
    group = cluster(3)
    group[1].read_index(1)
    assert group[1].ready().read_states == (ReadState(1, None),)
    group[1].campaign()
    group[1].read_index(2)

    assert group[1].ready().read_states == (ReadState(2, None),)


def test_a_lost_read_request_fails_after_an_election_timeout() -> None:
    group = cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).elect(1).cut((2, 1))
    group[2].read_index(1)
    group.tick(9, nodes=[2])
    assert group.nodes[2].reads == {}

    group.tick(1, nodes=[2])

    assert group.nodes[2].reads == {1: None}


def test_a_read_fails_when_its_leader_is_lost() -> None:
    group = cluster(3).elect(1).cut((2, 1))
    group[2].read_index(1)
    group.settle()
    group.heal()
    group[1].transfer_leadership(3)
    group.settle()

    assert group.nodes[2].reads == {1: None}


def test_a_follower_rejects_forwarded_reads() -> None:
    group = cluster(3).elect(1)
    group[2].step(ReadIndexRequest(sender=3, receiver=2, term=1, context=9))

    assert group[2].ready().messages == (ReadIndexResponse(sender=2, receiver=3, term=1, context=9, rejected=True),)


def test_duplicated_read_responses_are_reported_once() -> None:
    group = cluster(3).elect(1)
    group[2].read_index(5)
    answer = ReadIndexResponse(sender=1, receiver=2, term=1, context=5, index=1)
    for _ in range(3):
        group[2].step(answer)
    group[2].step(ReadIndexResponse(sender=1, receiver=2, term=1, context=6, index=1))

    assert group[2].ready().read_states == (ReadState(5, 1),)


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_reads_work_in_clusters_of_every_size(count: int) -> None:
    group = cluster(count).elect(1)
    group[1].read_index(3)
    group.settle()

    assert group.nodes[1].reads == {3: 1}


def test_confirming_a_read_appends_nothing() -> None:
    group = cluster(3).elect(1)
    group[1].read_index(3)
    group.settle()

    assert group[1].last_index == 1


def test_a_read_waiting_for_a_removed_voter_is_confirmed_without_it() -> None:
    """A smaller quorum may already have responded (bug 38 of the known-bugs list, for reads). Without a new count the
    read is never answered.
    """
    group = cluster(3).elect(1)
    group[1].propose_membership(change(1), b"")
    group[1].read_index(5)
    for request in group.take(HeartbeatRequest):
        assert request.read_round  # Both other voters are asked, and do not receive it.
    assert group.nodes[1].reads == {}

    group.settle()

    assert group.nodes[1].reads == {5: 1}
