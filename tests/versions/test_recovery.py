"""A member that was moved by hand fares no worse after an upgrade."""

from __future__ import annotations

import pytest

import raftkv
from tests.support import free_port
from tests.versions.clusters import DEADLINE_S, assert_same_data, identities
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long


def put_at(endpoint: str) -> None:
    with raftkv.connect(endpoint, timeout=DEADLINE_S) as kv:
        kv.put("written at", endpoint)


def test_a_member_that_does_not_run_at_its_peer_url_still_works_after_the_upgrade(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release)
    ids = identities(cluster)
    moved = min(ids, key=ids.__getitem__)  # It opens the streams to both others.
    with_last_flag = ["sh", "-c", f'exec "$@" --listen-peer-urls http://127.0.0.1:{free_port()}', "sh"]

    for version in (last_release, current_version):
        cluster.kill(*cluster.names)
        for name in cluster.names:
            cluster.use_command(name, [*with_last_flag, *version.serve] if name == moved else version.serve)
        cluster.start()

        put_at(cluster.endpoint(moved))
    assert_same_data(cluster)
