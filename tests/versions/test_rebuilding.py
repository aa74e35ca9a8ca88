"""A member whose disk was emptied copies the data from members of another version."""

from __future__ import annotations

import shutil

import pytest

from tests.support import wait_for
from tests.versions.clusters import assert_same_data, connect, identities, restart_with, voters, wait_for_log
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long


@pytest.mark.parametrize("newer", ["emptied", "others"])
def test_a_member_with_an_emptied_disk_is_rebuilt_by_members_of_another_version(
    newer: str, released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released)
    restart_with(cluster, today, *(["n3"] if newer == "emptied" else ["n1", "n2"]))
    with connect(cluster) as kv:
        kv.put("before", "1")
    assert_same_data(cluster)
    before = identities(cluster)
    cluster.kill("n3")
    shutil.rmtree(cluster.data_path("n3"))

    cluster.start(["n3"])

    wait_for_log(cluster, "n3", "has caught up, and votes again")
    wait_for(lambda: voters(cluster) == {"n1", "n2", "n3"}, "three voters")
    assert_same_data(cluster)
    after = identities(cluster)
    cluster_id, member_id = after.pop("n3")
    former_cluster_id, former_member_id = before.pop("n3")
    assert (cluster_id, after) == (former_cluster_id, before)
    assert member_id != former_member_id
