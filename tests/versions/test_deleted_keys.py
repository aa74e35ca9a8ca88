"""The rules for deleted keys change during a rolling upgrade, and neither the members nor a backup notice."""

import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from tests.support import wait_for
from tests.versions.clusters import (
    assert_same_data,
    connect,
    endpoints_of,
    restart_with,
    status_of,
    wait_for_cluster_version,
)
from tests.versions.releases import only
from tests.versions.test_backup import Backup, data_of

pytestmark = [pytest.mark.long, only("b317cf6")]


def use_prefix(kv, is_over, pause_s):
    """Under the old rules, each write scans all deleted keys. The pauses leave CPU time for the restarts."""
    for number in count():
        key = f"old/{number * 7:06}"
        kv.txn().then(kv.op.put(key, ""), kv.op.range(prefix="old/", limit=10)).commit()
        if number % 3 == 2:
            assert kv.delete(prefix="old/").deleted == 3
        if is_over.wait(pause_s):
            return


@pytest.mark.parametrize("deleted", [3000, pytest.param(100_000, marks=pytest.mark.before_release)])
def test_an_upgrade_while_a_used_prefix_is_read_and_deleted_gives_members_and_backup_the_same_data(
    released, today, start_cluster, tmp_path, deleted
):
    cluster, backup, is_over = start_cluster(released), Backup(tmp_path, ()), threading.Event()
    with connect(cluster) as kv, backup.running(today, endpoints_of(cluster)), ThreadPoolExecutor() as pool:
        kv.compact(kv.put("first", "").revision)  # `data_of` expects a compaction.
        for start in range(0, deleted, 100):
            kv.put_many({f"old/{number:06}": "" for number in range(start, start + 100)})
        backup.wait_until_stored(kv.delete(prefix="old/").revision)
        load = pool.submit(use_prefix, kv, is_over, 0.1 + deleted / 100_000)
        try:
            restart_with(cluster, today, *cluster.names)
            wait_for_cluster_version(cluster.endpoints.values(), today.cluster_version)
            raised_at = kv.put("raised", "").revision
            wait_for(
                lambda: load.done() or status_of(cluster.endpoint("n1")).header.revision > raised_at + 8,
                "further writes",
            )
        finally:
            is_over.set()
        load.result()

        assert_same_data(cluster)
        expected = data_of(cluster.endpoint("n1"))
        backup.wait_until_stored(expected.revision)

    assert backup.restored("restored") == expected
