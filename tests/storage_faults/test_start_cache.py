"""The start cache of real nodes: after a kill, beside damage, and on a disk that fails or fills up.

The start cache is a saved copy of the index, which shortens a node's start. A *renewal* writes it again.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.state.mvcc.start_cache import CACHE_FILE
from tests.rigs.disks import disks_at, require_disks
from tests.rigs.strace import require_strace
from tests.storage_faults.crash_points import fail_renewal
from tests.storage_faults.power_cuts import Summary, run_with_power_cuts
from tests.storage_faults.start_caches import COMMAND, DISK_BYTES, USED, fill_until_cached
from tests.storage_faults.test_full_disks import fill, has_logged
from tests.support import wait_for

pytestmark = pytest.mark.long


def alone(path: Path, *flags: str) -> LocalCluster:
    return LocalCluster.create(path / "cluster", nodes=1, proxy=False, command=COMMAND, flags=flags, with_reaper=True)


def test_a_killed_node_starts_from_its_cache_and_later_finds_damage(tmp_path: Path) -> None:
    with alone(tmp_path, "--corrupt-check-time", "2s") as cluster:
        name = cluster.up()
        fill_until_cached(cluster)
        with raftkv.connect(cluster.endpoint(name), timeout=20.0) as client:
            client.put("later", "1")
            expected = client.hash_kv()
            cluster.kill(name)
            cluster.start()
            assert client.hash_kv().hash == expected.hash
            assert has_logged(cluster, name, USED)

            with (cluster.data_path(name) / "state" / "data.mdb").open("r+b") as file:
                content = file.read(16 << 20)
                file.seek(content.index(b"filler/1000") + 100)
                file.write(b"damage")

            wait_for(lambda: has_logged(cluster, name, "differs from that of the other members"), "an alarm")


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_a_full_disk_drops_the_cache_first(tmp_path: Path, is_running: bool) -> None:
    require_disks()
    cluster = alone(tmp_path, "--watchdog-disk-free", str(1 << 20))
    (name,) = cluster.names
    with disks_at([cluster.data_path(name)], tmp_path / "images", size=DISK_BYTES) as (disk,), cluster:
        cluster.up()
        fill_until_cached(cluster)

        if not is_running:
            cluster.stop(name)
        fill(disk, left=4 << 20 if is_running else 512 << 10)
        if not is_running:
            cluster.start(wait=False)

        wait_for(lambda: not (cluster.data_path(name) / "state" / CACHE_FILE).exists(), "the cache is deleted")
        if is_running:
            with raftkv.connect(cluster.endpoint(name), timeout=20.0) as client:
                assert client.put("still", "writable").revision


def test_a_deleted_cache_returns_without_a_write(tmp_path: Path) -> None:
    with alone(tmp_path) as cluster:
        cache = cluster.data_path(cluster.up()) / "state" / CACHE_FILE
        fill_until_cached(cluster)

        cache.unlink()

        wait_for(cache.exists, "the cache is back")


@pytest.mark.parametrize("fault", ["write:error=ENOSPC:when=1", "fsync:signal=KILL:when=2"])
def test_a_failed_renewal_costs_only_the_cache(tmp_path: Path, fault: str) -> None:
    require_strace()

    fail_renewal(tmp_path / "member", fault)


@pytest.mark.before_release
def test_members_start_from_their_caches_after_power_cuts(tmp_path: Path) -> None:
    require_disks()
    summary = Summary()

    run_with_power_cuts(tmp_path, ["all", "majority", "all"], random.Random(7), summary, with_cache=True)

    assert summary.starts_with_cache
