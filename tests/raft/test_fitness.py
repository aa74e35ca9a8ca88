"""An unhealthy leader transfers leadership to a healthier follower, and stays if all are alike.

A `Group` (made by `cluster`) has Raft cores without I/O, and `settle` delivers their messages until none is left.
"""

from __future__ import annotations

import pytest

from raftkv.raft import RoleName, TimeoutNow
from tests.raft.cluster import Group, cluster

LIMITS = {"election_timeout_ticks": 30, "heartbeat_interval_ticks": 5}


def led_by_one(count: int = 3) -> Group:
    group = cluster(count, **LIMITS).elect(1).tick(10)
    return group.propose(1, "a").settle()


def test_an_unhealthy_leader_transfers_leadership() -> None:
    group = led_by_one()
    group[1].set_severity(2)
    group.tick(15)

    assert group[1].role is RoleName.FOLLOWER
    assert (group.leader.node_id, group.leader.term) == (2, 2)


def test_an_unhealthy_leader_chooses_the_healthiest_follower() -> None:
    group = led_by_one(5)
    for node, severity in {1: 3, 2: 2, 3: 1, 4: 0, 5: 2}.items():
        group[node].set_severity(severity)
    group.tick(15)

    assert group.leader.node_id == 4


def test_an_unhealthy_leader_waits_for_health_reports_of_all_followers() -> None:
    """A disk that all share hangs: the leader notices first."""
    group = led_by_one()
    group[1].set_severity(2)
    group.tick(8)
    for node in (2, 3):
        group[node].set_severity(2)
    group.tick(200)

    assert (group.leader.node_id, group.leader.term) == (1, 1)


@pytest.mark.parametrize("severities", [{1: 2, 2: 2, 3: 2}, {1: 1, 2: 3, 3: 3}])
def test_an_unhealthy_leader_stays_if_no_follower_is_healthier(severities: dict[int, int]) -> None:
    group = led_by_one()
    for node, severity in severities.items():
        group[node].set_severity(severity)
    group.tick(200)

    assert (group.leader.node_id, group.leader.term) == (1, 1)
    group.propose(1, "b").settle()
    assert group.nodes[2].commands() == ["a", "b"]


def test_leadership_is_not_transferred_to_an_unreachable_follower() -> None:
    group = led_by_one()
    group[1].set_severity(2)
    group[2].set_severity(2)
    group.isolate(3).tick(200)

    assert group[1].role is RoleName.LEADER


def test_an_unhealthy_leader_resigns_if_the_transfer_fails() -> None:
    """The order to campaign is lost again and again: then anybody may succeed it."""
    group = led_by_one()
    group[1].set_severity(2)
    for _ in range(100):
        group.take(TimeoutNow)
        for node in group.up:
            group[node].tick()
        group.take(TimeoutNow)
        for message in group.network:
            group.deliver(message)
        group.network.clear()
        if group[1].role is not RoleName.LEADER:
            break
    group.settle().tick(10)

    assert group[1].role is not RoleName.LEADER
    assert group.leader.node_id in (2, 3)


def test_an_unhealthy_leader_without_a_healthier_follower_accepts_writes() -> None:
    group = led_by_one()
    for node in (1, 2, 3):
        group[node].set_severity(1)
    group.tick(50)
    group.propose(1, "b").settle()

    assert group.nodes[1].commands() == ["a", "b"]


def test_an_unhealthy_follower_campaigns_last() -> None:
    group = led_by_one()
    group[2].set_severity(2)
    group.tick(5)
    group.isolate(1).tick(60)

    assert group.leader.node_id == 3


def test_unhealthy_nodes_elect_a_leader() -> None:
    group = led_by_one()
    for node in (2, 3):
        group[node].set_severity(3)
    group.isolate(1).tick(150)

    assert group.leader.node_id in (2, 3)
    assert group.leader.term == 2


def test_a_leader_that_recovers_keeps_its_leadership() -> None:
    """Leadership does not go back by itself."""
    group = led_by_one()
    group[1].set_severity(2)
    group.tick(15)
    group[1].set_severity(0)
    group.tick(200)

    assert (group.leader.node_id, group.leader.term) == (2, 2)


def test_a_transfer_without_a_target_chooses_the_healthiest_follower() -> None:
    group = led_by_one()
    group[2].set_severity(1)
    group.tick(10)
    group[1].transfer_leadership()
    group.settle()

    assert group.leader.node_id == 3
