"""Finds the existing keys of a range without walking over its deleted ones each time.

Each use of a lock leaves a deleted key in the index. The first read of such a range caches its existing keys in
`creation_order`. Reads that began meanwhile stop scanning then, so that a crowd at a lock does not repeat the scan.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

from raftkv.state.mvcc.range_options import RangeRequest, is_search_by_creation
from raftkv.state.mvcc.schema import VERSION
from raftkv.state.mvcc.selection import Looked, Slice, select_slices
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.validate import FROM_KEY

DELETED_PER_KEY_MIN: Final = 2
"""With fewer deleted keys for each existing one, a scan is faster than looking up the existing keys."""

_unpack_version = VERSION.unpack


def live_slices(store: Store, request: RangeRequest, revision: int, slice_keys: int, looked: Looked) -> Iterator[Slice]:
    """Like `select_slices`, but use and fill the cache."""
    start, end = request.key, request.range_end
    slices = select_slices(store, start, end, revision, slice_keys)
    if revision == store.read_revision and start < end != FROM_KEY:
        order = store.creation_orders.find((start, end))
        if order is None:
            slices = _remembered(store, request, revision, slices, slice_keys)
        elif order.deleted_count >= DELETED_PER_KEY_MIN * len(order):
            slices = _looked_up(store, sorted(order), revision, slice_keys)
    for piece in slices:
        if looked is not None:
            looked(piece)
        yield piece


def _remembered(
    store: Store, request: RangeRequest, revision: int, slices: Iterator[Slice], slice_keys: int
) -> Iterator[Slice]:
    """Yield the slices of a scan at the current revision, and cache their keys."""
    range_ = request.key, request.range_end
    order = store.creation_orders.begin(range_)
    candidates = order.candidates
    deleted_count, last_key = 0, b""
    for piece in slices:
        deleted_count += piece.looked_at - len(piece.keys)
        if piece.keys:
            last_key = piece.keys[-1]
            order.add(zip((_unpack_version(packed)[2] for packed in piece.versions), piece.keys, strict=True))
        yield piece
        if order.is_complete:  # Another read was faster.
            candidates.sort()
            yield from _looked_up(store, candidates[bisect_right(candidates, last_key) :], revision, slice_keys)
            return
    if is_search_by_creation(request) or deleted_count >= DELETED_PER_KEY_MIN * len(order):
        store.creation_orders.end(range_, order, deleted_count)


def _looked_up(store: Store, keys: list[bytes], revision: int, slice_keys: int) -> Iterator[Slice]:
    """Yield those of some sorted keys that exist at a revision."""
    for start in range(0, len(keys), slice_keys):
        some = keys[start : start + slice_keys]
        found = {key: packed for key in some if (packed := store.version_at(key, revision)) is not None}
        yield Slice(list(found), list(found.values()), [], len(some), is_current=False)
