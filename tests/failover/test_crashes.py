"""Processes that die under load: afterwards every node has every acknowledged write, and the hashes are equal.

`load` keeps writing during its block, and then checks that no acknowledged write is missing. `write` waits for a
number of further writes.
"""

from __future__ import annotations

import pytest

import raftkv
from raftkv.errors import DeadlineExceeded, Unavailable
from raftkv.lab.cluster import probe
from tests.failover.conftest import LONG_TIMEOUT_FLAGS, Start
from tests.failover.load import load, write
from tests.support import wait_for


def test_no_write_is_lost_when_the_leader_is_killed_three_times(start_cluster: Start) -> None:
    cluster = start_cluster()
    with load(cluster) as traffic:
        for _ in range(3):
            leader = cluster.wait_for_leader()
            cluster.kill(leader)
            cluster.wait_for_leader(other_than=leader)
            write(traffic, 100)
            cluster.restart(leader)


@pytest.mark.long
def test_writes_continue_without_a_pause_when_a_follower_is_killed(start_cluster: Start) -> None:
    cluster = start_cluster(*LONG_TIMEOUT_FLAGS)
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        follower = next(name for name in cluster.names if name != leader)
        cluster.kill(follower)
        write(traffic, 300)
        assert cluster.wait_for_leader() == leader
        cluster.restart(follower)


@pytest.mark.long
def test_no_write_is_lost_when_all_nodes_are_killed_at_once(start_cluster: Start) -> None:
    cluster = start_cluster()
    with load(cluster) as traffic:
        for _ in range(2):
            cluster.kill(*cluster.names)
            cluster.restart(*cluster.names)
            cluster.wait_for_leader()
            write(traffic, 100)


@pytest.mark.long
def test_no_write_is_acknowledged_while_two_of_three_nodes_are_dead(start_cluster: Start) -> None:
    cluster = start_cluster()
    with load(cluster):
        first, second, last = cluster.names
        cluster.kill(first, second)
        with raftkv.connect(cluster.endpoint(last)) as kv, pytest.raises((Unavailable, DeadlineExceeded)):
            kv.put("alone", "", timeout=1.0)
        wait_for(lambda: cluster.leader() is None, f"{last} without a quorum stops leading")
        cluster.restart(first)
        cluster.wait_for_leader()
        cluster.restart(second)


@pytest.mark.long
def test_a_restarted_node_catches_up_from_a_snapshot_under_load(start_cluster: Start) -> None:
    """With 50 entries kept in the log, a node that missed many needs a snapshot.

    16 writers produce entries of 16 writes. The log is compacted in steps of 256 entries, behind the state, which is
    committed once a second.
    """
    cluster = start_cluster("--snapshot-count", "50")
    with load(cluster, writers=16) as traffic:
        leader = cluster.wait_for_leader()
        follower = next(name for name in cluster.names if name != leader)
        cluster.kill(follower)
        write(traffic, 20_000)
        cluster.restart(follower)
        write(traffic, 500)
        wait_for(lambda: has_caught_up(cluster.endpoints, follower), f"{follower} catches up")
    assert any("installing a snapshot" in line for line in cluster.log_tail(follower, lines=50))


@pytest.mark.long
def test_no_write_fails_when_the_leader_stops(start_cluster: Start) -> None:
    cluster = start_cluster()
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        cluster.stop(leader)
        cluster.wait_for_leader(other_than=leader)
        write(traffic, 200)
        assert traffic.counts.refused == 0
        cluster.restart(leader)
    assert any("handing leadership over" in line for line in cluster.log_tail(leader, lines=50))


def has_caught_up(endpoints: dict[str, str], name: str) -> bool:
    answers = probe.statuses(endpoints)
    applied = {node: answer.applied_index for node, answer in answers.items() if isinstance(answer, probe.NodeAnswer)}
    return name in applied and applied[name] >= max(applied.values()) - 50
