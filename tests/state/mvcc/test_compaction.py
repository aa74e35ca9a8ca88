"""Compaction removes exactly the versions that cannot be read any more, in slices, and continues after restarts.

Compaction finds obsolete entries by a *walk* over the revisions or a *scan* of the index; see
`raftkv.state.mvcc.compaction`. A slice is one bounded step of long work. A response is *wanted* if a client of this
member waits for it.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from raftkv.errors import Compacted, FutureRevision
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.checking import check_state
from raftkv.state.mvcc.compaction import compactor, rounds, scan
from raftkv.state.mvcc.compaction.compactor import SLICE_BYTES
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.hashing import hash_now
from raftkv.state.mvcc.schema import VERSION
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.support import apply_delete, apply_txn

MAP_BYTES = 1 << 26


def put(store: Store, key: bytes, value: bytes = b"v") -> None:
    commands.put(store, rpc.PutRequest(key=key, value=value), wanted=False)


def delete(store: Store, key: bytes, range_end: bytes = b"") -> None:
    apply_delete(store, rpc.DeleteRangeRequest(key=key, range_end=range_end), wanted=False)


def compact(store: Store, revision: int) -> None:
    commands.compact(store, rpc.CompactionRequest(revision=revision), wanted=False)


def records(store: Store) -> tuple[int, int]:
    """The number of values and of index entries on disk."""
    environment = store.environment
    return store.txn.stat(environment.revisions)["entries"], store.index_txn.stat(environment.index.short_keys)[
        "entries"
    ]


def test_compaction_keeps_one_version_of_each_existing_key(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for number in range(100):
        put(store, b"k%d" % (number % 10))
    delete(store, b"k3")
    delete(store, b"none")
    put(store, b"k4")
    compact(store, store.revision)

    while store.compactor.compact_some(records=7):
        pass

    assert records(store) == (9, 9)
    assert store.compactor.removed_revision == store.compact_revision
    store.close()


def remove_compacted(store: Store) -> int:
    """Returns the number of slices."""
    slices = 1
    while store.compactor.compact_some(records=100):
        slices += 1
    return slices


def test_compaction_keeps_newer_revisions(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for _ in range(10):
        put(store, b"a")
    delete(store, b"a")
    compact(store, 6)

    remove_compacted(store)

    assert records(store) == (7, 7)  # Revision 6, which a read at 6 sees, to 12.
    compact(store, 12)
    remove_compacted(store)
    assert records(store) == (1, 1)  # The deletion, with which a watch may start.
    put(store, b"b")
    compact(store, 13)
    remove_compacted(store)
    assert records(store) == (1, 1)
    store.close()


@pytest.mark.parametrize("is_restarted", [False, True], ids=["at once", "after a restart"])
@pytest.mark.parametrize("size", [1, 2, 100])
def test_changes_of_the_compact_revision_stay_until_the_next_compaction(
    tmp_path: Path, size: int, is_restarted: bool
) -> None:
    """Otherwise a watch that starts there would miss deletions. The next compaction may begin before the removal has
    ended.
    """
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for key in (b"a", b"b", b"c"):
        put(store, key)
    replaced = rpc.RequestOp(request_put=rpc.PutRequest(key=b"b"))
    emptied = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"a", range_end=b"d"))
    apply_txn(store, rpc.TxnRequest(success=[emptied, replaced]), wanted=False)
    compact(store, 5)
    while store.compactor.compact_some(records=size):
        pass
    assert records(store) == (4, 4)

    put(store, b"d")
    if is_restarted:
        store.commit()
        store.close()
        store = Store(tmp_path, map_bytes=MAP_BYTES)
    compact(store, 6)
    while store.compactor.compact_some(records=size):
        pass

    assert records(store) == (2, 2)
    store.close()


def test_compaction_continues_after_a_restart(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for _ in range(100):
        put(store, b"a")
    compact(store, 101)
    while not store.operation_counts.compacted:
        store.compactor.compact_some(records=10)
    store.commit()
    left = 100 - store.operation_counts.compacted
    assert store.compactor.compact_some(records=10)  # This slice is lost.
    store.close()

    store = Store(tmp_path, map_bytes=MAP_BYTES)
    assert records(store) == (left, left)
    while store.compactor.compact_some(records=30):
        pass
    assert records(store) == (1, 1)
    store.close()


def test_a_huge_revision_is_removed_in_slices(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for number in range(1000):
        put(store, b"k%d" % number)
    delete(store, b"\0", b"\0")
    compact(store, store.revision)
    expected = hash_now(store, 0)
    slices = 0

    while store.compactor.compact_some(records=100):
        slices += 1
        assert hash_now(store, 0) == expected

    assert slices >= 1000 // 100
    assert records(store) == (1000, 1000)
    put(store, b"x")
    compact(store, store.revision)
    while store.compactor.compact_some(records=100):
        assert hash_now(store, 0) == hash_now(store, 0)
    assert records(store) == (1, 1)
    store.close()


def stored(store: Store) -> list[list[tuple[bytes, bytes]]]:
    """All entries of the index, and all values."""
    environment = store.environment
    values = list(store.txn.cursor(environment.revisions))
    return [list(store.index_txn.cursor(environment.index.short_keys)), values]


def live_through(store: Store) -> None:
    """Create, delete and recreate keys, sometimes in one revision, with a compaction in between."""
    for number in range(120):
        put(store, b"k%d" % (number % 7))
        put(store, b"once %d" % number)
        if number % 5 == 0:
            delete(store, b"k%d" % (number % 7))
        if number % 11 == 0:
            replaced = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k1"))
            emptied = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k", range_end=b"l"))
            apply_txn(store, rpc.TxnRequest(success=[emptied, replaced]), wanted=False)
    compact(store, store.revision - 40)


def test_compaction_in_slices_of_any_size_has_the_same_result(tmp_path: Path) -> None:
    """Two versions of a key may be in one slice or in two, and a commit may follow any slice."""
    left = []
    for size in (1, 2, 7, 64, 100_000):
        (tmp_path / f"{size}").mkdir()
        store = Store(tmp_path / f"{size}", map_bytes=MAP_BYTES)
        live_through(store)
        expected = hash_now(store, 0)
        while store.compactor.compact_some(records=size):
            if size > 1:
                store.commit()
        store.commit()
        assert hash_now(store, 0) == expected
        left.append(stored(store))
        store.close()
        Store(tmp_path / f"{size}", map_bytes=MAP_BYTES).close()  # Opening reads everything: index, values, hash.

    assert all(one == left[0] for one in left[1:])
    assert len(left[0][0]) == len(left[0][1])
    at_or_below = [key for key, packed in left[0][0] if VERSION.unpack(packed)[0] <= store.compact_revision]
    assert len(at_or_below) == len(set(at_or_below)) > 80


@pytest.mark.long
@pytest.mark.parametrize("scans", [False, True], ids=["walk", "scan"])
@pytest.mark.parametrize("round_records", [15, 10_000])
def test_a_restart_at_any_slice_of_a_sweep_changes_no_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, round_records: int, scans: bool
) -> None:
    """With the index in memory, a restart brings back the versions whose values the sweep had not reached."""
    monkeypatch.setattr(compactor, "ROUND_RECORDS", round_records)
    monkeypatch.setattr(rounds, "RUN_KEYS", 5)
    monkeypatch.setattr(scan, "ENTRIES_PER_RECORD", 1000 if scans else -1000)
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    live_through(store)
    store.commit()
    expected = hash_now(store, 0)
    while store.compactor.compact_some(records=100):
        pass
    remaining = stored(store)
    store.abort()
    restarts = 0

    while store.compactor.compact_some(records=2):
        if store.operation_counts.compacted:
            store.commit()
            store.close()
            store = Store(tmp_path, map_bytes=MAP_BYTES)
            restarts += 1
            assert hash_now(store, 0) == expected

    assert restarts > 10
    assert stored(store) == remaining
    store.close()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_a_scan_beside_writes_and_compactions_leaves_the_same_records_as_a_walk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(compactor, "ROUND_RECORDS", 10 + 20 * seed)
    monkeypatch.setattr(scan, "ROUND_RECORDS", 100)
    left = []
    for entries_per_record in (-1000, 1000):
        monkeypatch.setattr(scan, "ENTRIES_PER_RECORD", entries_per_record)
        rng, directory = random.Random(seed), tmp_path / f"{entries_per_record}"
        directory.mkdir()
        store = Store(directory, map_bytes=MAP_BYTES)
        hashes = []
        for number in range(600):
            rng.choice((put, put, delete))(store, b"k%d" % rng.randrange(25))
            if rng.random() < 0.03:
                delete(store, b"k1", b"k2")
            if rng.random() < 0.05 and store.revision > max(1, store.compact_revision):
                compact(store, rng.randint(max(1, store.compact_revision + 1), store.revision))
            store.compactor.compact_some(records=rng.randint(1, 3))
            hashes += [hash_now(store, 0)] if number % 10 == 0 else []
        put(store, b"last")
        compact(store, store.revision)
        while store.compactor.compact_some(records=5):
            pass
        left.append((hashes, stored(store)))
        store.commit()
        store.close()
        check_state(directory / DATA_FILE)

    assert left[0] == left[1]


@pytest.mark.parametrize(("writes", "slices_max"), [(10, 4), (5000, 150)])
def test_the_work_of_a_compaction_depends_on_the_writes_since_the_last_one(
    tmp_path: Path, writes: int, slices_max: int
) -> None:
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for count in (20_000, writes):
        store.put_each([(b"k%d" % number, b"v", 0) for number in range(count)])
        compact(store, store.revision)
        slices = 1
        while store.compactor.compact_some(records=100):
            slices += 1

    assert slices <= slices_max
    assert records(store) == (20_000, 20_000)
    store.close()


@pytest.mark.parametrize("changes", [1, 100, 5_000])
def test_a_round_with_most_records_scans_the_index_however_few_revisions_they_have(
    tmp_path: Path, changes: int
) -> None:
    """A walk would read each value, possibly from the disk."""
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for start in range(0, 5_000, changes):
        store.put_all([(b"k%d" % number, b"v", 0) for number in range(start, start + changes)])
        store.end_write()
    compact(store, store.revision)

    store.compactor.compact_some(records=10)

    assert store.compactor.round.scan.entries_per_record == 1
    store.close()


@pytest.mark.parametrize(("value_bytes", "slices"), [(1, 3), (SLICE_BYTES // 2, 8)])
def test_a_slice_of_the_walk_is_shorter_if_values_are_large(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value_bytes: int, slices: int
) -> None:
    monkeypatch.setattr("raftkv.state.mvcc.compaction.compactor.plan_scan", lambda *_: None)
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for _ in range(10):
        put(store, b"a", b"v" * value_bytes)
    compact(store, store.revision)

    assert remove_compacted(store) == slices
    assert records(store) == (1, 1)
    store.close()


def test_a_missing_last_version_stops_the_walk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan, "ENTRIES_PER_RECORD", -1000)
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for _ in range(4):
        put(store, b"a")
    (missing,) = (packed for _, packed in stored(store)[0] if VERSION.unpack(packed)[0] == 4)
    store.index_txn.delete(b"a", missing, db=store.environment.index.short_keys)
    compact(store, 4)

    with pytest.raises(AssertionError):
        remove_compacted(store)

    store.close()


@pytest.mark.long
def test_database_pages_freed_by_compaction_are_reused(tmp_path: Path) -> None:
    """So a store that is compacted does not grow without end."""
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    sizes = []
    for _ in range(12):
        for number in range(2000):
            put(store, b"k%d" % (number % 50))
        compact(store, store.revision)
        while store.compactor.compact_some(records=500):
            pass
        store.commit()
        sizes.append(store.environment.file_bytes)

    assert sizes[-1] <= 1.5 * sizes[3], sizes
    store.close()


def test_compacting_to_an_older_or_a_future_revision_is_refused(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    put(store, b"a")

    with pytest.raises(FutureRevision):
        compact(store, 3)
    with pytest.raises(Compacted):
        compact(store, -1)
    compact(store, 2)
    with pytest.raises(Compacted):
        compact(store, 2)
    store.close()


def test_the_hash_at_the_compact_revision_stays_the_same_during_writes_and_removal(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=MAP_BYTES)
    for key in (b"a", b"a", b"b", b"c"):
        put(store, key)
    delete(store, b"b", b"")
    compact(store, store.revision)
    expected = hash_now(store, 0)
    put(store, b"a", b"later")

    assert hash_now(store, expected.revision) == expected
    while store.compactor.compact_some(records=1):
        assert hash_now(store, expected.revision) == expected
    assert hash_now(store, expected.revision) == expected
    with pytest.raises(Compacted):
        hash_now(store, expected.revision - 1)
    store.close()
