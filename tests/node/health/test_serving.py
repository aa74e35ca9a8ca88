"""A follower refuses requests if it waits much longer than its leader."""

from types import SimpleNamespace

import pytest

from raftkv.node.health.health import HealthSample
from raftkv.node.health.serving import START_S, UNANSWERED_KEPT_S, Serving
from raftkv.raft.types import Membership
from raftkv.transport.events import PeerCondition

THREE = Membership(frozenset({1, 2, 3}))
CAUSES = {
    "disk": {"log_write_s": 1.5},
    "processor": {"starved_s": 1.5},
    "behind": {"done_index": 9},
    "do not reach": {"unanswered_s": 1.5},
}


def member(*, leader=2, report=True, leader_wait_s=0.0, timeout_s=0.3):
    serving = Serving(
        SimpleNamespace(node_id=1, leader=leader, term=1, last_index=10, commit_index=9, membership=THREE),
        timeout_s=timeout_s,
    )
    serving.connected(2)
    if report:
        serving.received(PeerCondition(2, 1, 10, leader_wait_s))
    return serving


def run(serving, seconds, *, done_index=10, unanswered_s=0.0, round_trip_s=0.0, **signs):
    for _ in range(round(10 * seconds)):
        serving.tick(
            0.1, HealthSample(**signs), done_index=done_index, unanswered_s=unanswered_s, round_trip_s=round_trip_s
        )
    return serving.reason


@pytest.mark.parametrize("cause", CAUSES)
def test_a_follower_stands_aside_while_its_fault_lasts(cause):
    serving, refusals = member(), []
    serving.subscribe(refusals.append)
    run(serving, 0.1)

    assert cause in run(serving, 1.5, **CAUSES[cause])
    assert refusals == [serving.refusal]
    assert not run(serving, UNANSWERED_KEPT_S + 0.1)


@pytest.mark.parametrize("cause", CAUSES)
@pytest.mark.parametrize("others", [{"leader_wait_s": 0.6}, {"report": False}, {"leader": 0}, {"leader": 1}], ids=str)
def test_a_member_does_not_stand_aside_unless_its_leader_does_much_better(cause, others):
    serving = member(**others)
    run(serving, 0.1)

    assert not run(serving, 1.5, **CAUSES[cause])


def test_a_leader_reports_how_long_it_waits_for_its_quorum():
    serving = member(leader=1)

    run(serving, 2.1, done_index=9)
    run(serving, 1)

    assert serving.reported_wait_s == pytest.approx(2)


def test_a_distant_follower_serves_its_clients():
    assert not run(member(), 10, unanswered_s=1.8, round_trip_s=1.8)


def test_requests_wait_for_a_member_that_has_just_started():
    serving = member()

    assert not run(serving, START_S - 0.5, done_index=0)
    assert "behind" in run(serving, 1, done_index=0)


@pytest.mark.parametrize("timeouts_s", [(10, 0.3, 0.3), (0.3, 10, 0.3), (10, 10, 0.3), (0.3, 10, 10)], ids=str)
def test_only_the_election_timeout_of_a_quorum_extends_the_patience(timeouts_s):
    leader = member(leader=1, timeout_s=timeouts_s[0])
    for node in (2, 3):
        leader.received(PeerCondition(node, 1, 10, member(timeout_s=timeouts_s[node - 1]).reported_wait_s))
    follower = member(leader_wait_s=leader.reported_wait_s, timeout_s=timeouts_s[1])

    assert bool(run(follower, 0.1, log_write_s=20)) == (timeouts_s.count(10) == 1)


def test_a_follower_stands_aside_even_if_the_report_of_a_new_leader_is_stuck():
    serving = member()
    serving.received(PeerCondition(2, 0, 10, 0.3))

    assert run(serving, 0.1, unanswered_s=1.5)


@pytest.mark.parametrize("cause", ["disk", "processor"])
def test_distance_does_not_excuse_a_fault_of_the_host(cause):
    assert cause in run(member(), 0.1, round_trip_s=1.8, **CAUSES[cause])


@pytest.mark.parametrize("leader", [1, 2])
def test_a_starved_member_without_connections_stands_aside_in_any_role(leader):
    serving = member(leader=leader)
    run(serving, 0.1)
    serving.peer_lost(2)

    assert not run(serving, 2, unanswered_s=2)
    assert "processor" in run(serving, 0.1, starved_s=1.5)


def test_requests_wait_while_a_cluster_starts_on_busy_hosts():
    serving = member(leader=0)
    serving.peer_lost(2)

    assert not run(serving, 2 * START_S, starved_s=5)
