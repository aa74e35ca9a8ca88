"""Some seeds of tier eight, and hours with a bad member. `make sim TIER=8` runs more seeds.

`tests.sim.placement` describes this tier of the simulator (`tests.sim`).
"""

import random

import pytest

from raftkv.pb.settings_pb2 import ClusterSettings
from tests.sim.placement.cluster import Cluster
from tests.sim.placement.run import Run
from tests.sim.tiers import Failure, run_seed

pytestmark = pytest.mark.long

HOUR_S = 3600


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(60))
def test_the_leader_and_the_voters_come_to_rest_in_their_places(seed):
    assert not isinstance(run_seed(8, seed), Failure)


def test_equal_seeds_of_placement_produce_equal_runs():
    assert Run(1).run() == Run(1, trace=[]).run()


def with_a_preferred_member():
    cluster = Cluster(random.Random(0), "abc", (0, 0, 1), {}, ClusterSettings())
    return cluster, cluster.members[3], lambda: cluster.leader() is cluster.members[3]


def restart(cluster, member):
    member.is_up = False
    cluster.run(10)
    member.start()


def fall_sick(cluster, member):
    """A slow disk and a narrow link both make a leader unhealthy for a while."""
    member.sick_until = cluster.now_s + 10
    cluster.run(10)


@pytest.mark.rotated
@pytest.mark.parametrize("after_s", [1, 200])
@pytest.mark.parametrize("fail", [restart, fall_sick])
def test_a_preferred_member_that_fails_as_the_leader_gets_at_most_ten_transfers_an_hour(fail, after_s):
    cluster, preferred, leads = with_a_preferred_member()

    while cluster.run(HOUR_S - cluster.now_s, leads):
        cluster.run(after_s)
        fail(cluster, preferred)

    assert 5 <= len(cluster.transfers) <= 10
    assert cluster.run(HOUR_S, leads)


def test_a_few_restarts_do_not_delay_the_return_of_the_preferred_member():
    cluster, preferred, leads = with_a_preferred_member()

    for _ in range(5):
        restart(cluster, preferred)
        assert cluster.run(30, leads)


def test_a_member_that_reconnects_to_the_leader_last_moves_nothing():
    cluster = Cluster(random.Random(0), "abc", (0, 0, 0), {}, ClusterSettings())
    cluster.run(20)
    follower = next(one for one in cluster.members.values() if one is not cluster.leader())

    restart(cluster, follower)
    cluster.broken.add(frozenset((follower.id, cluster.leader().id)))
    cluster.run(9)

    assert not cluster.transfers
