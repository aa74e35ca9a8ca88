"""Reading the history from a revision on: every change once, in order, and complete revisions, in slices of any
size.

A slice is one bounded step of long work. A response is *wanted* if a client of this member waits for it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from raftkv.errors import CorruptionError
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.state.mvcc import bulk_deletions, commands
from raftkv.state.mvcc.history import ChangeReader, ChangeSlice
from raftkv.state.mvcc.schema import REVISION
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.support import apply_delete, apply_txn

Seen = tuple[int, bytes, bool]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store(tmp_path, map_bytes=1 << 20)
    yield store
    store.close()


def put(store: Store, key: bytes, value: bytes = b"v") -> None:
    commands.put(store, rpc_pb2.PutRequest(key=key, value=value), wanted=False)


def delete(store: Store, key: bytes, end: bytes = b"") -> None:
    apply_delete(store, rpc_pb2.DeleteRangeRequest(key=key, range_end=end), wanted=False)


def compact(store: Store, revision: int) -> None:
    commands.compact(store, rpc_pb2.CompactionRequest(revision=revision), wanted=False)
    while store.compactor.compact_some(records=100):
        pass


def read(store: Store, reader: ChangeReader, records: int = 1000, *, previous: bool = False) -> ChangeSlice:
    return reader.read(store, records=records, size=1 << 20, previous=previous)


def seen(found: ChangeSlice) -> list[Seen]:
    return [(change.revision, change.key, change.is_put) for change in found.changes]


def fill(store: Store) -> list[Seen]:
    put(store, b"a")  # 2
    put(store, b"k" * 300)  # 3
    put(store, b"a", b"again")  # 4
    delete(store, b"a", b"z")  # 5: two keys
    delete(store, b"nothing")
    put(store, b"a")  # 6
    long = b"k" * 300
    return [(2, b"a", True), (3, long, True), (4, b"a", True), (5, b"a", False), (5, long, False), (6, b"a", True)]


@pytest.mark.parametrize("records", [1, 2, 3, 4, 1000])
@pytest.mark.parametrize("start", [1, 3, 5, 6, 7])
def test_the_history_has_every_change_once_in_complete_revisions(store: Store, records: int, start: int) -> None:
    expected = [change for change in fill(store) if change[0] >= start]
    reader = ChangeReader(start)

    slices = []
    while not slices or slices[-1].through < store.revision:
        slices.append(read(store, reader, records))

    assert [change for one in slices for change in seen(one)] == expected
    for before, after in pairwise(slices):
        assert all(revision > before.through for revision, _, _ in seen(after))
    assert reader.revision == max(7, start)


def test_the_next_read_of_the_history_finds_later_changes(store: Store) -> None:
    reader = ChangeReader(store.revision + 1)
    assert seen(read(store, reader)) == []

    put(store, b"a")

    assert seen(read(store, reader)) == [(2, b"a", True)]
    assert seen(read(store, reader)) == []


def test_reading_the_history_from_a_future_revision_returns_nothing_yet(store: Store) -> None:
    reader = ChangeReader(4)
    put(store, b"a")
    assert read(store, reader).through == 3

    put(store, b"b")
    put(store, b"c")
    put(store, b"d")

    assert seen(read(store, reader)) == [(4, b"c", True), (5, b"d", True)]


def test_the_previous_value_of_a_change_is_from_before_its_revision(store: Store) -> None:
    fill(store)

    changes = read(store, ChangeReader(1), previous=True).changes

    before = [None if c.previous is None else mvcc_pb2.KeyValue.FromString(c.previous).mod_revision for c in changes]
    assert before == [None, None, 2, 4, 3, None]


def test_the_size_of_a_slice_includes_the_previous_values(store: Store) -> None:
    """A thousand deletions could otherwise read a gigabyte in one step."""
    for number in range(6):
        put(store, b"k%d" % number, bytes(60_000))
    delete(store, b"k", b"l")
    reader = ChangeReader(store.revision)

    slices = []
    while reader.revision <= store.revision:
        slices.append(reader.read(store, records=1000, size=100_000, previous=True))

    assert [[change.key for change in one.changes] for one in slices] == [
        [b"k0", b"k1"],
        [b"k2", b"k3"],
        [b"k4", b"k5"],
    ]
    assert [one.through for one in slices] == [store.revision - 1] * 2 + [store.revision]


def test_a_key_recreated_within_a_txn_has_no_previous_value(store: Store) -> None:
    """The key has an older version, but etcd reports no previous value for a put that creates a key."""
    put(store, b"k", b"old")
    operations = [
        rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")),
        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", value=b"new")),
    ]
    apply_txn(store, rpc_pb2.TxnRequest(success=operations), wanted=False)

    deleted, created = read(store, ChangeReader(3), previous=True).changes

    assert deleted.previous is not None
    assert mvcc_pb2.KeyValue.FromString(deleted.previous).value == b"old"
    assert (created.is_put, created.previous) == (True, None)


def test_reading_compacted_history_returns_the_compact_revision(store: Store) -> None:
    fill(store)
    compact(store, 5)

    reader = ChangeReader(4)
    found = read(store, reader)

    assert (found.changes, found.through, found.compact_revision) == ([], 3, 5)
    assert reader.revision == 4


def test_the_history_begins_with_the_compact_revision(store: Store) -> None:
    everything = fill(store)
    compact(store, 5)

    found = read(store, ChangeReader(5), previous=True)

    assert seen(found) == everything[-3:]
    assert (found.is_gone, found.changes[0].previous) == (True, None)


def test_a_live_reader_skips_a_large_deletion_and_reports_its_key_ranges(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk_deletions, "DELETIONS_MIN", 3)
    monkeypatch.setattr("raftkv.state.mvcc.store.DELETIONS_TOGETHER_MIN", 2)
    live = ChangeReader(5, is_live=True)
    store.compactor.keep_history_for(live)
    for key in (b"b", b"c", b"d"):
        put(store, key)
    delete(store, b"b", b"e")  # 5
    put(store, b"a")  # 6
    compact(store, 6)

    passed = live.read(store, records=10, size=1 << 20, previous=False, may_pass=True).passed

    assert passed is not None
    assert (passed.revision, passed.spans) == (5, [(b"b", b"d")])
    assert seen(read(store, live)) == [(6, b"a", True)]
    assert seen(read(store, passed.reader)) == [(5, b"b", False), (5, b"c", False), (5, b"d", False), (6, b"a", True)]
    passed.reader.close()
    store.compactor.compact_some(records=100)
    assert store.compactor.removed_revision == 6


def test_a_skipped_deletion_is_reported_with_the_other_keys_of_its_txn(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk_deletions, "DELETIONS_MIN", 2)
    monkeypatch.setattr("raftkv.state.mvcc.store.DELETIONS_TOGETHER_MIN", 2)
    live = ChangeReader(4, is_live=True)
    store.compactor.keep_history_for(live)
    put(store, b"b")
    put(store, b"c")
    operations = [
        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"a")),
        rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"b", range_end=b"d")),
        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"z")),
    ]
    apply_txn(store, rpc_pb2.TxnRequest(success=operations), wanted=False)

    passed = live.read(store, records=10, size=1 << 20, previous=False, may_pass=True).passed

    assert passed is not None
    assert sorted(passed.spans) == [(b"a", b"a"), (b"b", b"c"), (b"z", b"z")]


def test_a_damaged_change_is_never_returned(store: Store) -> None:
    put(store, b"a", b"good")
    store.txn.put(REVISION.pack(2, 0), b"\x0a\x01abad", db=store.environment.revisions)

    with pytest.raises(CorruptionError):
        read(store, ChangeReader(1))


def test_a_live_reader_detects_that_compaction_has_removed_some_changes_of_its_next_revision(store: Store) -> None:
    """The store can be a snapshot from another member, whose compaction does not wait for this reader."""
    put(store, b"a")
    put(store, b"b")
    delete(store, b"a", b"c")  # 4: two keys
    put(store, b"c")
    commands.compact(store, rpc_pb2.CompactionRequest(revision=5), wanted=False)
    store.compactor.compact_some(records=3)

    found = read(store, ChangeReader(4, is_live=True))

    assert (found.is_gone, found.changes) == (True, [])
