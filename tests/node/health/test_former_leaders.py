"""The connection to a replaced leader is reset only if it runs, and does not learn of the new term."""

from types import SimpleNamespace

import pytest

from raftkv.node.health.former_leaders import FormerLeaders
from raftkv.raft.types import Membership
from raftkv.transport.events import PeerCondition, RoundTripMeasured
from tests.node.support import peer_table_after


def resets(terms, *, is_running=True, round_trip_s=0.0):
    """Return what node 1 resets within two seconds after node 2 has replaced node 3."""
    raft = SimpleNamespace(node_id=1, leader=2, term=2, membership=Membership(frozenset({1, 2, 3})))
    reports = [PeerCondition(node, term, 0) for node, term in terms.items()]
    former = FormerLeaders(raft, peer_table_after(*reports, RoundTripMeasured(3, round_trip_s, round_trip_s)))
    former.replaced(3)
    found = []
    for _ in range(20):
        if is_running:
            former.sign_of_life(3)
        found += former.tick(0.1)
    return found


def test_the_connection_to_a_leader_that_stays_in_its_term_is_reset_once():
    assert resets({2: 2, 3: 1}) == [3]


@pytest.mark.parametrize(
    ("terms", "options"),
    [
        pytest.param({2: 2, 3: 2}, {}, id="it has the new term"),
        pytest.param({2: 2}, {}, id="it has not reported"),
        pytest.param({2: 1, 3: 1}, {}, id="all links are slow"),
        pytest.param({2: 2, 3: 1}, {"is_running": False}, id="it is paused"),
        pytest.param({2: 2, 3: 1}, {"round_trip_s": 1.8}, id="it is far away"),
    ],
)
def test_the_connection_to_a_replaced_leader_stays_if_a_reset_would_not_help(terms, options):
    assert not resets(terms, **options)
