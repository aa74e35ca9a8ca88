"""Rare messages between nodes of two versions: membership changes, snapshots, and values of many frames."""

from __future__ import annotations

import os

import pytest

from raftkv.lab.cluster.members import replace_member
from tests.versions.clusters import assert_same_data, connect, make_leader, wait_for_log, wait_for_one_leader
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long

LARGE = 100_000
"""Bytes: several HTTP/2 frames, and more than the initial window of a stream."""
ENTRIES = 700
"""The log is compacted in steps of 256 entries."""


def test_leaders_of_both_versions_send_a_snapshot_to_a_new_member_of_the_other_version(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(
        last_release, "--snapshot-count", "1"
    )  # n1 stays old, so the cluster version does not rise.
    with connect(cluster) as kv:
        for number in range(ENTRIES):
            kv.put("counted", str(number))
        kv.maintenance.defragment(cluster.endpoint("n1"))  # Commits the state, after which the log is compacted.

    for leader, newcomer, version in (("n1", "n2", current_version), ("n2", "n3", last_release)):
        make_leader(cluster, leader)
        cluster.use_command(newcomer, version.serve)
        replace_member(cluster, newcomer)

        wait_for_log(cluster, newcomer, "installing a snapshot")
        wait_for_one_leader(cluster)
        with connect(cluster) as kv:
            for number in range(30):
                kv.put(f"large/{number}", os.urandom(LARGE))
        assert_same_data(cluster)
