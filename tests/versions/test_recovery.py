"""Members that were forced or moved by hand fare no worse after an upgrade."""

from __future__ import annotations

import pytest

import raftkv
from tests.support import free_port, wait_for
from tests.versions.clusters import DEADLINE_S, assert_same_data, identities, start_with, wait_for_log
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version, only, since

pytestmark = pytest.mark.long


def put_at(endpoint: str) -> None:
    with raftkv.connect(endpoint, timeout=DEADLINE_S) as kv:
        kv.put("written at", endpoint)


@only("d7366b5")
def test_upgraded_members_stop_beside_a_forced_member_that_cannot_yield(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released)
    cluster.kill(*cluster.names)
    cluster.use_command("n3", [*released.serve, "--force-new-cluster"])
    cluster.start(["n3"])
    put_at(cluster.endpoint("n3"))
    cluster.stop("n3")
    start_with(cluster, today, "n1", "n2")
    put_at(cluster.endpoint("n1"))

    cluster.start(["n3"])

    for name in ("n1", "n2"):
        wait_for_log(cluster, name, "n3 says that this member was removed")
    wait_for(lambda: not (cluster.pid("n1") or cluster.pid("n2")), "the end of n1 and n2", timeout_s=DEADLINE_S)
    put_at(cluster.endpoint("n3"))


@since("d7366b5")
def test_a_member_that_does_not_run_at_its_peer_url_still_works_after_the_upgrade(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released)
    ids = identities(cluster)
    moved = min(ids, key=ids.__getitem__)  # It opens the streams to both others.
    with_last_flag = ["sh", "-c", f'exec "$@" --listen-peer-urls http://127.0.0.1:{free_port()}', "sh"]

    for version in (released, today):
        cluster.kill(*cluster.names)
        for name in cluster.names:
            cluster.use_command(name, [*with_last_flag, *version.serve] if name == moved else version.serve)
        cluster.start()

        put_at(cluster.endpoint(moved))
    assert_same_data(cluster)
