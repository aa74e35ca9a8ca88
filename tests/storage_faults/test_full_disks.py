"""A full disk under one of three nodes: the node gives a clear reason, the others continue, and nothing is lost.

`load` keeps writing during its block, and then checks that no acknowledged write is missing. `write` waits for a
number of further writes.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.system import logs
from tests.failover.load import load, write
from tests.rigs.disks import Disk, disks_at, require_disks
from tests.storage_faults.donor import copy_tree
from tests.storage_faults.support import has_ended, wait_for_exit_reason
from tests.support import wait_for

pytestmark = pytest.mark.long

LEFT_BYTES = 512 * 1024
FLAGS = ("--snapshot-count", "200")
# Written while a node is down, so that its disk has room for the log but not for the snapshot.
VALUE_BYTES, VALUES = 256 * 1024, 80


def fill(disk: Disk, *, left: int = LEFT_BYTES) -> Path:
    """Write a file that takes all space except this."""
    ballast = disk.mount_point.parent / disk.mount_point.name / "lost+found" / "ballast"
    handle = os.open(ballast, os.O_CREAT | os.O_WRONLY)
    try:
        os.posix_fallocate(handle, 0, max(4096, disk.bytes_free() - left))
    finally:
        os.close(handle)
    return ballast


def put_large_values(cluster: LocalCluster, names: list[str]) -> None:
    with raftkv.connect([cluster.endpoint(name) for name in names], timeout=20.0) as client:
        for number in range(VALUES):
            client.put(f"large/{number}", os.urandom(VALUE_BYTES))
        for number in range(300):  # Enough entries to compact the log.
            client.put("small", b"%d" % number)
        for name in names:  # A hash commits the state, and only then does a node compact its log.
            client.hash_kv(endpoint=cluster.endpoint(name))


def put_until_ended(cluster: LocalCluster, name: str) -> None:
    """Put large values until the node's disk has no room for them."""
    endpoints = [cluster.endpoint(other) for other in cluster.names if other != name]
    with raftkv.connect(endpoints, timeout=20.0) as client:
        for number in range(8 * VALUES):
            client.put(f"large/{number % VALUES}", os.urandom(VALUE_BYTES))
            if has_ended(cluster, name):
                return


def has_logged(cluster: LocalCluster, name: str, text: str) -> bool:
    return any(text in line for line in logs.tail(cluster.log_path(name), 200))


def test_one_full_disk_does_not_stop_the_cluster(tmp_path: Path) -> None:
    require_disks()
    cluster = LocalCluster.create(
        tmp_path / "cluster", proxy=False, flags=("--snapshot-count", "500"), with_reaper=True
    )
    with disks_at([cluster.data_path(name) for name in cluster.names], tmp_path / "images") as disks, cluster:
        leader = cluster.up()
        disk = disks[cluster.names.index(leader)]
        with load(cluster) as traffic:
            ballast = fill(disk)

            said = wait_for_exit_reason(cluster, leader)

            assert any(text in said for text in ("full", "No space left")), said
            write(traffic, 1500)  # Enough to compact the log, so that the node needs a snapshot.
            ballast.unlink()
            cluster.start([leader])


@pytest.mark.rotated
@pytest.mark.parametrize("folder", ["wal", "state"])
def test_a_full_disk_of_the_log_or_the_state_alone_does_not_stop_the_cluster(tmp_path: Path, folder: str) -> None:
    """Operators often give each of them a disk of its own."""
    require_disks()
    cluster = LocalCluster.create(tmp_path / "cluster", proxy=False, with_reaper=True)
    with cluster:
        cluster.up()
        cluster.stop("n2")
        place = cluster.data_path("n2") / folder
        shutil.move(place, tmp_path / "moved")
        with (
            disks_at([place], tmp_path / "images") as (disk,),
            cluster,
        ):  # The cluster ends before its disk is unmounted.
            copy_tree(tmp_path / "moved", place)
            ballast = fill(disk)
            cluster.start(["n2"], wait=False)
            with load(cluster) as traffic:
                write(traffic, 200)

                put_until_ended(cluster, "n2")
                said = wait_for_exit_reason(cluster, "n2")

                assert any(text in said for text in ("full", "No space left")), said
                ballast.unlink()
                cluster.start(["n2"])


def test_a_snapshot_that_the_receivers_full_disk_refused_is_sent_again(tmp_path: Path) -> None:
    require_disks()
    cluster = LocalCluster.create(tmp_path / "cluster", proxy=False, flags=FLAGS, with_reaper=True)
    with disks_at([cluster.data_path("n3")], tmp_path / "images") as (disk,), cluster:
        cluster.up()
        cluster.stop("n3")
        put_large_values(cluster, ["n1", "n2"])
        ballast = fill(disk, left=VALUES * VALUE_BYTES // 2)
        cluster.start(["n3"])

        wait_for(lambda: has_logged(cluster, "n3", "a snapshot could not be stored"), "n3 has no room")
        assert cluster.process_state("n3") == "running"
        with load(cluster) as traffic:
            write(traffic, 100)
            ballast.unlink()


def test_a_leader_without_disk_space_makes_the_snapshot_later(tmp_path: Path) -> None:
    require_disks()
    cluster = LocalCluster.create(tmp_path / "cluster", proxy=False, flags=FLAGS, with_reaper=True)
    names = cluster.names
    with disks_at([cluster.data_path(name) for name in names], tmp_path / "images", size=320 << 20) as disks, cluster:
        cluster.up()
        cluster.stop("n3")
        put_large_values(cluster, ["n1", "n2"])
        ballasts = [fill(disk, left=VALUES * VALUE_BYTES // 2) for disk in disks[:2]]
        cluster.start(["n3"])

        def is_told() -> bool:
            return any(has_logged(cluster, name, "are free on the leader's disk") for name in ("n1", "n2"))

        wait_for(is_told, "the leader has no room")
        assert {cluster.process_state(name) for name in names} == {"running"}
        for ballast in ballasts:
            ballast.unlink()
        with load(cluster) as traffic:
            write(traffic, 100)
