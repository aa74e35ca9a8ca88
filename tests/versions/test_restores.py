"""An upgrade is not taken for a restore, and today's client follows a restore by the last release.

A *jump* is the revision bump after a restore. Each endpoint is a TCP relay, and `reroute` changes the servers behind
the relays.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from raftkv.net import same_cluster
from tests.client.test_own_cluster import client_of, reroute, unused_address
from tests.versions.clusters import connect, restart_with
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long


def test_the_upgrade_of_a_single_node_makes_no_jump(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release, nodes=1)
    with connect(cluster) as kv:
        revision = kv.put("k", "before").revision

    restart_with(cluster, current_version, *cluster.names)

    with connect(cluster) as kv:
        assert kv.put("k", "after").revision == revision + 1


def test_a_client_follows_a_restore_of_the_last_release_at_one_of_its_endpoints(
    last_release: Version, start_cluster: StartCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(same_cluster, "GONE_S", 0.5)
    cluster, saved = start_cluster(last_release, nodes=1), tmp_path / "saved.db"
    endpoint = cluster.endpoint("n1")
    with client_of(endpoint, "k", count=2) as (network, kv):
        kv.snapshot(saved)
        kv.put("k", "lost")
        cluster.kill("n1")
        cluster.data_path("n1").rename(tmp_path / "lost")
        member = ("--name", "n1", "--data-dir", cluster.data_path("n1"))
        subprocess.run([*last_release.raftkv, "snapshot", "restore", saved, *member], check=True, capture_output=True)
        reroute(network, unused_address(), endpoint)

        cluster.start()

        assert kv.require("k").text == "own"
