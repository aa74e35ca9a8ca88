"""Rounds of the nemesis in which whole zones fail, and the planted bug that they must find.

A round injects faults into real nodes under load, repairs them, and checks the clients' histories.
"""

import sys

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.nemesis import zones
from tests.nemesis.faults import ZONE_FAULTS
from tests.nemesis.rounds import play
from tests.small_limits import VOTES

pytestmark = pytest.mark.long


@pytest.mark.rotated
@pytest.mark.parametrize(("layout", "voters"), [("aabbcc", 3), ("aaabbc", 5), ("aaabb", 4)])
def test_each_zone_can_fail_after_faults_of_whole_zones(tmp_path, layout, voters):
    with LocalCluster.temporary(parent=tmp_path, **zones.zoned_options(layout, voters=voters)) as cluster:
        cluster.up()

        result = play(cluster, layout, faults=list(ZONE_FAULTS))

    assert result.problem is None, f"{result.did}: {result.problem}"


def test_a_round_finds_votes_that_do_not_return_to_their_zone(tmp_path, monkeypatch):
    monkeypatch.setattr(zones, "SPREAD_S", 10.0)
    command = (sys.executable, "-m", "tests.nemesis.zone_blind_serve", VOTES)
    with LocalCluster.temporary(parent=tmp_path, **zones.zoned_options("aabbcc", voters=3, command=command)) as cluster:
        cluster.up()

        result = play(cluster, "blind", faults=["long-zone-outage"], single=True)

    assert "voters that survive each zone" in result.problem
