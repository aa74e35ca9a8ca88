"""Members of two versions rebuild an emptied member, and forward changes of the members to each other.

To *rebuild* is to add it again as a new member, which copies the data from the others.
"""

from __future__ import annotations

import shutil

import pytest

from raftkv.cli.main import run
from tests.support import wait_for
from tests.versions.clusters import (
    assert_same_data,
    connect,
    identities,
    make_leader,
    restart_with,
    voters,
    wait_for_log,
)
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long


@pytest.mark.parametrize("newer", ["emptied", "others"])
def test_a_member_with_an_emptied_disk_is_rebuilt_by_members_of_another_version(
    newer: str, last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release)
    restart_with(cluster, current_version, *(["n3"] if newer == "emptied" else ["n1", "n2"]))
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


@pytest.mark.parametrize("leader", ["n1", "n2"], ids=["a current leader", "a leader of the release"])
def test_with_users_a_follower_forwards_a_change_to_a_leader_of_another_version(
    leader: str, last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release)
    restart_with(cluster, current_version, "n1")
    make_leader(cluster, leader)
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        assert run(["--endpoints", cluster.endpoint(leader), *words.split()]) == 0
    follower = "n2" if leader == "n1" else "n1"

    added = run(
        [
            "--endpoints",
            cluster.endpoint(follower),
            "--user=root:secret",
            "member",
            "add",
            "n4",
            "--learner",
            "--peer-urls=http://127.0.0.1:1",
        ]
    )

    assert added == 0
