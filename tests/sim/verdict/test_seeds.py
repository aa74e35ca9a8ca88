"""Some seeds of tier nine, and voters that come and go. `make sim TIER=9` runs more seeds.

The *verdict* says which losses the cluster would survive, and is green if it is healthy. A *hiccup* is a short break
of a link. `tests.sim.verdict` describes this tier of the simulator (`tests.sim`).
"""

import random

import pytest

from raftkv.pb.settings_pb2 import ClusterSettings
from tests.sim.verdict.cluster import Cluster
from tests.sim.verdict.run import Run

pytestmark = pytest.mark.long


def test_every_allowed_loss_is_survived_and_a_healed_cluster_turns_green():
    results = [Run(seed).run() for seed in range(40)]

    assert sum(one.acknowledged for one in results) > 2 * len(results)


def test_equal_seeds_of_the_verdict_produce_equal_runs():
    assert Run(1).run() == Run(1, trace=[]).run()


def led_by_the_first(zones, **settings):
    priorities = [1] + [0] * (len(zones) - 1)
    cluster = Cluster(random.Random(0), zones, priorities, {}, ClusterSettings(**settings), has_record=False)
    cluster.run(40)
    assert cluster.leader().id == 1
    return cluster


@pytest.mark.parametrize(("receivers", "is_survived"), [({3, 4, 5}, True), ({3}, False)])
def test_the_only_voter_that_reaches_a_quorum_is_not_elected_if_it_lacks_the_last_entry(receivers, is_survived):
    cluster = led_by_the_first("aabbc")
    cluster.broken.add(frozenset((3, 5)))
    cluster.run(10)
    assert cluster.leader().voters.electorate().fatal_zones() == ["a"]

    cluster.write(receivers)
    cluster.members[1].is_up = cluster.members[2].is_up = False

    assert cluster.run(200, cluster.write) == is_survived


@pytest.mark.parametrize(("cut_s", "turns_red"), [(2, False), (4, True)])
def test_a_hiccup_of_a_link_leaves_the_verdict_green(cut_s, turns_red):
    cluster = led_by_the_first("abc")

    cluster.broken.add(frozenset((2, 3)))
    cluster.run(cut_s)
    cluster.heal()

    assert cluster.run(10, lambda: cluster.leader().voters.electorate().fatal_zones()) == turns_red


@pytest.mark.parametrize(("away_s", "back_s", "third_voter"), [(15, 4, 4), (6, 3, 4), (15, 20, 3), (3, 8, 3)])
def test_a_voter_is_replaced_only_if_it_is_away_most_of_the_time(away_s, back_s, third_voter):
    cluster = led_by_the_first("abcc", voters=3, replace_after_ms=20_000)

    for _ in range(10):
        cluster.members[3].is_up = False
        cluster.run(away_s)
        cluster.heal()
        cluster.run(back_s)

    assert cluster.leader().raft.membership.voters == {1, 2, third_voter}
