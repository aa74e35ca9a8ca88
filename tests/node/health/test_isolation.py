"""A member is isolated only if it has lost contact, and the others might serve.

An *isolated* member sends its clients to other members. docs/glossary.md explains *tie-breaker*.
"""

from types import SimpleNamespace

import pytest

from raftkv.node.health.isolation import Isolation
from raftkv.node.health.serving import ISOLATED
from raftkv.transport.events import PeerCondition, PeerConnected, PeerDead
from tests.node.support import peer_table_after
from tests.raft.cluster import voters


def member(*timeouts_s, has_tie_breaker=False, **state):
    """Node 1, in a cluster whose voters have these election timeouts."""
    nodes = range(1, len(timeouts_s) + 1)
    usual = {"node_id": 1, "leader": 0, "is_cut_off": False, "membership": voters(*nodes)}
    peers = peer_table_after(*(PeerCondition(node, 1, 10, timeouts_s[node - 1]) for node in nodes[1:]))
    isolation = Isolation(
        SimpleNamespace(**usual | state), peers, timeout_s=timeouts_s[0], has_tie_breaker=lambda: has_tie_breaker
    )
    return SimpleNamespace(tick=isolation.tick, peers=peers)


def run(isolation, seconds, senders=()):
    for _ in range(round(10 * seconds)):
        for node in senders:
            isolation.peers.received(node)
        isolation.peers.tick(0.1)
        is_isolated = isolation.tick(0.1).reason == ISOLATED
    return is_isolated


def test_a_short_cut_does_not_isolate_a_member():
    isolation = member(0.3, 0.3, 0.3, is_cut_off=True)

    assert [run(isolation, 0.6), run(isolation, 0.6)] == [False, True]


def test_a_member_is_not_isolated_while_too_many_others_are_dead_or_have_just_returned():
    isolation = member(0.3, 0.3, 0.3, is_cut_off=True)

    isolation.peers.handle(PeerDead(2, "connection refused"), 0)
    assert not run(isolation, 60)
    isolation.peers.handle(PeerConnected(2), 0)
    assert [run(isolation, 0.6), run(isolation, 0.6)] == [False, True]


@pytest.mark.parametrize("has_one", [False, True])
def test_a_member_of_a_pair_is_isolated_only_with_a_tie_breaker(has_one):
    assert run(member(0.3, 0.3, is_cut_off=True, has_tie_breaker=has_one), 2) == has_one


def test_a_joining_member_that_knows_no_voters_can_be_isolated():
    assert run(member(5, is_cut_off=True, membership=voters()), 2)


@pytest.mark.parametrize("leader", [0, 1, 2])
def test_silence_isolates_a_member_with_a_long_timeout_in_any_role(leader):
    isolation = member(20, 0.3, 0.3, leader=leader)

    assert [run(isolation, 30, [2]), run(isolation, 1.2), run(isolation, 0.1, [2])] == [False, True, False]


def test_messages_from_its_leader_suffice_for_one_follower_of_five():
    assert not run(member(20, 0.3, 0.3, 0.3, 0.3, leader=2), 30, [2])


def test_silence_does_not_isolate_a_member_whose_long_timeout_is_that_of_a_quorum():
    assert not run(member(5, 5, 0.3, leader=2), 30)
