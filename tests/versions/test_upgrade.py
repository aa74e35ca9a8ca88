"""A running cluster is upgraded from a release to the current version and back, without an effect on its clients.

The *cluster version* is the level of features that all members support.
"""

from __future__ import annotations

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.rolling import upgrade
from raftkv.lab.errors import LabError
from raftkv.version import CLUSTER_VERSION, CLUSTER_VERSION_MIN
from tests.versions.clusters import (
    DEADLINE_S,
    assert_same_data,
    cluster_versions,
    identities,
    restart_with,
    start_with,
    status_of,
    wait_for_cluster_version,
    wait_for_one_leader,
)
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long


async def test_a_cluster_is_upgraded_and_downgraded_while_its_leader_is_killed(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release)
    ids = identities(cluster)

    for version in (current_version, last_release):
        wait_for_one_leader(cluster)
        told: list[str] = []
        found = await upgrade(
            cluster,
            version.serve,
            load=100,
            kill_leader=version is current_version,
            tell=told.append,
            names=["n1", "n2"],
        )

        assert found.ok, (found, told)
        assert sum(line.startswith("killing ") for line in told) == (version is current_version)
        assert [cluster.state.nodes[name].command for name in ("n1", "n2")] == [version.serve] * 2
        assert cluster_versions(cluster.endpoints.values()) == {last_release.cluster_version}
        assert identities(cluster) == ids


async def test_after_a_complete_upgrade_an_old_node_is_refused_if_the_cluster_version_has_risen(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release)
    ids = identities(cluster)
    restart_with(cluster, current_version, "n1", "n2")

    found = await upgrade(cluster, current_version.serve, load=50, tell=lambda _: None, names=["n3"])

    assert found.ok, found
    wait_for_cluster_version(cluster.endpoints.values(), CLUSTER_VERSION)
    assert identities(cluster) == ids
    if last_release.cluster_version < CLUSTER_VERSION:
        with pytest.raises(LabError, match=r"(?s)n3 exited with status.* raftkv supports only \d"):
            restart_with(cluster, last_release, "n3")
        restart_with(cluster, current_version, "n3")
    else:
        restart_with(cluster, last_release, "n3")
    assert_same_data(cluster)
    assert identities(cluster) == ids


def test_a_new_leader_raises_an_old_version_beside_the_release_and_can_return_to_it(
    last_release, current_version, tmp_path
):
    """The absent n3 holds the release at the version with which the cluster was created."""
    old = CLUSTER_VERSION_MIN - 1
    held = f"import runpy, raftkv.version as v; v.CLUSTER_VERSION = v.CLUSTER_VERSION_MIN = {old}"
    command = [*last_release.python, "-c", f"{held}; runpy.run_module('raftkv', run_name='__main__')", "serve"]
    with LocalCluster.temporary(proxy=False, command=command, parent=tmp_path) as cluster:
        cluster.up()
        wait_for_cluster_version(cluster.endpoints.values(), old)
        cluster.kill(*cluster.names)
        endpoints = [cluster.endpoint("n1"), cluster.endpoint("n2")]
        cluster.use_command("n1", [*current_version.serve, "--election-timeout=5000"])  # So n2 leads first.
        cluster.use_command("n2", last_release.serve)
        cluster.start(["n1", "n2"])

        with raftkv.connect(endpoints[0], timeout=DEADLINE_S, prefer_leader=False) as kv:
            with kv.lock("turn"):
                kv.increment("n")
            assert cluster_versions(endpoints) == {old}
            kv.move_leader(status_of(endpoints[0]).header.member_id, endpoint=endpoints[1])
            wait_for_cluster_version(endpoints, CLUSTER_VERSION_MIN)
            kv.increment("n")
            cluster.stop("n1")
            start_with(cluster, last_release, "n1", "n3")

            assert kv.increment("n") == 3
        assert_same_data(cluster)
