"""A client and nodes of different versions: puts, gets, a watch and a lock during a failover."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
from tests.support import wait_for
from tests.versions.clusters import DEADLINE_S, endpoints_of, wait_for_cluster_version, wait_for_one_leader
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version, wait_until_ready

pytestmark = pytest.mark.long


@pytest.mark.parametrize("newer", ["nodes", "client"])
def test_watches_and_locks_work_between_clients_and_nodes_of_two_versions(
    newer: str, last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    client, nodes = (last_release, current_version) if newer == "nodes" else (current_version, last_release)
    cluster = start_cluster(nodes)

    with client.run("client_through_a_failover.py", endpoints_of(cluster)) as program:
        wait_until_ready(program)
        cluster.kill(wait_for_one_leader(cluster))
        output, _ = program.communicate("go on\n", timeout=DEADLINE_S)

    assert (program.returncode, output) == (0, "done\n")


def test_one_client_counts_and_locks_at_every_step_of_an_upgrade(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster, numbers = start_cluster(last_release), []

    with raftkv.connect(cluster.endpoint("n1"), timeout=DEADLINE_S) as kv:
        for name in (*cluster.names, None):
            if name is None:
                wait_for_cluster_version(cluster.endpoints.values(), current_version.cluster_version)
            for _ in range(20):
                with kv.lock("turn", ttl=600):
                    numbers.append(kv.increment("n"))
            assert kv._sender.has_compound_commands()
            if name is not None:
                cluster.use_command(name, current_version.serve)
                cluster.restart(name)

    assert numbers == list(range(1, 81))


@pytest.mark.parametrize("has_new_node", [True, False])
def test_readers_and_writers_of_two_versions_keep_their_order(
    has_new_node: bool, last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    endpoint = endpoints_of(start_cluster(current_version if has_new_node else last_release, nodes=1))

    with (
        ThreadPoolExecutor(2) as threads,
        raftkv.connect(endpoint, timeout=DEADLINE_S) as kv,
        kv.lock("rw", ttl=600, shared=True) as first,
        last_release.run("hold_lock.py", endpoint, "rw", "exclusive") as writer,
    ):
        wait_for(lambda: kv.count(prefix="rw/") == 2, "the writer did not queue up")
        readers = [kv.lock("rw", ttl=600, shared=True) for _ in range(2)]
        reading = [threads.submit(reader.acquire) for reader in readers]
        with last_release.run("hold_lock.py", endpoint, "rw", "shared") as old_reader:
            wait_for(lambda: kv.count(prefix="rw/") == 5, "the readers did not queue up")
            first.release()
            wait_until_ready(writer)
            assert not any(one.done() for one in reading)

            writer.communicate("go on\n", timeout=DEADLINE_S)

            wait_until_ready(old_reader)
            assert all(one.result(DEADLINE_S) for one in reading)
            assert kv.lock("rw", shared=True).acquire(blocking=False)
