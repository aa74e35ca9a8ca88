"""The rule that decides which voter should lead.

`raftkv.node.membership.placement` defines *near*.
"""

import pytest

from raftkv.node.membership.placement import Move, Placement, Reason, better_leader
from raftkv.pb.peer_pb2 import Candidacy
from raftkv.transport.link_monitor import Distance
from tests.node.support import new_raft


def voter(ms=2, *, ping_ms=0, priority=0, misses=()):
    reached = {1, 2, 3, 4, 5} - set(misses)
    return Candidacy(priority=priority, quorum_s_min=ms / 1000, quorum_s_max=max(ms, ping_ms) / 1000, reached=reached)


@pytest.mark.parametrize(
    ("leader", "other", "reason"),
    [
        pytest.param(voter(), voter(), None, id="equal"),
        pytest.param(voter(10), voter(), Reason.DISTANCE, id="distant"),
        pytest.param(voter(8), voter(), None, id="similar"),
        pytest.param(voter(ping_ms=80), voter(), None, id="the leader is busy"),
        pytest.param(voter(30), voter(0, ping_ms=30), None, id="a proxy hides the distance"),
        pytest.param(voter(), voter(30, priority=1), Reason.PRIORITY, id="priority before distance"),
        pytest.param(voter(30, priority=1, misses=[3]), voter(), None, id="the leader is preferred"),
        pytest.param(voter(misses=[3]), voter(8), Reason.REACH, id="a broken link"),
        pytest.param(voter(misses=[3]), voter(30), None, id="distance before reach"),
        pytest.param(voter(misses=[3, 4]), voter(misses=[5]), None, id="another voter would be left out"),
    ],
)
def test_leadership_moves_only_to_a_clearly_better_voter(leader, other, reason):
    move = reason and Move(2, reason)

    assert better_leader(leader, {2: other}) == move
    assert better_leader(leader, {2: other}, is_chosen=True) == (move if reason is Reason.REACH else None)


def test_of_the_near_voters_one_that_reaches_the_most_leads():
    assert better_leader(voter(30), {2: voter(1, misses=[5]), 3: voter(3), 4: voter(20)}).target == 3


@pytest.mark.parametrize(("other_ms", "successor"), [(30, 3), (2, 0)])
def test_a_leader_that_stops_prefers_a_restarted_voter_to_a_distant_one(other_ms, successor):
    placement = Placement(new_raft(voters=(1, 2, 3)), priority=0)
    links = {2: Distance(other_ms / 1000, other_ms / 1000, 60), 3: Distance(0.002, 0.002, 60)}
    placement.poll(0, links, {2: voter(other_ms)})
    placement.poll(20, links, {2: voter(other_ms), 3: voter(ping_ms=float("inf"))})

    assert placement.successor({2, 3}) == successor
