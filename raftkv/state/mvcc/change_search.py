"""Finds the changes of some key ranges in the index, so that a watch need not read those of all other keys.

A search first walks over the keys of its ranges, and notes the next version of each that has one. It then merges the
versions of these keys into the order of the history. Both happen in steps, between which the store can change: later
versions are beyond `through`, and the caller must stop if its position is compacted.

*Long* keys exceed LMDB's limit, and have a separate index under their digests (`long_keys`). All others are *short*.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from functools import cached_property
from heapq import heappop, heappush, heapreplace
from itertools import islice
from operator import itemgetter
from typing import Final

from raftkv.state.mvcc.long_keys import VersionIndex, digest_of
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, REVISION, REVISION_BYTES
from raftkv.state.mvcc.store import Store

CHANGED_KEYS_MAX: Final = 20_000
"""A search is given up if more of its keys have changed. Each needs about 200 bytes."""
CHANGED_KEYS_PER_RANGE: Final = 10
"""Each further range raises that limit by this many keys, which need about as much memory as its watch."""
LONG_KEY_COST: Final = 3
"""A long key counts as this many keys for each `KEY_BYTES_MAX` of its length."""

KeyRange = tuple[bytes, bytes | None]
"""The first key and the exclusive end; None for no end."""
Record = tuple[bytes, bytes]
"""The revision of a change, packed as `schema.REVISION`, and its stored value."""

_start_of = itemgetter(0)


class ChangeSearch:
    """A search for one reader, whose position (a packed revision) never decreases.

    Attributes:
        ranges: the wanted keys. Ranges may overlap.
        through: the last revision that the walk covers; 0 before it has begun.
    """

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self.ranges = frozenset(ranges)
        self.through = 0
        self._unwalked: list[tuple[bytes, bytes | None, bool]] = []
        """The ranges that the walk has not finished, once for short keys and once (True) for long ones."""
        self._next_versions: list[tuple[bytes, bytes, bool]] = []
        """Heap with the next version of each changed key, the key or its digest, and whether it is long."""
        self._is_given_up = False

    @property
    def key_count(self) -> int:
        """Number of keys that the search keeps in memory."""
        return len(self._next_versions)

    @cached_property
    def _disjoint(self) -> list[KeyRange]:
        merged: list[KeyRange] = []
        for start, end in sorted(self.ranges, key=_start_of):
            if not merged or not _is_before(start, merged[-1][1]):
                merged.append((start, end))
            elif end is None or not _is_before(end, merged[-1][1]):
                merged[-1] = merged[-1][0], end
        return merged

    def wants(self, key: bytes) -> bool:
        after = bisect_right(self._disjoint, key, key=_start_of)
        return after > 0 and _is_before(key, self._disjoint[after - 1][1])

    # --- the walk -----------------------------------------------------------------------------------------------------

    def walk(self, store: Store, position: bytes, *, keys_max: int) -> bool:
        """Read about `keys_max` more keys. Returns whether `records` can find the changes from `position` on."""
        if self._is_given_up:
            return False
        store.begin()
        revision = REVISION.unpack(position)[0]
        if self.through < revision:
            self._begin(store)
        if self.through < revision:
            return False
        while self._unwalked and keys_max > 0:
            start, end, is_long = self._unwalked.pop()
            walk_range = self._walk_long if is_long else self._walk_short
            keys_max -= 1 + walk_range(store, start, end, position, keys_max)
        if self.key_count > CHANGED_KEYS_MAX + CHANGED_KEYS_PER_RANGE * (len(self._disjoint) - 1):
            self._is_given_up = True
            self._next_versions = []
        return not (self._unwalked or self._is_given_up)

    def _begin(self, store: Store) -> None:
        deferred = store.deferred_deletions  # The index lacks their tombstones.
        self.through = deferred.first_revision - 1 if deferred else store.revision
        kinds = (False,) if store.long_keys is None else (False, True)
        self._unwalked = [(start, end, is_long) for start, end in self._disjoint for is_long in kinds]
        self._next_versions = []

    def _walk_short(self, store: Store, start: bytes, end: bytes | None, position: bytes, keys_max: int) -> int:
        """Note the changed short keys of a range, leave its rest for the next step, and return the work."""
        keys = list(islice(_short_keys(store.index, start, end), keys_max + 1))
        if len(keys) > keys_max:
            self._unwalked.append((keys.pop(), end, False))
        cursor = store.index.cursor
        for key in keys:
            if cursor.set_range_dup(key, position):
                heappush(self._next_versions, (cursor.value(), key, False))
        return len(keys)

    def _walk_long(self, store: Store, start: bytes, end: bytes | None, position: bytes, keys_max: int) -> int:
        """Like `_walk_short`, for long keys."""
        if store.long_keys is None:  # A snapshot has replaced the state, and all long keys are compacted.
            return 0
        cursor, work = store.long_keys.index.cursor, 0
        for key in store.long_keys.order.in_range(start, end):
            if work >= keys_max:
                self._unwalked.append((key, end, True))
                break
            work += LONG_KEY_COST * (len(key) // KEY_BYTES_MAX)
            digest = digest_of(key)
            if cursor.set_range_dup(digest, position):
                heappush(self._next_versions, (cursor.value(), digest, True))
        return work

    # --- the changes --------------------------------------------------------------------------------------------------

    def records(self, store: Store, position: bytes) -> Iterator[Record]:
        """Yield the wanted records from `position` up to `through`, after `walk` has allowed it. A later call may begin
        at the last record that was yielded, but not before it.

        Raises:
            CorruptionError: a value is damaged.
        """
        heap, end = self._next_versions, REVISION.pack(self.through + 1, 0)
        while heap and heap[0][0] < position:  # The reader has read these versions without the search.
            self._advance(store, position)
        while heap and heap[0][0] < end:
            packed = heap[0][0]
            yield packed[:REVISION_BYTES], store.value(packed)
            self._advance(store, packed + b"\0")

    def _advance(self, store: Store, position: bytes) -> None:
        """Replace the first version in the heap by the next one of its key from `position` on."""
        _, index_key, is_long = self._next_versions[0]
        index: VersionIndex | None = store.index
        if is_long:
            index = None if store.long_keys is None else store.long_keys.index
        if index is not None and index.cursor.set_range_dup(index_key, position):
            heapreplace(self._next_versions, (index.cursor.value(), index_key, is_long))
        else:
            heappop(self._next_versions)


def _short_keys(index: VersionIndex, start: bytes, end: bytes | None) -> Iterator[bytes]:
    if index.cursor.set_range(start[:KEY_BYTES_MAX]):
        for key in index.cursor.iternext_nodup(keys=True, values=False):
            if not _is_before(key, end):
                return
            if key >= start:
                yield key


def _is_before(key: bytes, end: bytes | None) -> bool:
    return end is None or key < end
