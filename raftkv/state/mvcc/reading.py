"""Range requests with all of etcd's options. A range that is not short (`short_ranges`) is read in bounded slices.

Stored values are serialized KeyValues, and protobuf merges concatenated messages, so a response is joined from stored
bytes, without a message object per key. The header has only the revision; the server appends another one with the
cluster, the member and the term.

Two peculiarities of etcd 3.4 are kept: `count` in the response is the number of keys in the range before filters and
limit are applied. If a request names a field to sort by, but no sort order, the limit is applied in key order, and only
the remaining keys are sorted.

In this module, `present` is the revision for the response's header, and `packed` an index entry (`schema.VERSION`).
*Blocks* are cached counts and responses of key ranges (`key_blocks`).
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from raftkv.errors import COMPACTED, Compacted
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.pb.encode_responses import kvs_fields, range_of_one, revision_header
from raftkv.state.mvcc.key_blocks import ANSWER_BYTES_MAX, Block
from raftkv.state.mvcc.range_options import (
    RANK_OF_VERSION,
    VALUE,
    filter_of,
    is_search_by_creation,
    is_sorted,
    summary,
    without_values,
)
from raftkv.state.mvcc.schema import REVISION_BYTES, VERSION
from raftkv.state.mvcc.selection import (
    SLICE_KEYS,
    Found,
    Slice,
    SliceCallback,
    select_slice,
    select_slices,
    select_whole,
)
from raftkv.state.mvcc.short_ranges import (
    SHORT_KEYS,
    response_from_blocks,
    select_short,
    short_response,
    values_singly,
    values_together,
)
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.validate import FROM_KEY
from raftkv.state.mvcc.value_ranks import ValueRanks
from raftkv.state.replicated_limits import SLICE_BYTES

VALUES_MERGED: Final = 10
"""Number of keys per slice of a response that is sorted by value. Comparing two large values can take 0.1 ms."""
COUNTED_KEYS: Final = 500
"""Number of keys per slice, if the keys are only counted."""
SORTED_KEY_BYTES: Final = 280
"""Memory of the objects with which a key is sorted, besides its bytes and those of its value."""
MEASURED_VALUE_BYTES_MIN: Final = 2 << 10
"""Values that are smaller on average take about as long to measure as to read."""

_rank_of = itemgetter(0)

RangeRequest = rpc_pb2.RangeRequest


def read_range(store: Store, request: RangeRequest) -> bytes:
    """Return the serialized response to a range request. In the response header, only the revision is set.

    Raises:
        Compacted, FutureRevision
    """
    if _is_plain_get(request):
        store.operation_counts.ranges += 1
        return _get(store, request)
    return b"".join(read_range_slices(store, request, slice_keys=SLICE_KEYS, pin=False))


def read_short_range(store: Store, request: RangeRequest) -> bytes | None:
    """Like `read_range`, but return None if the range is long; never for a single key. It may run wherever a get may.

    Raises:
        Compacted, FutureRevision
    """
    if _is_plain_get(request):
        store.operation_counts.ranges += 1
        return _get(store, request)
    revision = store.resolve(request.revision)
    whole = select_short(store, request, revision)
    if whole is None:
        parts = response_from_blocks(store, request, revision, SHORT_KEYS)
    else:
        parts = short_response(store, request, whole, store.read_revision, values_singly)
    if parts is None:
        return None
    store.operation_counts.ranges += 1
    return b"".join(parts)


def read_range_slices(
    store: Store,
    request: RangeRequest,
    *,
    slice_keys: int = SLICE_KEYS,
    joined_bytes_max: int = ANSWER_BYTES_MAX,
    pin: bool = True,
    on_slice: SliceCallback = None,
    may_cache: bool = True,
    with_deleted: bool = False,
    present: int | None = None,
) -> Iterator[bytes]:
    """Yield the response of `read_range` in pieces, some of them empty. Each takes about as long as reading
    `slice_keys` keys or a megabyte.

    Between two pieces, the caller may write, commit, or compact. The revision is fixed by this call, and compaction
    keeps its records until the iterator ends or is closed. `on_slice` is called with each slice of keys, so that the
    caller can limit the work. If `may_cache` is False, these slices have every existing key of the range, and with
    `with_deleted` also the deleted ones. Cached parts are joined up to `joined_bytes_max` bytes. `present` is an earlier
    revision to treat as the current one; the caller must pin it (`Compactor.pinned`).

    Raises:
        Compacted, FutureRevision: raised by the call. The iterator only raises Compacted, if a snapshot has replaced
            the state.
    """
    store.operation_counts.ranges += 1
    if present is None:
        present, revision = store.read_revision, store.resolve(request.revision)
    else:
        revision = request.revision if request.revision > 0 else present
    if _is_plain_get(request):
        return iter((_found(store, store.version_at(request.key, revision), present),))

    def short_or_long() -> Iterator[bytes]:
        if short := _short_pieces(store, request, revision, present, slice_keys, on_slice, may_cache, with_deleted):
            yield from short
            return
        if may_cache and request.range_end and not is_sorted(request) and filter_of(request) is None:
            pieces = _plain_pieces(store, request, revision, present, slice_keys, joined_bytes_max, on_slice)
        elif may_cache and is_search_by_creation(request):
            pieces = _created_pieces(store, request, revision, present, slice_keys, on_slice)
        else:
            slices = select_slices(
                store, request.key, request.range_end, revision, slice_keys, on_slice, with_deleted=with_deleted
            )
            pieces = _range_pieces(store, request, slices, present, slice_keys, is_write=on_slice is not None)
        yield from pinned(store, revision, pieces) if pin else pieces

    return short_or_long()


def range_size_bounds(store: Store, request: RangeRequest, revision: int) -> Iterator[int]:
    """Yield growing lower bounds of the memory for a range's response or its sorting, without reading its values.

    The store may change between two of them. There are none for a range that keeps only some of its values, and
    they end early among small values.
    """
    has_values = not request.keys_only or (is_sorted(request) and request.sort_target == VALUE)
    if not has_values or request.count_only or filter_of(request) or (is_sorted(request) and request.limit > 0):
        return
    count_max = request.limit if request.limit > 0 else sys.maxsize
    count = size = 0
    for piece in select_slices(store, request.key, request.range_end, revision, COUNTED_KEYS):
        keys = [packed[:REVISION_BYTES] for packed in piece.versions[: count_max - count]]
        store.begin()
        size += store.environment.large_values.total_bytes(store.revisions_cursor, keys)
        count += len(keys)
        yield size
        if count == count_max or size < count * MEASURED_VALUE_BYTES_MIN:
            return


def _short_pieces(
    store: Store,
    request: RangeRequest,
    revision: int,
    present: int,
    slice_keys: int,
    on_slice: SliceCallback,
    may_cache: bool,
    with_deleted: bool,
) -> tuple[bytes, ...] | None:
    """Return all pieces of a range that is not much longer than a slice; otherwise None."""
    if may_cache:
        whole = select_short(store, request, revision, min(SHORT_KEYS, slice_keys + slice_keys // 3))
    elif request.range_end:
        end = None if request.range_end == FROM_KEY else request.range_end
        whole = select_whole(store, request.key, end, revision, min(SHORT_KEYS, slice_keys), with_deleted)
    else:
        return None
    if whole is None or (parts := short_response(store, request, whole, present, values_together)) is None:
        return None
    if on_slice is None:
        return parts
    on_slice(whole)
    # All members must count the same work (`work_limit`). So the first piece is that of `_range_pieces`: its size
    # counts even if the keys have exceeded the limit.
    return (b"", *parts) if is_sorted(request) else parts


# --- one key ----------------------------------------------------------------------------------------------------------


def _is_plain_get(request: RangeRequest) -> bool:
    return not (
        request.range_end
        or request.keys_only
        or request.count_only
        or request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def read_key(store: Store, key: bytes) -> bytes:
    """Return the serialized RangeResponse for a single key, with the key's current value."""
    store.operation_counts.ranges += 1
    return _found(store, store.latest(key), store.read_revision)


def _get(store: Store, request: RangeRequest) -> bytes:
    if request.revision:
        return _found(store, store.version_at(request.key, store.resolve(request.revision)), store.read_revision)
    return _found(store, store.latest(request.key), store.read_revision)


def _found(store: Store, packed: bytes | None, present: int) -> bytes:
    if packed is None:
        return revision_header(present)
    return range_of_one(revision_header(present), store.value(packed))


# --- many keys --------------------------------------------------------------------------------------------------------


def pinned(store: Store, revision: int, pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Yield all `pieces`, while compaction keeps the records that a read at `revision` needs.

    Raises:
        Compacted: a snapshot has replaced the state since the read began.
    """
    with store.compactor.pinned(revision):
        for piece in pieces:
            yield piece
            if store.compactor.removed_through[0] > revision:
                raise Compacted(COMPACTED)


def _plain_pieces(
    store: Store,
    request: RangeRequest,
    revision: int,
    present: int,
    slice_keys: int,
    joined_bytes_max: int,
    on_slice: SliceCallback,
) -> Iterator[bytes]:
    """Like `_range_pieces`, but with the cached blocks, for requests without sorting and filters."""
    limit = max(request.limit, 0)
    left = 0 if request.count_only else limit or sys.maxsize
    end = None if request.range_end == FROM_KEY else request.range_end
    start = request.key if end is None or request.key < end else None
    blocks, keys_only = store.derived.blocks, request.keys_only
    count = 0
    # If a slice was full, the next slice can begin at the end of the range, and is then empty.
    while start is not None and start != end:
        known, start = blocks.count(start, end, revision, only_empty=left > 0)
        count += known
        if start is None:
            break
        if left:
            answer, known, next_start = blocks.answer(
                start, end, revision, keys_only=keys_only, keys_max=left, bytes_max=joined_bytes_max
            )
            if known:
                count += known
                left -= known
                start = next_start
                yield answer
                continue
        border = blocks.next_border(start, end)
        piece, next_start = select_slice(store, start, border, revision, slice_keys if left else COUNTED_KEYS)
        if on_slice is not None:
            on_slice(piece)
        found = len(piece.keys)
        count += found
        slice_end, known_block, block_count = next_start or border, None, len(blocks)
        if piece.is_current:
            # A slice of `long_keys` is full with fewer of them. The next read skips deleted keys if they are many.
            is_full = next_start is not None and 2 * found > piece.looked_at
            entries = max(piece.looked_at, slice_keys) if is_full else found
            known_block = blocks.learn(start, slice_end, found, revision, entries)
        answers = _slice_pieces(store, piece, known_block, revision, left, keys_only=keys_only)
        first = next(answers)
        if len(blocks) > block_count:
            blocks.join_small(start, min(slice_keys, SHORT_KEYS), (request.key, end, slice_end))
        left -= min(found, left)
        yield first
        yield from answers
        start = border if next_start is None and border != end else next_start
    yield summary(present, count, more=0 < limit < count and not request.count_only)


def _slice_pieces(
    store: Store, piece: Slice, block: Block | None, revision: int, wanted: int, *, keys_only: bool
) -> Iterator[bytes]:
    """Yield the first `wanted` keys of a slice in at least one piece. Only the first step uses the slice's `block`."""
    if not wanted or not piece.keys:
        yield b""
        return
    answers = _value_pieces(store, piece.keys[:wanted], piece.versions[:wanted], keys_only=keys_only)
    if block is None or wanted < len(piece.keys):
        yield from answers
    elif keys_only in block.answers:  # It was split from a cached one.
        yield block.answers[keys_only]
    else:
        first_two = list(islice(answers, 2))
        if len(first_two) == 1:
            store.derived.blocks.keep(block, first_two[0], revision, keys_only=keys_only)
        yield from first_two
        yield from answers


def _range_pieces(
    store: Store,
    request: RangeRequest,
    slices: Iterator[Slice],
    present: int,
    slice_keys: int,
    *,
    is_write: bool = False,
) -> Iterator[bytes]:
    """Yield the keys and values of each slice, and at the end the header, `more` and `count`."""
    limit = max(request.limit, 0)
    count = 0
    matched = 0
    if request.count_only:
        for piece in slices:
            count += len(piece.keys)
            yield b""
    elif not is_sorted(request):
        is_match = filter_of(request)
        for piece in slices:
            count += len(piece.keys)
            matching = piece.found if is_match is None else [one for one in piece.found if is_match(one)]
            wanted = matching if not limit else matching[: max(limit - matched, 0)]
            matched += len(matching)
            yield from _found_pieces(store, wanted, keys_only=request.keys_only)
    else:
        is_match = filter_of(request)
        is_first_come = (
            is_match is None and limit and request.sort_order == RangeRequest.NONE
        )  # etcd 3.4's rule for a limit without a sort order.
        in_order = _Order(store, request, limit, is_write=is_write)
        for piece in slices:
            count += len(piece.keys)
            matching = piece.found if is_match is None else [one for one in piece.found if is_match(one)]
            if is_first_come:
                # One key above the limit is kept, which shows that the response must have `more` set.
                matching = matching[: limit + 1 - matched]
            matched += len(matching)
            yield from in_order.add(matching)
        everything = in_order.all()
        at_once = VALUES_MERGED if request.sort_target == RangeRequest.VALUE else slice_keys
        while part := list(islice(everything, at_once)):
            yield from _found_pieces(store, part, keys_only=request.keys_only)
    yield summary(present, count, more=bool(limit) and matched > limit)


def _created_pieces(
    store: Store, request: RangeRequest, revision: int, present: int, slice_keys: int, on_slice: SliceCallback
) -> Iterator[bytes]:
    """Like `_range_pieces`, for the key that was created first or last. The first search caches the range."""
    start, end = request.key, request.range_end
    is_present = store.read_revision == revision  # The read is at the current revision.
    order = store.derived.creation_orders.find((start, end)) if is_present else None
    if order is None:
        slices = select_slices(store, start, end, revision, slice_keys, on_slice)
        if is_present and end != FROM_KEY:
            slices = _cached_by_creation(store, (start, end), slices)
        yield from _range_pieces(store, request, slices, present, slice_keys)
        return
    is_last = request.sort_order == RangeRequest.DESCEND
    key, matched, total = order.place(is_last=is_last, revision_max=request.max_create_revision)
    if key is not None:
        keys = [key] if is_last else order.oldest(min(matched, request.limit))
        versions = list(filter(None, map(store.latest, keys)))
        assert len(versions) == len(keys), f"one of {keys!r} is gone, and still cached from {start!r} to {end!r}"
        yield from _value_pieces(store, keys, versions, keys_only=request.keys_only)
    yield summary(present, total, more=matched > request.limit)


def _cached_by_creation(store: Store, range_: tuple[bytes, bytes], slices: Iterator[Slice]) -> Iterator[Slice]:
    """Yield the slices of a range at the current revision, and add their keys to `creation_order`."""
    order = store.derived.creation_orders.begin(range_)
    for piece in slices:
        order.add((VERSION.unpack(packed)[2], key) for key, packed in piece.found)
        yield piece
    store.derived.creation_orders.end(range_, order)


def _found_pieces(store: Store, found: list[Found], *, keys_only: bool) -> Iterator[bytes]:
    return _value_pieces(store, [key for key, _ in found], [packed for _, packed in found], keys_only=keys_only)


def _value_pieces(store: Store, keys: list[bytes], versions: list[bytes], *, keys_only: bool) -> Iterator[bytes]:
    """Yield the encoded `kvs` fields of a range response, in pieces of limited size."""
    if keys_only:
        at_once = max(1, SLICE_BYTES // max(map(len, keys), default=1))
        for start in range(0, len(keys) or 1, at_once):
            part = slice(start, start + at_once)
            yield kvs_fields(without_values(zip(keys[part], versions[part], strict=True)))
        return
    while True:
        with store.environment.reading(len(versions)):
            values = store.values(versions, SLICE_BYTES)
        yield kvs_fields(values)
        if len(values) == len(versions):
            return
        versions = versions[len(values) :]


class _Order:
    """Sorts the keys of a range. Each slice is sorted separately after it was read, so that no step takes long.

    Keys with equal values of the sort field stay in key order.
    """

    def __init__(self, store: Store, request: RangeRequest, limit: int, *, is_write: bool) -> None:
        self._store = store
        self._ranks = ValueRanks(partial(_value_of, store)) if is_write else None
        self._held_bytes = 0
        self._limit = limit or None
        self._kept_max = limit if 0 < limit <= SLICE_KEYS else None
        """Number of keys that are kept while sorting, for a small limit; None keeps all."""
        self._target = request.sort_target
        self._is_descending = request.sort_order == RangeRequest.DESCEND
        self._runs: list[list[tuple[Any, Found]]] = []
        """Sorted lists of the keys that were read so far."""

    def add(self, found: list[Found]) -> Iterator[bytes]:
        """Add the keys of the next slice, and sort them. Yields an empty piece after each step."""
        if self._target != RangeRequest.VALUE:
            self._sort([(self._rank(one), one) for one in found])
            yield b""
            return
        run: list[tuple[Any, Found]] = []
        size = 0
        for one in found:
            value = _value_of(self._store, one[1])
            run.append((value if self._ranks is None else self._ranks.rank(value, one[1], self._held_bytes), one))
            size += len(value)
            if size >= SLICE_BYTES:
                self._sort(run)
                yield b""
                run, size = [], 0
        self._sort(run)
        yield b""

    def _sort(self, run: list[tuple[Any, Found]]) -> None:
        held_before = self._held_bytes
        if self._kept_max and self._runs:
            self._held_bytes -= self._size_of(self._runs[-1])
            run = self._runs.pop() + run
        run.sort(key=_rank_of, reverse=self._is_descending)
        self._runs.append(run[: self._kept_max])
        self._held_bytes += self._size_of(self._runs[-1])
        self._store.operation_counts.sorted_bytes += self._held_bytes - held_before

    def _size_of(self, run: list[tuple[Any, Found]]) -> int:
        values_bytes = sum(map(len, map(_rank_of, run))) if self._target == VALUE else 0
        return SORTED_KEY_BYTES * len(run) + sum(len(one[0]) for _, one in run) + values_bytes

    def all(self) -> Iterator[Found]:
        """Yield all added keys in the requested sort order, and stop at the request's limit."""
        merged = merge(*self._runs, key=_rank_of, reverse=self._is_descending)
        return (one for _, one in islice(merged, self._limit))

    def _rank(self, found: Found) -> Any:
        rank = RANK_OF_VERSION.get(self._target)
        return found[0] if rank is None else rank(found[1])


def _value_of(store: Store, packed: bytes) -> bytes:
    return mvcc_pb2.KeyValue.FromString(store.value(packed)).value
