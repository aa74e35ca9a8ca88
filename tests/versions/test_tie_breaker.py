"""A pair with a tie-breaker in a directory, whose record both versions read and write.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.version import CLUSTER_VERSION
from tests.failover.test_tie_breaker import both_may_fail
from tests.support import wait_for
from tests.versions.clusters import (
    assert_same_data,
    connect,
    identities,
    make_leader,
    restart_with,
    start_with,
    wait_for_cluster_version,
)
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long


def wait_until_redundant(pair: LocalCluster) -> None:
    wait_for(lambda: both_may_fail(pair), "pair that may lose either node")


def fail_over(pair: LocalCluster, leader: str) -> None:
    """Kill a node while it leads, and count this with a write that the other node commits alone."""
    wait_until_redundant(pair)
    make_leader(pair, leader)
    wait_until_redundant(pair)
    pair.kill(leader)
    with connect(pair) as kv:
        kv.increment("failovers")


def test_either_node_of_a_pair_takes_over_during_and_after_a_rolling_upgrade(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    pair = start_cluster(last_release, nodes=2, tie_breaker="")
    ids = identities(pair)

    for upgraded in pair.names:
        wait_until_redundant(pair)
        restart_with(pair, current_version, upgraded)
        for leader in pair.names:
            fail_over(pair, leader)
            pair.start([leader])

    wait_for_cluster_version(pair.endpoints.values(), CLUSTER_VERSION)
    with connect(pair) as kv:
        assert kv.require("failovers").text == "4"
    assert_same_data(pair)
    assert identities(pair) == ids


def test_the_survivor_of_a_released_pair_continues_alone_after_its_upgrade(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    pair = start_cluster(last_release, nodes=2, tie_breaker="")
    ids = identities(pair)
    fail_over(pair, "n1")
    pair.kill("n2")

    start_with(pair, current_version, "n2")

    with connect(pair) as kv:
        assert kv.increment("failovers") == 2
    start_with(pair, current_version, "n1")
    wait_until_redundant(pair)
    assert_same_data(pair)
    assert identities(pair) == ids
