"""Cached counts of neighbouring keys, which reads create and writes update.

A *block* is a run of neighbouring keys with one count. A slice is one bounded step of long work. A response is
*wanted* if a client of this member waits for it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.key_blocks import ANSWER_BYTES_MAX, JOINED_BYTES_MAX, KeyBlocks
from raftkv.state.mvcc.reading import read_range, read_range_slices
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.support import apply_delete


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store(tmp_path, map_bytes=1 << 26)
    yield store
    store.close()


def test_cached_key_counts_follow_writes() -> None:
    blocks = KeyBlocks()
    blocks.learn(b"a", b"m", 5, 10)
    blocks.learn(b"m", None, 3, 10)
    blocks.change(b"c", 1, 11)
    blocks.change(b"x", -1, 12)

    assert blocks.count(b"a", None, 12) == (8, None)
    assert blocks.count(b"a", b"m", 11) == (6, None)
    assert blocks.count(b"a", None, 11) == (6, b"m")
    assert blocks.count(b"a", b"b", 12) == (0, b"a")
    assert blocks.count(b"b", None, 12) == (0, b"b")


def test_counting_one_end_of_a_block_gives_the_count_of_the_rest() -> None:
    blocks = KeyBlocks()
    blocks.learn(b"a", b"m", 5, 10)
    blocks.learn(b"a", b"c", 2, 10)
    blocks.learn(b"k", b"m", 1, 10)

    assert blocks.count(b"c", b"k", 10) == (2, None)
    assert blocks.count(b"a", b"m", 10) == (5, None)


def test_a_range_that_ends_after_a_full_slice_creates_no_empty_block(store: Store) -> None:
    """Counting the keys from an empty block on never ends."""
    for key in (b"a", b"b"):
        commands.put(store, rpc.PutRequest(key=key), wanted=False)
    request = rpc.RangeRequest(key=b"a", range_end=b"b\0", limit=2)

    answer = b"".join(read_range_slices(store, request, slice_keys=2))

    assert len(rpc.RangeResponse.FromString(answer).kvs) == 2
    assert len(store.derived.blocks) == 1


def looked_at(store: Store, request: rpc.RangeRequest) -> int:
    """The number of keys that a read had to look up in the index."""
    seen = []
    cursor = store.index_cursor

    class Counting:
        def iternext_nodup(self, **options: bool) -> Iterator[bytes]:
            for key in cursor.iternext_nodup(**options):
                seen.append(key)
                yield key

        def __getattr__(self, name: str) -> object:
            return getattr(cursor, name)

    store.index_cursor = Counting()  # type: ignore[assignment]
    try:
        read_range(store, request)
    finally:
        store.index_cursor = cursor
    return len(seen)


def test_a_repeated_page_does_not_count_the_keys_after_it_again(store: Store) -> None:
    for number in range(5000):
        commands.put(store, rpc.PutRequest(key=b"k%04d" % number), wanted=False)
    page = rpc.RangeRequest(key=b"k", range_end=b"l", limit=10)

    assert looked_at(store, page) >= 5000
    commands.put(store, rpc.PutRequest(key=b"k4000/new"), wanted=False)

    assert looked_at(store, page) <= 1000
    assert rpc.RangeResponse.FromString(read_range(store, page)).count == 5001


@pytest.mark.long
def test_finding_the_first_key_skips_many_deleted_ones_cheaply(store: Store) -> None:
    first = rpc.RangeRequest(key=b"k", range_end=b"l", limit=1)
    for number in range(5000):
        commands.put(store, rpc.PutRequest(key=b"k%04d" % number), wanted=False)
    for _ in range(4900):
        (one,) = rpc.RangeResponse.FromString(read_range(store, first)).kvs
        apply_delete(store, rpc.DeleteRangeRequest(key=one.key), wanted=False)

    assert looked_at(store, first) <= 1000
    assert rpc.RangeResponse.FromString(read_range(store, first)).kvs[0].key == b"k4900"


def test_a_new_key_after_many_deleted_ones_is_found_cheaply(store: Store) -> None:
    """Jobs are added to an empty queue one at a time."""
    first = rpc.RangeRequest(key=b"k", range_end=b"l", limit=1)
    for number in range(5000):
        commands.put(store, rpc.PutRequest(key=b"k%04d" % number), wanted=False)
    apply_delete(store, rpc.DeleteRangeRequest(key=b"k", range_end=b"l"), wanted=False)
    read_range(store, first)

    for number in range(5000, 5020):
        key = b"k%04d" % number
        commands.put(store, rpc.PutRequest(key=key), wanted=False)
        assert looked_at(store, first) <= 20
        assert [one.key for one in rpc.RangeResponse.FromString(read_range(store, first)).kvs] == [key]
        apply_delete(store, rpc.DeleteRangeRequest(key=key), wanted=False)


def test_a_repeated_range_is_cached_until_one_of_its_keys_changes(store: Store) -> None:
    request = rpc.RangeRequest(key=b"k", range_end=b"l")
    for number in range(200):
        commands.put(store, rpc.PutRequest(key=b"k%02d" % number, value=b"old"), wanted=False)
    read_range(store, request)
    read_range(store, request)

    assert looked_at(store, request) == 0
    commands.put(store, rpc.PutRequest(key=b"k50", value=b"new"), wanted=False)

    answer = rpc.RangeResponse.FromString(read_range(store, request))
    assert {kv.value for kv in answer.kvs if kv.key == b"k50"} == {b"new"}
    assert answer.count == len(answer.kvs) == 200


def test_cached_responses_are_limited_in_size() -> None:
    blocks = KeyBlocks()
    size = ANSWER_BYTES_MAX // 4
    for start in b"abcdef":
        blocks.learn(bytes((start,)), bytes((start + 1,)), 1, 10)
        known = blocks.learn(bytes((start,)), bytes((start + 1,)), 1, 10)
        assert known is not None
        blocks.keep(known, bytes(size), 10, keys_only=False)

    def is_kept(start: bytes) -> bool:
        return blocks.answer(start, None, 10, keys_only=False, keys_max=1)[1] == 1

    assert [is_kept(bytes((start,))) for start in b"abcdef"] == [False, False, True, True, True, True]


def steps_of(store, first, last, **options):
    request = rpc.RangeRequest(key=b"k%04d" % first, range_end=b"k%04d" % last, **options)
    return len(list(read_range_slices(store, request, slice_keys=100)))


@pytest.mark.parametrize(("width", "limit", "blocks_max"), [(4, 0, 0), (100, 0, 0), (150, 0, 42), (2000, 5, 42)])
def test_earlier_listings_at_most_double_the_steps_of_a_later_one(store, width, limit, blocks_max):
    """A new store reads 2,000 keys in 20 slices."""
    for number in range(2000):
        commands.put(store, rpc.PutRequest(key=b"k%04d" % number), wanted=False)

    for first in random.Random(0).sample(range(2000), 300):
        steps_of(store, first, first + width, limit=limit)

    assert len(store.derived.blocks) <= blocks_max
    assert steps_of(store, 0, 2000) <= 42


def test_repeated_pages_are_cached_again_after_other_listings_have_moved_the_borders(store):
    for number in range(1000):
        commands.put(store, rpc.PutRequest(key=b"k%04d" % number), wanted=False)
    for first in random.Random(0).sample(range(1000), 100):
        steps_of(store, first, first + 150)
    pages = [rpc.RangeRequest(key=start, range_end=b"l", limit=500) for start in (b"k", b"k0499\0")]

    for page in pages * 4:
        read_range(store, page)

    assert [looked_at(store, page) for page in pages] == [0, 0]


def listing(store, first, last, **options):
    request = rpc.RangeRequest(key=b"k%04d" % first, range_end=b"k%04d" % last, **options)
    return rpc.RangeResponse.FromString(b"".join(read_range_slices(store, request, slice_keys=20)))


def test_overlapping_listings_share_their_cached_values(store, monkeypatch):
    for number in range(300):
        commands.put(store, rpc.PutRequest(key=b"k%04d" % number), wanted=False)
    listing(store, 0, 300)
    listing(store, 0, 300)
    read, values = [], Store.values
    monkeypatch.setattr(Store, "values", lambda self, some, most: read.extend(some) or values(self, some, most))

    counts = {len(listing(store, first, first + 50).kvs) for first in random.Random(0).sample(range(250), 200)}

    assert counts == {50}
    assert len(read) < 300


@pytest.mark.parametrize("seed", range(6))
def test_overlapping_listings_between_writes_equal_uncached_ones(store, seed):
    """A filter that every key passes avoids the blocks. The lengths of the values take one to three bytes."""
    rng = random.Random(seed)

    def put(number):
        value = rng.randbytes(rng.choice([0, 110, 120, 130, 17_000]))
        commands.put(store, rpc.PutRequest(key=b"k%04d" % number, value=value), wanted=False)

    for number in range(200):
        put(number)
    for _ in range(500):
        first = rng.randrange(200)
        if rng.random() < 0.15:
            put(first)
        elif rng.random() < 0.03:
            deletion = rpc.DeleteRangeRequest(key=b"k%04d" % first, range_end=b"k%04d" % (first + rng.randrange(12)))
            apply_delete(store, deletion, wanted=False)
        span = first, first + rng.randrange(20, 90)
        revision, limit = store.revision - rng.choice([0, 0, 1, 9]), rng.choice([0, 0, rng.randrange(60)])
        options = {"revision": revision, "limit": limit, "keys_only": rng.random() < 0.3}

        assert listing(store, *span, **options) == listing(store, *span, min_mod_revision=1, **options)


@pytest.mark.parametrize(("size", "is_kept"), [(JOINED_BYTES_MAX, True), (JOINED_BYTES_MAX + 1, False)])
def test_joined_blocks_keep_only_a_response_that_fits_into_a_slice(size, is_kept):
    blocks, rest = KeyBlocks(), bytes(size - 1)
    for _ in range(2):  # Only a second read caches responses.
        first, second = blocks.learn(b"a", b"b", 1, 10), blocks.learn(b"b", b"c", 1, 10)
    blocks.keep(first, b"a", 10, keys_only=False)
    blocks.keep(second, rest, 10, keys_only=False)

    blocks.join_small(b"b", 100, ())

    assert len(blocks) == 1
    assert first.answers == ({False: b"a" + rest} if is_kept else {})
