"""Time limits follow only the links that might be needed.

`raftkv.node.health.round_trips` defines *remote*.
"""

import pytest

from raftkv.node.health.round_trips import needed, remote
from raftkv.raft import Membership

FIVE = Membership(frozenset(range(1, 6)), learners=frozenset({6}))
ONE_FAR = {2: 0.0, 3: 0.0, 4: 0.0, 5: 0.6, 6: 2.0}


@pytest.mark.parametrize(
    ("times_s", "leader", "electing_s", "expected_s"),
    [
        pytest.param(ONE_FAR, 2, 0, 0, id="a follower beside a far voter"),
        pytest.param(ONE_FAR, 1, 0, 0, id="a leader beside a far voter"),
        pytest.param(ONE_FAR, 5, 0, 0.6, id="the far voter leads"),
        pytest.param({2: 0, 3: 0, 5: 0.6}, 2, 0, 0.6, id="the next election needs the far voter"),
        pytest.param({2: 0, 3: 0, 5: 0.6}, 1, 0, 0.6, id="the leader needs it after one more failure"),
        pytest.param(ONE_FAR, 2, 1.6, 0.2, id="elections fail"),
        pytest.param(ONE_FAR, 2, 60, 0.6, id="elections keep failing"),
        pytest.param(dict.fromkeys(ONE_FAR, 0.4), 2, 0, 0.4, id="all are far"),
        pytest.param({}, 0, 60, 0, id="no peer"),
    ],
)
def test_the_round_trip_for_the_time_limits(times_s, leader, electing_s, expected_s):
    assert needed(times_s, FIVE, 1, leader=leader, electing_s=electing_s) == expected_s


def test_a_peer_is_remote_only_if_a_quorum_is_much_nearer():
    assert remote(ONE_FAR, FIVE, 1) == {5, 6}
    assert remote({2: 0.0, 3: 0.4, 4: 0.4, 5: 0.6}, FIVE, 1) == set()
