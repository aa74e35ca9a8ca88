"""The data directory of a stopped member of a real cluster, with every kind of file and page.

Files that do not exist by themselves are added: a start cache, a snapshot in transfer, one that was being installed,
and a complete one.
"""

from __future__ import annotations

import os
import random
import shutil
import time
from pathlib import Path

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.state.machine import StateMachine, StoreLimits
from tests.failover.load import nodes_agree
from tests.small_limits import SEGMENTS, serve_command

FLAGS = ("--snapshot-count", "60")
MEMBER = "n2"
SEALED = "sealed.snapshot"
"""A complete snapshot as it is sent, in a directory beside those of a member."""
ROUNDS = 15
PUTS_A_TXN = 60


def make_member(parent: Path, *, seed: int = 1) -> Path:
    """Create the data directory of a stopped member below `parent`."""
    cluster = LocalCluster.create(
        parent / "cluster", proxy=False, command=serve_command(SEGMENTS), flags=FLAGS, with_reaper=True
    )
    with cluster:
        cluster.up()
        fill(cluster, random.Random(seed))
        elect_member(cluster)
        nodes_agree(cluster)
        cluster.stop(*cluster.names)
        member = cluster.data_path(MEMBER)
        pristine = parent / "member"
        copy_tree(member, pristine)
    add_other_files(pristine)
    if not any((pristine / "wal").glob("*.spare")):  # The log has not dropped a segment, or has just reused it.
        copy_file(min((pristine / "wal").glob("*.wal")), pristine / "wal" / "0000000000000000.spare")
    return pristine


def fill(cluster: LocalCluster, rng: random.Random) -> None:
    """Write enough keys for branch pages, a key with many versions, values larger than a page, deletions, a compaction,
    and restarts.
    """
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=20.0) as client:
        for round_number in range(ROUNDS):
            for _ in range(2):
                puts = [
                    client.op.put(f"key/{number:05}", rng.randbytes(rng.choice((20, 200, 900))))
                    for number in rng.sample(range(1500), PUTS_A_TXN)
                ]
                client.txn().then(*puts).commit()
            for number in range(20):
                client.put("hot", b"%d" % number)
            client.put(f"large/{round_number}", rng.randbytes(rng.choice((5_000, 9_000, 30_000))))
            client.delete(f"key/{rng.randrange(1500):05}")
            if round_number == ROUNDS // 3:
                client.compact(client.put("compacted", b"").revision - 40, physical=True)
                client.delete("large/", end="large/3")
            if round_number == ROUNDS // 2:
                cluster.restart(MEMBER)


def elect_member(cluster: LocalCluster) -> None:
    """A candidate writes its vote in a record of its own. A voter can write it together with the new leader's entry."""
    ids = {one.name: one.answer.member_id for one in cluster.status()}
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=20.0) as client:
        for name in ("n1", MEMBER):
            client.move_leader(ids[name], endpoint=cluster.endpoint(cluster.wait_for_leader()))


def add_other_files(pristine: Path) -> None:
    machine = StateMachine.open(pristine / "state", limits=StoreLimits(cache_records_min=1))
    while machine.upkeep.do_some():
        pass
    renew = machine.prepare_start_cache()
    assert renew is not None
    renew()
    machine.prepare_snapshot()(pristine / SEALED)
    machine.close()
    sealed = (pristine / SEALED).read_bytes()
    (pristine / "snapshots").mkdir(exist_ok=True)
    (pristine / "snapshots" / "incoming-1").write_bytes(sealed[: len(sealed) * 2 // 3])
    (pristine / "state" / "incoming.mdb").write_bytes(sealed[:-300])


def copy_tree(source: Path, target: Path) -> None:
    """Copy a directory with the holes of its files: most of their space is only preallocated."""
    target.mkdir(parents=True, exist_ok=True)
    for entry in os.scandir(source):
        if entry.is_dir():
            copy_tree(Path(entry.path), target / entry.name)
        else:
            copy_file(Path(entry.path), target / entry.name)


def copy_file(source: Path, target: Path) -> None:
    reading = os.open(source, os.O_RDONLY)
    writing = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        size = os.fstat(reading).st_size
        os.truncate(writing, size)
        for begin, end in extents(reading, size):
            os.pwrite(writing, os.pread(reading, end - begin, begin), begin)
    finally:
        os.close(reading)
        os.close(writing)


def extents(descriptor: int, size: int) -> list[tuple[int, int]]:
    """The parts of a file that contain data."""
    found, offset = [], 0
    while offset < size:
        try:
            begin = os.lseek(descriptor, offset, os.SEEK_DATA)
        except OSError:  # There are no data after this offset.
            break
        offset = os.lseek(descriptor, begin, os.SEEK_HOLE)
        found.append((begin, offset))
    return found


def remove_tree(path: Path) -> None:
    shutil.rmtree(path)


if __name__ == "__main__":
    import sys

    began = time.monotonic()
    print(make_member(Path(sys.argv[1])), f"{time.monotonic() - began:.1f} s")  # noqa: T201
