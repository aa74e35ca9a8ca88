"""A client and nodes of different versions: puts, gets, a watch and a lock during a failover."""

from __future__ import annotations

import pytest

from tests.versions.clusters import DEADLINE_S, endpoints_of, settle
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version, wait_until_ready

pytestmark = pytest.mark.long


@pytest.mark.parametrize("newer", ["nodes", "client"])
def test_watches_and_locks_work_between_clients_and_nodes_of_two_versions(
    newer: str, released: Version, today: Version, start_cluster: StartCluster
) -> None:
    client, nodes = (released, today) if newer == "nodes" else (today, released)
    cluster = start_cluster(nodes)

    with client.run("client_through_a_failover.py", endpoints_of(cluster)) as program:
        wait_until_ready(program)
        cluster.kill(settle(cluster))
        output, _ = program.communicate("go on\n", timeout=DEADLINE_S)

    assert (program.returncode, output) == (0, "done\n")
