"""Ranges that are read in slices do not change while the store does.

A slice is one bounded step of long work. A response is *wanted* if a client of this member waits for it.
"""

from __future__ import annotations

import itertools
import random
from operator import attrgetter
from pathlib import Path

import pytest

from raftkv.errors import Compacted, FutureRevision
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.mvcc import commands, reading
from raftkv.state.mvcc.reading import read_range, read_range_slices
from raftkv.state.mvcc.store import Store
from raftkv.state.replicated_limits import SLICE_BYTES
from tests.state.mvcc.support import apply_delete

RangeRequest = rpc.RangeRequest
ALL = RangeRequest(key=b"\0", range_end=b"\0")


@pytest.fixture
def store(tmp_path: Path):
    store = Store(tmp_path, map_bytes=1 << 24)
    yield store
    store.close()


def put(store: Store, key: bytes, value: bytes = b"v") -> None:
    commands.put(store, rpc.PutRequest(key=key, value=value), wanted=False)


def compact_all(store: Store) -> None:
    commands.compact(store, rpc.CompactionRequest(revision=store.revision), wanted=False)
    while store.compactor.compact_some(records=3):
        pass


@pytest.mark.parametrize(
    "request_",
    [
        ALL,
        RangeRequest(key=b"\0", range_end=b"\0", limit=7),
        RangeRequest(key=b"\0", range_end=b"\0", count_only=True),
        RangeRequest(key=b"\0", range_end=b"\0", keys_only=True, sort_target=4, sort_order=2),
        RangeRequest(key=b"k1", range_end=b"k2", sort_order=2, limit=3),
    ],
    ids=["all", "limit", "count", "sorted", "descending"],
)
def test_a_range_read_in_slices_is_of_one_revision(store: Store, request_: RangeRequest) -> None:
    """Between slices all keys are overwritten, deleted, committed and compacted."""
    for number in range(20):
        put(store, b"k%d" % number, b"%d" % (100 - number))
    expected = rpc.RangeResponse.FromString(read_range(store, request_))

    pieces = []
    for piece in read_range_slices(store, request_, slice_keys=3):
        pieces.append(piece)
        for number in range(25):
            put(store, b"k%d" % number, b"later")
        apply_delete(store, rpc.DeleteRangeRequest(key=b"k%d" % len(pieces)), wanted=False)
        compact_all(store)
        store.commit()

    assert rpc.RangeResponse.FromString(b"".join(pieces)) == expected


def test_compaction_removes_a_revision_after_its_reader_has_ended(store: Store) -> None:
    put(store, b"a", b"1")
    put(store, b"b")
    pieces = read_range_slices(store, ALL, slice_keys=1)
    next(pieces)
    put(store, b"a", b"2")

    compact_all(store)
    assert store.compactor.removed_revision == 3
    pieces.close()
    while store.compactor.compact_some(records=100):
        pass

    assert store.compactor.removed_revision == store.compact_revision == 4


def test_a_reader_whose_revision_was_compacted_raises_an_error(store: Store) -> None:
    """A reader that has not started does not pin its revision."""
    for number in range(5):
        put(store, b"k%d" % number)
    pieces = read_range_slices(store, ALL, slice_keys=1)
    put(store, b"k1")
    put(store, b"k1")
    compact_all(store)

    with pytest.raises(Compacted):
        list(pieces)


def test_future_and_compacted_revisions_are_refused_before_reading(store: Store) -> None:
    put(store, b"a")
    put(store, b"a")
    compact_all(store)

    with pytest.raises(FutureRevision):
        read_range_slices(store, RangeRequest(key=b"a", revision=4))
    with pytest.raises(Compacted):
        read_range_slices(store, RangeRequest(key=b"a", revision=2))


def test_a_range_of_large_values_is_read_in_slices_of_about_a_megabyte(store: Store) -> None:
    for number in range(10):
        put(store, b"k%d" % number, b"x" * 400_000)

    sizes = [len(piece) for piece in read_range_slices(store, ALL)]

    assert max(sizes) < SLICE_BYTES + 500_000
    assert sum(sizes) > 4_000_000


@pytest.mark.long
def test_a_key_with_many_versions_is_readable_at_every_revision(store: Store) -> None:
    """Its versions are in a tree of their own."""
    for number in range(5000):
        put(store, b"hot", b"%d" % number)

    for revision in (2, 3, 2500, 5000, 5001):
        answer = rpc.RangeResponse.FromString(read_range(store, RangeRequest(key=b"hot", revision=revision)))
        assert answer.kvs[0].value == b"%d" % (revision - 2)
        assert answer.kvs[0].version == revision - 1


BY = (
    attrgetter("key"),
    attrgetter("version"),
    attrgetter("create_revision"),
    attrgetter("mod_revision"),
    attrgetter("value"),
)


@pytest.mark.long
@pytest.mark.parametrize("slice_keys", [1, 7, 1000])
def test_sorting_in_slices_equals_sorting_at_once(store: Store, slice_keys: int) -> None:
    rng = random.Random(slice_keys)
    for _ in range(300):
        put(store, b"%02d" % rng.randrange(60), b"%d" % rng.randrange(3))
    everything = list(rpc.RangeResponse.FromString(read_range(store, ALL)).kvs)
    orders = (RangeRequest.NONE, RangeRequest.ASCEND, RangeRequest.DESCEND)

    for target, order, limit, since in itertools.product(range(5), orders, (0, 1, 3, 10, 5000), (0, 200)):
        request = RangeRequest(
            key=b"\0", range_end=b"\0", sort_target=target, sort_order=order, limit=limit, min_mod_revision=since
        )
        found = [one for one in everything if one.mod_revision >= since]
        if target and limit and order == RangeRequest.NONE and not since:
            found = found[: limit + 1]  # As etcd does.
        expected = sorted(found, key=BY[target], reverse=order == RangeRequest.DESCEND)

        answer = rpc.RangeResponse.FromString(b"".join(read_range_slices(store, request, slice_keys=slice_keys)))

        assert list(answer.kvs) == expected[: limit or None], request
        assert (answer.more, answer.count) == (0 < limit < len(expected), len(everything)), request


def test_large_values_are_read_in_several_steps_before_they_are_sorted(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reading, "SLICE_BYTES", 100)
    monkeypatch.setattr("raftkv.state.mvcc.short_ranges.SHORT_BYTES", 100)
    for number in range(6):
        put(store, b"%d" % number, b"%d" % (9 - number) * 60)
    request = RangeRequest(key=b"\0", range_end=b"\0", keys_only=True, sort_target=RangeRequest.VALUE, sort_order=1)

    *steps, keys, end = read_range_slices(store, request)

    assert steps == [b""] * 4
    assert [kv.key for kv in rpc.RangeResponse.FromString(keys + end).kvs] == [b"5", b"4", b"3", b"2", b"1", b"0"]
