"""Reads a range with any options in one step, unless it turns out to be long.

A range is short if it has few keys, or if the blocks of earlier reads (`key_blocks`) leave few keys to read.
Such a read ends before compaction can remove its records, and adds no blocks. Like a get, it may therefore run on the
event loop, during a commit, and between two steps of a write. Whether a range is short can differ between members, but
its response cannot.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.pb import mvcc_pb2
from raftkv.pb.encode_responses import kvs_fields
from raftkv.state.mvcc.range_options import (
    DESCEND,
    NONE,
    RANK_OF_VERSION,
    VALUE,
    RangeRequest,
    filter_of,
    is_search_by_creation,
    is_sorted,
    summary,
    without_values,
)
from raftkv.state.mvcc.selection import Found, Slice, select_first, select_whole
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.validate import FROM_KEY

SHORT_KEYS: Final = 128
"""A short range has fewer keys than this in the index, including the deleted ones that it cannot skip."""
SHORT_QUEUE_KEYS: Final = 64
"""The same if `is_search_by_creation`. A longer queue of a lock must get into the cache of `creation_order`."""
SHORT_BYTES: Final = 64 << 10
"""A short range reads no further value after this size."""
SHORT_BLOCKS: Final = 512
"""A short range adds up at most this many blocks."""

ReadValues = Callable[[Store, list[Found]], list[bytes] | None]
"""Returns the stored values of keys, or None if they are too much for one step."""

_parse = mvcc_pb2.KeyValue.FromString


def select_short(store: Store, request: RangeRequest, revision: int, keys: int = SHORT_KEYS) -> Slice | None:
    """Return all existing keys of a range; None if that takes reading `keys` entries of the index."""
    start, range_end = request.key, request.range_end
    if not range_end:
        packed = store.version_at(start, revision)
        return Slice([], [], [], 1) if packed is None else Slice([start], [packed], [], 1)
    end = None if range_end == FROM_KEY else range_end
    if is_search_by_creation(request):
        if store.derived.creation_orders.find((start, range_end)) is not None:
            return None
        keys = min(keys, SHORT_QUEUE_KEYS)
    elif store.derived.blocks:
        _, after_deleted = store.derived.blocks.count(start, end, revision, only_empty=True)
        if after_deleted is None:
            return Slice([], [], [], 0)
        start = after_deleted
        if store.derived.blocks.has_at_least(start, end, keys, SHORT_BYTES):
            return None
    return select_whole(store, start, end, revision, keys)


def short_response(
    store: Store, request: RangeRequest, whole: Slice, present: int, read_values: ReadValues
) -> tuple[bytes, bytes] | None:
    """Return the response's serialized keys and its other fields; None if the values are too large or slow to read."""
    count = len(whole.keys)
    if request.count_only or not count:
        return b"", summary(present, count)
    limit = request.limit if request.limit > 0 else count
    is_match = filter_of(request)
    found = whole.found if is_match is None else list(filter(is_match, whole.found))
    more = len(found) > limit
    if is_sorted(request):
        if is_match is None and request.sort_order == NONE:
            del found[limit + 1 :]  # etcd 3.4's rule for a limit without a sort order.
        if not _sort(store, request, found, read_values):
            return None
    del found[limit:]
    encoded = _keys(found) if request.keys_only else read_values(store, found)
    return None if encoded is None else (kvs_fields(encoded), summary(present, count, more=more))


def response_from_blocks(store: Store, request: RangeRequest, revision: int, keys: int) -> tuple[bytes, bytes] | None:
    """Like `short_response`, for a range that was read before. It reads fewer than `keys` keys from its start."""
    if not request.range_end or is_sorted(request) or filter_of(request):
        return None
    if request.limit >= keys:
        return None  # Probably a page, whose blocks would be added up twice.
    end = None if request.range_end == FROM_KEY else request.range_end
    count, uncounted = store.derived.blocks.count(request.key, end, revision, blocks_max=SHORT_BLOCKS)
    if uncounted is not None:
        return None
    if request.count_only or not count:
        return b"", summary(store.read_revision, count)
    wanted = request.limit if 0 < request.limit < count else count
    fields = _first_fields(store, request, end, revision, wanted, keys)
    return None if fields is None else (fields, summary(store.read_revision, count, more=wanted < count))


def _first_fields(
    store: Store, request: RangeRequest, end: bytes | None, revision: int, wanted: int, keys: int
) -> bytes | None:
    """Return the first `wanted` keys of a range that has so many, serialized."""
    _, start = store.derived.blocks.count(request.key, end, revision, only_empty=True)
    assert start is not None, f"no block from {request.key!r} on has a key"
    cached, cached_count, _ = store.derived.blocks.answer(
        start, end, revision, keys_only=request.keys_only, keys_max=wanted, bytes_max=SHORT_BYTES
    )
    if len(cached) > SHORT_BYTES:
        return None
    if cached_count == wanted:
        return cached
    if wanted >= keys:
        return None
    first = select_first(store, start, end, revision, wanted)
    if first is not None and len(first.keys) < wanted:  # Some of these keys are deleted.
        first = select_first(store, start, end, revision, keys - 1)
    if first is None or len(first.keys) < wanted:
        return None
    found = first.found[:wanted]
    encoded = _keys(found) if request.keys_only else values_singly(store, found)
    return None if encoded is None else kvs_fields(encoded)


def _sort(store: Store, request: RangeRequest, found: list[Found], read_values: ReadValues) -> bool:
    """Sort `found`, and keep equal ones in key order. Returns False if that takes too long."""
    target, is_descending = request.sort_target, request.sort_order == DESCEND
    if target == VALUE:
        values = read_values(store, found)
        if values is None:
            return False
        ranks = {one: _parse(stored).value for one, stored in zip(found, values, strict=True)}
        found.sort(key=ranks.__getitem__, reverse=is_descending)
    elif rank := RANK_OF_VERSION.get(target):
        found.sort(key=lambda one: rank(one[1]), reverse=is_descending)
    elif is_descending:
        found.reverse()
    return True


def _keys(found: list[Found]) -> list[bytes] | None:
    encoded = without_values(found)
    return None if max(map(len, encoded), default=0) * (len(found) - 1) > SHORT_BYTES else encoded


def values_together(store: Store, found: list[Found]) -> list[bytes] | None:
    """The `ReadValues` for the state machine's own thread, which may wait for the disk."""
    if not found:
        return []
    with store.environment.reading(len(found)):
        values = store.values([packed for _, packed in found], SHORT_BYTES)
    return values if len(values) == len(found) else None


def values_singly(store: Store, found: list[Found]) -> list[bytes] | None:
    """The `ReadValues` for the event loop. Only `Store.value` fetches a large value in few requests to the disk."""
    if not found:
        return []
    read, must_stop = store.value, store.disk_waits.must_stop
    values = [read(found[0][1])]
    size = len(values[0])
    if size * (len(found) - 1) <= SHORT_BYTES:  # Neighbours tend to be alike, and giving up early wastes less.
        for _, packed in found[1:]:
            if size > SHORT_BYTES or must_stop():
                break
            stored = read(packed)
            size += len(stored)
            values.append(stored)
    if len(values) == len(found):
        return values
    store.operation_counts.discarded_bytes += size
    return None
