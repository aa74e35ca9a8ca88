"""A follower is impaired if it waits much longer than its leader.

An *impaired* member sends away the clients that will try elsewhere. `raftkv.node.health.waits` defines the *wait*.
"""

from types import SimpleNamespace

import pytest

from raftkv.node.health.health import HealthSample
from raftkv.node.health.waits import START_S, UNANSWERED_KEPT_S, Waits
from raftkv.raft.types import Membership
from raftkv.transport.events import PeerCondition, PeerConnected, PeerLost, RoundTripMeasured
from tests.node.support import peer_table_after

THREE = Membership(frozenset({1, 2, 3}))
CAUSES = {
    "disk": {"log_write_s": 1.5},
    "processor": {"starved_s": 1.5},
    "behind": {"done_index": 9},
    "do not reach": {"unanswered_s": 1.5},
}


def member(*, leader=2, report=True, leader_wait_s=0.0, timeout_s=0.3):
    raft = SimpleNamespace(node_id=1, leader=leader, term=1, last_index=10, commit_index=9, membership=THREE)
    peers = peer_table_after(PeerConnected(2), *[PeerCondition(2, 1, 10, leader_wait_s)] * report)
    waits = Waits(raft, peers, timeout_s=timeout_s)
    waits.received = lambda event: peers.handle(event, 0.0)
    return waits


def trouble(waits, seconds, *, done_index=10, unanswered_s=0.0, round_trip_s=0.0, is_excused=False, **signs):
    waits.received(RoundTripMeasured(2, round_trip_s))
    for _ in range(round(10 * seconds)):
        found = waits.tick(
            0.1, HealthSample(**signs), done_index=done_index, unanswered_s=unanswered_s, is_excused=is_excused
        )
    return found


def run(waits, seconds, **faults):
    return trouble(waits, seconds, **faults).reason


@pytest.mark.parametrize("cause", CAUSES)
def test_a_follower_is_impaired_while_its_fault_lasts(cause):
    waits = member()
    run(waits, 0.1)

    found = trouble(waits, 1.6, **CAUSES[cause])

    assert cause in found.reason
    assert found.waited_s == pytest.approx(1.5, abs=0.11)
    assert not run(waits, 0.1)


def test_a_follower_whose_writes_were_lost_refuses_sooner_if_the_next_ones_are_lost_too():
    waits = member()
    run(waits, 5)
    run(waits, 0.1, unanswered_s=4)

    assert [bool(run(waits, 0.6 * UNANSWERED_KEPT_S)) for _ in range(2)] == [True, False]
    assert trouble(waits, 1, unanswered_s=1.1).waited_s == 4


def test_the_time_of_a_defragmentation_does_not_count_towards_a_refusal():
    waits = member()

    assert trouble(waits, 30, done_index=9, unanswered_s=30, is_excused=True) == ("it is behind the other members", 0)
    assert trouble(waits, 1, done_index=9, unanswered_s=31).waited_s == pytest.approx(1)


@pytest.mark.parametrize("cause", CAUSES)
@pytest.mark.parametrize("others", [{"leader_wait_s": 0.6}, {"report": False}, {"leader": 0}, {"leader": 1}], ids=str)
def test_a_member_is_not_impaired_unless_its_leader_does_much_better(cause, others):
    waits = member(**others)
    run(waits, 0.1)

    assert not run(waits, 1.5, **CAUSES[cause])


def test_a_leader_reports_how_long_it_waits_for_its_quorum():
    waits = member(leader=1)

    run(waits, 2.1, done_index=9)
    run(waits, 1)

    assert waits.reported_wait_s == pytest.approx(2)


def test_a_distant_follower_serves_its_clients():
    assert not run(member(), 10, unanswered_s=1.8, round_trip_s=1.8)


def test_requests_wait_for_a_member_that_has_just_started():
    waits = member()

    assert not run(waits, START_S - 0.5, done_index=0)
    assert "behind" in run(waits, 1, done_index=0)


@pytest.mark.parametrize("timeouts_s", [(10, 0.3, 0.3), (0.3, 10, 0.3), (10, 10, 0.3), (0.3, 10, 10)], ids=str)
def test_only_the_election_timeout_of_a_quorum_extends_the_patience(timeouts_s):
    leader = member(leader=1, timeout_s=timeouts_s[0])
    for node in (2, 3):
        leader.received(PeerCondition(node, 1, 10, member(timeout_s=timeouts_s[node - 1]).reported_wait_s))
    follower = member(leader_wait_s=leader.reported_wait_s, timeout_s=timeouts_s[1])

    assert bool(run(follower, 0.1, log_write_s=20)) == (timeouts_s.count(10) == 1)


def test_a_follower_is_impaired_even_if_the_report_of_a_new_leader_is_stuck():
    waits = member()
    run(waits, 0.1)
    waits.received(PeerCondition(2, 0, 10, 0.3))

    assert run(waits, 0.1, unanswered_s=1.5)


@pytest.mark.parametrize("cause", ["disk", "processor"])
def test_distance_does_not_excuse_a_fault_of_the_host(cause):
    assert cause in run(member(), 0.1, round_trip_s=1.8, **CAUSES[cause])


@pytest.mark.parametrize("leader", [1, 2])
def test_a_starved_member_without_connections_is_impaired_in_any_role(leader):
    waits = member(leader=leader)
    run(waits, 0.1)
    waits.received(PeerLost(2))

    assert not run(waits, 2, unanswered_s=2)
    assert "processor" in run(waits, 0.1, starved_s=1.5)


def test_requests_wait_while_a_cluster_starts_on_busy_hosts():
    waits = member(leader=0)
    waits.received(PeerLost(2))

    assert not run(waits, 2 * START_S, starved_s=5)
