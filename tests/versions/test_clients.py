"""A client and nodes of different versions: puts, gets, a watch and a lock during a failover."""

from __future__ import annotations

import pytest

import raftkv
from tests.versions.clusters import DEADLINE_S, endpoints_of, settle, wait_for_cluster_version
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


def test_one_client_counts_and_locks_at_every_step_of_an_upgrade(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster, numbers = start_cluster(released), []

    with raftkv.connect(cluster.endpoint("n1"), timeout=DEADLINE_S) as kv:
        for name in (*cluster.names, None):
            if name is None:
                wait_for_cluster_version(cluster.endpoints.values(), today.cluster_version)
            for _ in range(20):
                with kv.lock("turn", ttl=600):
                    numbers.append(kv.increment("n"))
            assert kv.sender.has_compound_commands()
            if name is not None:
                cluster.use_command(name, today.serve)
                cluster.restart(name)

    assert numbers == list(range(1, 81))
