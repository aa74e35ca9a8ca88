"""Timeouts follow the round trip, and a large message that is still arriving is a sign of life.

A `Group` (made by `cluster`) has Raft cores without I/O, and `settle` delivers their messages until none is left.
"""

from __future__ import annotations

from raftkv.raft import AppendRequest, HeartbeatResponse, Resigned, RoleName
from raftkv.raft.election_timeout import ROUND_TRIPS_IN_TIMEOUT
from raftkv.raft.messages import ReadIndexRequest
from raftkv.raft.replication import PROBE_BYTES_MAX
from tests.raft.cluster import cluster

TIMEOUT_TICKS = 30


def test_no_node_times_out_while_large_messages_make_progress() -> None:
    group = cluster(3).elect(1).isolate(1)

    for _ in range(5 * TIMEOUT_TICKS):
        for follower in (2, 3):
            group[1].message_progressed(follower)
            group[follower].message_progressed(1)
        group.tick()

    assert [(group[node].leader, group[node].term) for node in (1, 2, 3)] == [(1, 1)] * 3


def test_a_large_message_of_another_follower_does_not_delay_an_election() -> None:
    group = cluster(3).elect(1).isolate(1)

    for _ in range(2 * TIMEOUT_TICKS):
        group[2].message_progressed(3)
        group[3].message_progressed(2)
        group.tick()

    assert group.leader.term == 2


def test_a_large_message_of_a_resigned_leader_does_not_delay_an_election() -> None:
    group = cluster(3).elect(1).isolate(1)

    for follower in (2, 3):
        group[follower].step(Resigned(sender=1, receiver=follower, term=1))
        group[follower].message_progressed(1)
    group.settle()

    assert group[2].role is RoleName.LEADER


def test_the_election_timeout_follows_a_long_round_trip() -> None:
    group = cluster(3).elect(1).isolate(1)
    for node in (1, 2, 3):
        group[node].set_round_trip(40)

    group.tick(ROUND_TRIPS_IN_TIMEOUT * 40 - 1)
    assert [group[node].leader for node in (1, 2, 3)] == [1, 1, 1]

    group.tick(40)
    assert group.leader.term == 2


def test_the_configured_timeout_returns_with_a_short_round_trip() -> None:
    group = cluster(3).elect(1).isolate(1)
    for node in (1, 2, 3):
        group[node].set_round_trip(40)
        group[node].set_round_trip(3)

    group.tick(TIMEOUT_TICKS + 6)

    assert group.leader.term == 2


def test_a_returning_follower_gets_large_entries_only_once() -> None:
    group = cluster(3).elect(1).isolate(2)
    group[1].peer_unreachable(2)
    group.propose(1, "x" * PROBE_BYTES_MAX).settle().heal()
    group.sent.clear()

    for _ in range(5):  # The follower answers heartbeats, while the probes are still under way.
        group[1].step(HeartbeatResponse(sender=2, receiver=1, term=1))
        group.run_node(1)
    group.settle()

    assert sum(len(message.entries) for message in group.sent if isinstance(message, AppendRequest)) == 1
    assert group[2].last_index == group[1].last_index


def test_reads_do_not_wait_for_a_remote_follower_that_reads_too() -> None:
    group = cluster(3).elect(1).isolate(2)
    group[1].set_remote(frozenset({2}))

    group[1].step(ReadIndexRequest(sender=2, receiver=1, term=1, context=7))
    group[1].read_index(8)

    assert 3 in {message.receiver for message in group[1].ready().messages}


def test_a_leader_hands_over_to_a_near_voter() -> None:
    group = cluster(3).elect(1)
    group[1].set_remote(frozenset({2}))

    group[1].transfer_leadership()

    assert group.settle().leader.node_id == 3
