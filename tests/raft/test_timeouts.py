"""The length of the election timeout, and the order in which the successors (the other voters) campaign.

A `Group` (made by `cluster`) has Raft cores without I/O, and `settle` delivers their messages until none is left.
"""

from __future__ import annotations

import itertools

import pytest

from raftkv.raft import Resigned, RoleName
from raftkv.raft.election_timeout import GAPS_IN_TIMEOUT, STRETCH_MAX, WINDOW_TIMEOUTS, ElectionTimeout
from tests.raft.cluster import Group, cluster

TIMEOUT_TICKS = 30
LIMITS = {"election_timeout_ticks": TIMEOUT_TICKS, "heartbeat_interval_ticks": 5}


def ticks_to_a_leader(group: Group, *, other_than: int, ticks_max: int) -> int:
    for tick in range(1, ticks_max + 1):
        group.tick(nodes=[node for node in group.up if node != other_than])
        for node in group.up:
            if node != other_than and group[node].role is RoleName.LEADER:
                return tick
    raise AssertionError(f"nobody leads after {ticks_max} ticks")


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("count", [3, 5])
def test_a_silent_leader_is_replaced_after_one_timeout_and_one_election(count: int, seed: int) -> None:
    group = cluster(count, seed=seed, **LIMITS).elect(1).tick(10)
    term = group[1].term
    group.isolate(1)

    ticks = ticks_to_a_leader(group, other_than=1, ticks_max=2 * TIMEOUT_TICKS)

    assert TIMEOUT_TICKS - 5 <= ticks <= TIMEOUT_TICKS + 6
    assert group.leader.term == term + 1


@pytest.mark.parametrize("seed", range(10))
def test_the_second_successor_campaigns_if_the_first_has_failed(seed: int) -> None:
    group = cluster(5, seed=seed, **LIMITS).elect(1).tick(10)
    group.isolate(1).isolate(2)

    ticks = ticks_to_a_leader(group, other_than=1, ticks_max=2 * TIMEOUT_TICKS)

    assert ticks <= TIMEOUT_TICKS + 12
    assert group[3].role is RoleName.LEADER


def test_successors_campaign_far_enough_apart_for_an_election() -> None:
    """Candidates that all took the first turn would split the votes again and again."""
    group = cluster(5, **LIMITS).elect(1).tick(1).isolate(1, 2, 3, 4, 5)
    campaigns = {}
    for node in (2, 3, 4, 5):
        group.isolate(node)
    for tick in range(3 * TIMEOUT_TICKS):
        group.tick()
        for node in (2, 3, 4, 5):
            if group[node].role is RoleName.PRE_CANDIDATE:
                campaigns.setdefault(node, tick)

    assert list(campaigns) == [2, 3, 4, 5]
    turns = list(campaigns.values())
    assert all(later - earlier >= 3 for earlier, later in itertools.pairwise(turns))


def test_a_resigned_leader_is_replaced_at_once() -> None:
    """It hears nobody and is heard: CheckQuorum deposes it, and it says so."""
    group = cluster(3, **LIMITS).elect(1).tick(10)
    group.cut((2, 1), (3, 1))
    group.tick(TIMEOUT_TICKS + 1)

    assert group[1].role is not RoleName.LEADER
    assert group[2].role is RoleName.LEADER
    assert group[2].term == 2
    assert group[3].leader == 2


def test_a_resignation_from_a_follower_is_ignored() -> None:
    group = cluster(3, **LIMITS).elect(1).tick(10)
    group[2].step(Resigned(sender=3, receiver=2, term=1))
    group[2].step(Resigned(sender=1, receiver=2, term=0))
    group.tick(10)

    assert (group[1].role, group[1].term) == (RoleName.LEADER, 1)


def test_a_bridge_partition_keeps_leader_and_term() -> None:
    """1 leads, 2 does not hear it, 3 hears both: 3 keeps to its leader, however often 2 asks."""
    group = cluster(3, **LIMITS).elect(1).tick(10)
    group.cut((1, 2), (2, 1)).tick(20 * TIMEOUT_TICKS)
    assert group[2].is_cut_off
    assert not group[1].is_cut_off

    group.heal().tick(20 * TIMEOUT_TICKS)

    assert (group[1].role, group[1].term) == (RoleName.LEADER, 1)
    assert not group[2].is_cut_off


def test_a_partitioned_node_returns_without_raising_the_term() -> None:
    for cut in ([(1, 2), (1, 3)], [(2, 1), (3, 1)], [(1, 2), (1, 3), (2, 1), (3, 1)]):
        group = cluster(3, **LIMITS).elect(1).tick(10)
        group.cut(*cut).tick(10 * TIMEOUT_TICKS)
        leader = group.leader
        assert leader.term == 2

        group.heal().tick(10 * TIMEOUT_TICKS)

        assert (leader.role, leader.term) == (RoleName.LEADER, 2)
        assert group[1].leader == leader.node_id


def test_two_missed_heartbeats_do_not_lengthen_the_timeout() -> None:
    timeout = ElectionTimeout(TIMEOUT_TICKS)
    timeout.record_silence(15)

    assert timeout.timeout_ticks == TIMEOUT_TICKS


def test_a_leader_that_returns_after_a_silence_lengthens_the_timeout() -> None:
    timeout = ElectionTimeout(TIMEOUT_TICKS)
    timeout.record_silence(22)

    assert timeout.timeout_ticks == 22 * GAPS_IN_TIMEOUT


def test_the_election_timeout_has_a_maximum() -> None:
    timeout = ElectionTimeout(TIMEOUT_TICKS)
    timeout.record_silence(STRETCH_MAX * TIMEOUT_TICKS)

    assert timeout.timeout_ticks == STRETCH_MAX * TIMEOUT_TICKS


def test_a_silence_above_the_maximum_does_not_lengthen_the_timeout() -> None:
    timeout = ElectionTimeout(TIMEOUT_TICKS)
    timeout.record_silence(STRETCH_MAX * TIMEOUT_TICKS + 1)

    assert timeout.timeout_ticks == TIMEOUT_TICKS


def test_old_silences_expire() -> None:
    timeout = ElectionTimeout(TIMEOUT_TICKS)
    timeout.record_silence(25)
    for _ in range(2 * WINDOW_TIMEOUTS * TIMEOUT_TICKS - 1):
        timeout.tick()
    assert timeout.timeout_ticks == 50

    timeout.tick()

    assert timeout.timeout_ticks == TIMEOUT_TICKS


def test_late_heartbeats_lengthen_a_followers_timeout_and_lease() -> None:
    group = cluster(3, **LIMITS).elect(1).tick(10)
    group.cut((1, 2)).tick(25, nodes=[1, 2])  # Node 2 hears its leader again before its timeout is over.
    group.heal().tick(5)
    group.isolate(1)

    ticks = ticks_to_a_leader(group, other_than=1, ticks_max=4 * TIMEOUT_TICKS)

    assert ticks > TIMEOUT_TICKS + 6
    assert group.leader.term == 2


def test_a_stalled_leader_sends_its_overdue_heartbeat_at_once() -> None:
    group = cluster(3, **LIMITS).elect(1).tick(5)
    group.sent.clear()

    group[1].ticks_missed(4)
    group.tick(nodes=[1])

    assert [type(message).__name__ for message in group.sent if message.sender == 1].count("HeartbeatRequest") == 2


def test_several_ticks_may_pass_at_once_while_nothing_is_due() -> None:
    single, joined = (cluster(3, seed=1, **LIMITS).elect(1) for _ in range(2))

    for step in range(60):
        if step == 30:  # The leader falls silent, and another node takes over.
            single.isolate(1), joined.isolate(1)
        ticks = min(joined[node].spare_ticks for node in joined.up)
        for node in joined.up:
            joined[node].tick(ticks)
            for _ in range(ticks):
                single[node].tick()
        assert joined.settle().sent == single.settle().sent

    assert joined.leader.node_id != 1


def test_a_follower_sleeps_longer_than_until_the_next_heartbeat() -> None:
    """Otherwise its timer would wake it shortly before each heartbeat does."""
    group = cluster(3, **LIMITS).elect(1).tick(10)

    assert group[2].spare_ticks > LIMITS["heartbeat_interval_ticks"] + 1
