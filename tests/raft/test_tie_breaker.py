"""The tie-breaker: half of the voters continues with the help of a record outside the cluster.

The record stores a term and the half that has won it. A leader *seals* it by storing its term without a half; see
`raftkv.raft.tie_breaker`. A *save* is one write of entries and hard state to the log's disk. A `Group` (made by
`cluster`) has Raft cores without I/O, and `settle` delivers their messages until none is left.
"""

from __future__ import annotations

import pytest

from raftkv.raft import RoleName
from raftkv.raft.tie_breaker import TieBreakerRecord, accepts, seal
from tests.raft.cluster import Group, change, cluster, voters

TICKS = {"election_timeout_ticks": 10, "heartbeat_interval_ticks": 2}
TIMEOUTS_TICKS = 60
"""Enough for any node to notice silence, wait, and ask the record."""


def record(term: int, *half: int) -> TieBreakerRecord:
    return TieBreakerRecord(term, frozenset(half))


def pair(**limits: int) -> Group:
    """Two voters with a sealed record. Node 1 leads term 1."""
    group = cluster(2, **TICKS | limits).elect(1).use_record(record(0))
    assert group.record == record(1)
    return group.tick(5)


@pytest.mark.parametrize("lost", [1, 2])
def test_either_of_two_nodes_continues_with_every_committed_entry(lost: int) -> None:
    group = pair().propose(1, "a").settle().crash(lost)
    left = 3 - lost

    group.tick(TIMEOUTS_TICKS)
    group.propose(left, "b").settle()

    assert group.nodes[left].commands() == ["a", "b"]
    assert group[left].membership == voters(left, learners=[lost])


@pytest.mark.parametrize("lost", [1, 2])
def test_no_tick_passes_if_the_other_process_has_ended(lost: int) -> None:
    group = pair().crash(lost)
    left = 3 - lost

    group[left].peer_stopped(lost)
    group[left].leader_gone()
    group[left].campaign()
    group.settle()

    assert (group[left].role, group[left].term) == (RoleName.LEADER, 2)
    assert group.record == record(2)  # Sealed again.


def test_the_leader_wins_if_the_link_between_two_nodes_is_cut() -> None:
    group = pair().isolate(1)

    group.tick(TIMEOUTS_TICKS)

    assert (group[1].role, group[2].role) == (RoleName.LEADER, RoleName.PRE_CANDIDATE)
    assert group[2].is_cut_off
    assert group[2].term <= group[1].term  # So its return disturbs nobody.


def test_the_lost_node_returns_as_a_learner_and_can_take_over_after_its_promotion() -> None:
    group = pair().isolate(1).tick(TIMEOUTS_TICKS).heal().tick(5)
    term = group[1].term
    assert group[2].membership == voters(1, learners=[2])

    group[1].propose_membership(change(1, 2), b"")
    group.settle().tick(5).crash(1).tick(TIMEOUTS_TICKS)

    assert group.leader.node_id == 2
    assert group.leader.term > term


@pytest.mark.parametrize("left", [1, 2])
def test_either_node_continues_after_both_lost_power_directly_after_a_promotion(left: int) -> None:
    group = pair().isolate(1).tick(TIMEOUTS_TICKS).heal().tick(5)
    group[1].propose_membership(change(1, 2), b"")
    group.settle().crash(1).crash(2)

    group.restart(left).use_record(group.record).tick(TIMEOUTS_TICKS)

    assert group[left].role is RoleName.LEADER


def test_four_voters_survive_the_loss_of_two_and_then_of_one_more() -> None:
    group = cluster(4, **TICKS).elect(1).use_record(record(0)).tick(5)
    group.propose(1, "a").settle().crash(1).crash(2).tick(TIMEOUTS_TICKS)
    assert group.leader.membership == voters(3, 4, learners=[1, 2])

    group.crash(group.leader.node_id).tick(TIMEOUTS_TICKS)

    assert len(group.leader.membership.voters) == 1
    assert group.nodes[group.leader.node_id].commands() == ["a"]


def test_a_leader_of_four_continues_with_its_half_without_a_timeout_of_the_follower() -> None:
    group = cluster(4, **TICKS).elect(1).use_record(record(0)).tick(5).isolate(1, 2)

    group.tick(11, nodes=[1, 2])

    assert group.leader.node_id == 1
    assert group[2].membership == voters(1, 2, learners=[3, 4])


def test_a_leader_continues_without_a_follower_whose_disk_hangs() -> None:
    group = pair()
    group.nodes[2].hold_saves = True

    group.propose(1, "a").tick(TIMEOUTS_TICKS)

    assert group.nodes[1].commands() == ["a"]
    assert group[1].membership == voters(1, learners=[2])


def test_a_transfer_to_a_node_without_a_vote_does_not_hide_a_hanging_disk() -> None:
    group = pair()
    group.nodes[2].hold_saves = True
    group.propose(1, "a")

    for _ in range(TIMEOUTS_TICKS):
        group[1].message_progressed(3)
        group.tick()

    assert group.nodes[1].commands() == ["a"]


def test_nobody_leads_if_the_record_cannot_be_reached() -> None:
    group = pair().crash(1)
    group.record_reachable_by.clear()

    group.tick(TIMEOUTS_TICKS)

    assert group[2].role is not RoleName.LEADER


def test_a_node_that_lacks_entries_of_the_other_half_does_not_take_over() -> None:
    group = pair().isolate(1).tick(TIMEOUTS_TICKS).propose(1, "a").settle()

    group.crash(1).heal().tick(3 * TIMEOUTS_TICKS)

    assert group[2].role is not RoleName.LEADER


def test_a_node_does_not_take_over_while_the_latest_membership_may_be_uncommitted() -> None:
    """Node 1 may have lost the entry that makes node 2 a voter, and may continue alone."""
    group = pair().crash(2).tick(TIMEOUTS_TICKS).restart(2).tick(5)
    group[1].propose_membership(change(1, 2), b"")
    for _ in range(2):
        messages, group.network = group.network, []
        for message in messages:
            group.deliver(message)
        group.run_node(1)
        group.run_node(2)
    assert group[2].membership == voters(1, 2)
    assert group[2].commit_index < group[2].membership_index
    group.network.clear()

    group.crash(1).tick(TIMEOUTS_TICKS)

    assert group[2].role is not RoleName.LEADER


def test_a_node_that_waits_for_the_record_is_elected_as_usual_if_the_other_returns() -> None:
    group = pair()
    group.record_reachable_by.clear()
    group.crash(1).tick(TIMEOUTS_TICKS).restart(1).tick(TIMEOUTS_TICKS)

    assert group.leader.membership == voters(1, 2)


@pytest.mark.parametrize("count", [3, 6])
def test_other_numbers_of_voters_do_not_ask_the_record(count: int) -> None:
    """Two of six voters are a majority of half of them, so the other one could vote for somebody else."""
    group = cluster(count, **TICKS).elect(1).use_record(record(0)).tick(5)

    for lost in range(1, count // 2 + 1):
        group.crash(lost)
    group.crash(count - 1 if count == 3 else 1).tick(TIMEOUTS_TICKS)

    assert all(group[node].role is not RoleName.LEADER for node in group.up)
    assert group.record == record(1)


def test_a_half_waits_for_the_other_one_as_long_as_configured() -> None:
    group = pair(tie_break_wait_ticks=100).crash(1)

    assert group.tick(90)[2].role is not RoleName.LEADER
    assert group.tick(60)[2].role is RoleName.LEADER


def test_the_record_accepts_the_last_winner_and_logs_with_an_entry_of_its_term() -> None:
    wanted = record(5, 1)

    assert accepts(record(4), wanted, last_term=4)
    assert accepts(record(4, 1), wanted, last_term=3)
    assert not accepts(record(4, 2), wanted, last_term=3)
    assert not accepts(record(4), wanted, last_term=3)
    assert not accepts(record(5, 2), wanted, last_term=5)


def test_a_leader_does_not_seal_a_record_of_a_later_term() -> None:
    assert seal(record(4, 1), 5) is not None
    assert seal(record(5, 1), 5) is not None
    assert seal(record(5), 5) is None
    assert seal(record(6, 1), 5) is None


def test_a_restarted_voter_is_waited_for_after_the_death_of_the_leader() -> None:
    group = cluster(4, **TICKS).elect(1).use_record(record(0)).tick(5)
    group[3].peer_stopped(2)
    group[3].peer_connected(2)

    group.crash(1).cut((2, 3))
    for node in (2, 3, 4):
        group[node].peer_stopped(1)
        group[node].leader_gone()
    group[3].campaign()
    group.settle().heal()
    group[3].campaign()
    group.settle()

    assert group.leader.membership == voters(1, 2, 3, 4)


@pytest.mark.parametrize("reader", [1, 2])
def test_two_of_four_continue_if_only_one_of_them_reaches_the_record(reader):
    group = cluster(4, **TICKS).elect(4).use_record(record(0)).tick(5)
    group.record_reachable_by = {reader}
    group.read_record(3 - reader)

    group.crash(3).crash(4).tick(TIMEOUTS_TICKS)

    assert group.leader.node_id == reader
    assert group.leader.membership == voters(1, 2, learners=[3, 4])
