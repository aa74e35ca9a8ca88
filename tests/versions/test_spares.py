"""Spares replace voters in a cluster that a release has created.

docs/glossary.md explains *spare*.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.version import CLUSTER_VERSION
from tests.support import wait_for
from tests.versions.clusters import (
    assert_same_data,
    connect,
    identities,
    kill_and_start_with,
    make_leader,
    restart_with,
    voters,
    wait_for_cluster_version,
)
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long

REPLACE_VOTERS_FLAGS = ("--voters", "3", "--replace-after", "3s")


def spare_of(cluster: LocalCluster) -> str:
    """Wait until one of the four members is a spare, and return its name."""
    spares: set[str] = set()

    def has_one_spare() -> bool:
        nonlocal spares
        spares = set(cluster.names) - voters(cluster)
        return len(spares) == 1

    wait_for(has_one_spare, "spare")
    return spares.pop()


def lose(cluster: LocalCluster, voter: str) -> None:
    """Kill a voter, wait until the spare has replaced it, and start it again."""
    cluster.kill(voter)
    wait_for(lambda: voters(cluster) == set(cluster.names) - {voter}, f"replacement of {voter}")
    with connect(cluster) as kv:
        kv.put(f"without/{voter}", "")
    cluster.start([voter])


def test_a_spare_replaces_a_voter_under_a_leader_of_the_other_version_and_after_the_upgrade(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    """Each step loses another member, because a leader waits a minute before it restores an earlier set of voters."""
    cluster = start_cluster(last_release, *REPLACE_VOTERS_FLAGS, nodes=4)
    ids = identities(cluster)
    upgraded = spare_of(cluster)
    first, second, third = sorted(set(cluster.names) - {upgraded})
    restart_with(cluster, current_version, upgraded)

    lose(cluster, first)  # An old leader promotes the new spare.
    make_leader(cluster, upgraded)
    lose(cluster, second)  # A new leader promotes an old spare.
    kill_and_start_with(cluster, current_version)
    wait_for_cluster_version(cluster.endpoints.values(), CLUSTER_VERSION)
    lose(cluster, third)

    assert_same_data(cluster)
    assert identities(cluster) == ids
