"""Lists the existing keys of those parts of the index that consist mostly of deleted keys, so that reads skip the rest.

    index     a  b  c  ·  ·  ·  ·  h  ·  ·  ·  ·  ·  n  ·  ·  q  r  s          · is a deleted key
    sparse            [d ──────────────────────────────────── q): h, n

A read that walks over many deleted keys adds each part of its walk at once, so reads that run side by side share one
scan. A write only adds the keys that it creates. The next read *retires* the listed keys that were deleted. The latest
retired keys are kept for reads at a slightly older revision, such as those that were queued.

Invariant: a key that exists in a sparse range at any revision from `since` on is listed, or was retired with a later
revision. Versions always come from the index, so a needless key in the list costs only time.

Sparse ranges are never stored, and differ between members. `selection` finds the same keys with and without them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from operator import attrgetter, itemgetter
from typing import Final

from raftkv.state.mvcc.schema import REVISION

MEMORY_BYTES_MAX: Final = 32 << 20
"""At this size, the retired keys and the longest lists are dropped, until a quarter is free. A range is therefore only
scanned again after 8 MiB of other keys were read or created.
"""
LIST_BYTES_MAX: Final = 128 << 10
"""A range with a longer list is split, so that adding a key stays quick. Neighbours are joined up to half of this."""
RETIRED_KEYS: Final = 1000
"""A range keeps this number of retired keys whenever it has collected twice as many."""
RECENT_REVISIONS: Final = 10_000
"""A scan retires the keys that were deleted within this many revisions. It handles older ones in bulk."""

_RANGE_OVERHEAD_BYTES: Final = 1024
_LISTED_OVERHEAD_BYTES: Final = 64
_RETIRED_OVERHEAD_BYTES: Final = 160

_key_of = itemgetter(1)
_revision_of = REVISION.unpack_from


@dataclass(slots=True)
class SparseRange:
    """The keys from `start` up to, but not including, `end`. Only `SparseRanges` changes it.

    Attributes:
        keys: the listed keys, in ascending order.
        since: reads at an older revision must walk the index.
        retired: deleted keys, each preceded by the revision of its deletion.
        last_retired: the highest of these revisions.
        checked_at: the progress of compaction (`Compactor.swept_revision`) when a read last checked that the range is
            still sparse.
    """

    start: bytes
    end: bytes
    keys: list[bytes]
    list_bytes: int
    since: int = 0
    retired: list[tuple[int, bytes]] = field(default_factory=list)
    retired_bytes: int = 0
    last_retired: int = 0
    checked_at: int | None = None

    @property
    def size(self) -> int:
        return _RANGE_OVERHEAD_BYTES + len(self.start) + len(self.end) + self.list_bytes + self.retired_bytes

    def candidates(self, start: bytes, end: bytes, revision: int, count: int) -> list[bytes]:
        """Return the first `count` keys from `start` up to `end` that might exist at `revision` or later."""
        first = bisect_left(self.keys, start)
        keys = self.keys[first : min(first + count, bisect_left(self.keys, end))]
        if revision >= self.last_retired:
            return keys
        later = {key for deleted, key in self.retired if deleted > revision and start <= key < end}
        return sorted(later.union(keys))[:count]


class SparseRanges:
    """All sparse ranges of a store, which do not overlap."""

    def __init__(self) -> None:
        self.starts: list[bytes] = []
        """The start of each range, in ascending order."""
        self._ranges: list[SparseRange] = []
        self.size = 0
        """An upper estimate of the memory in use."""

    def clear(self) -> None:
        self._replace(0, len(self._ranges), [])

    # --- reads --------------------------------------------------------------------------------------------------------

    def at(self, start: bytes, end: bytes | None) -> tuple[SparseRange | None, bytes | None]:
        """Return the range that contains `start`, if any, and the next border of a range, or `end` if that is first."""
        position = bisect_right(self.starts, start)
        if position and start < (found := self._ranges[position - 1]).end:
            return found, found.end if end is None or found.end < end else end
        if position < len(self.starts) and (end is None or self.starts[position] < end):
            return None, self.starts[position]
        return None, end

    def touches(self, start: bytes, end: bytes | None) -> bool:
        """Return whether a range ends at `start`, or the next one begins at `end`."""
        position = bisect_left(self.starts, start)
        return end in self.starts[position : position + 1] or self._ending_at(start) is not None

    def _ending_at(self, key: bytes) -> SparseRange | None:
        position = bisect_left(self.starts, key)
        return self._ranges[position - 1] if position and self._ranges[position - 1].end == key else None

    def add(
        self, start: bytes, end: bytes, keys: list[bytes], deleted: list[bytes], tombstones: list[bytes], present: int
    ) -> None:
        """Add a range that overlaps no other, given all its existing keys, and its deleted ones with their versions."""
        added = SparseRange(start, end, keys.copy(), _list_bytes(keys))
        if deleted:
            before = self._ending_at(start)
            newest, _ = _revision_of(max(tombstones))
            added.since = min(newest, max(present - RECENT_REVISIONS, before.since if before else 0))
            if added.since < newest:
                _retire(added, _with_revisions(deleted, tombstones))
        position = bisect_left(self.starts, start)
        self._replace(position, position, [added])
        self._tidy(position)

    def retire(self, sparse: SparseRange, deleted: list[bytes], tombstones: list[bytes]) -> None:
        """Remove deleted keys, given in ascending order with their versions, from the list of a range."""
        self.size -= sparse.size
        part = slice(bisect_left(sparse.keys, deleted[0]), bisect_right(sparse.keys, deleted[-1]))
        gone = set(deleted)
        sparse.keys[part] = [key for key in sparse.keys[part] if key not in gone]
        sparse.list_bytes -= _list_bytes(deleted)
        _retire(sparse, _with_revisions(deleted, tombstones))
        self.size += sparse.size
        self._tidy(bisect_left(self.starts, sparse.start))

    def checked(self, sparse: SparseRange, swept_revision: int, *, is_sparse: bool) -> None:
        """Record whether a range still has many deleted keys, and drop it if not."""
        sparse.checked_at = swept_revision
        if not is_sparse:
            position = bisect_left(self.starts, sparse.start)
            self._replace(position, position + 1, [])

    # --- writes -------------------------------------------------------------------------------------------------------

    def created(self, key: bytes) -> None:
        position = bisect_right(self.starts, key) - 1
        if position < 0 or key >= (sparse := self._ranges[position]).end:
            return
        keys = sparse.keys
        place = bisect_left(keys, key)
        if place < len(keys) and keys[place] == key:
            return
        keys.insert(place, key)
        size = len(key) + _LISTED_OVERHEAD_BYTES
        sparse.list_bytes += size
        self.size += size
        if sparse.list_bytes > LIST_BYTES_MAX and len(keys) > 1:
            middle = keys[len(keys) // 2]
            halves = [_part(sparse, sparse.start, middle), _part(sparse, middle, sparse.end)]
            self._replace(position, position + 1, halves)
        if self.size > MEMORY_BYTES_MAX:
            self._make_room()

    # --- order and size -----------------------------------------------------------------------------------------------

    def _replace(self, first: int, end: int, ranges: list[SparseRange]) -> None:
        self.size += sum(one.size for one in ranges) - sum(one.size for one in self._ranges[first:end])
        self._ranges[first:end] = ranges
        self.starts[first:end] = [one.start for one in ranges]

    def _tidy(self, position: int) -> None:
        """Join a changed range with its neighbours, and keep the limit of memory."""
        if position + 1 < len(self._ranges):
            self._join(position)
        if position:
            self._join(position - 1)
        if self.size > MEMORY_BYTES_MAX:
            self._make_room()

    def _join(self, position: int) -> None:
        """Join a range with the next one, if they touch and have short lists."""
        first, second = self._ranges[position : position + 2]
        if first.end != second.start or first.list_bytes + second.list_bytes > LIST_BYTES_MAX // 2:
            return
        self.size -= first.size + second.size
        first.end = second.end
        first.keys += second.keys
        first.list_bytes += second.list_bytes
        first.since = max(first.since, second.since)
        _retire(first, second.retired)
        self.size += first.size
        del self._ranges[position + 1], self.starts[position + 1]

    def _make_room(self) -> None:
        for sparse in self._ranges:
            self.size -= sparse.retired_bytes
            sparse.since = max(sparse.since, sparse.last_retired)
            sparse.retired.clear()
            sparse.retired_bytes = 0
        kept = sorted(self._ranges, key=attrgetter("size"))
        while self.size > MEMORY_BYTES_MAX * 3 // 4:
            self.size -= kept.pop().size
        self._ranges = sorted(kept, key=attrgetter("start"))
        self.starts = [one.start for one in self._ranges]


def _list_bytes(keys: list[bytes]) -> int:
    return sum(map(len, keys)) + len(keys) * _LISTED_OVERHEAD_BYTES


def _with_revisions(deleted: list[bytes], tombstones: list[bytes]) -> list[tuple[int, bytes]]:
    return [(_revision_of(packed)[0], key) for key, packed in zip(deleted, tombstones, strict=True)]


def _retire(sparse: SparseRange, deletions: list[tuple[int, bytes]]) -> None:
    """Add retired keys. If there are too many, the range stops serving the revisions that need the oldest ones."""
    if len(sparse.retired) + len(deletions) > 2 * RETIRED_KEYS:
        deletions = sorted(sparse.retired + deletions)[-RETIRED_KEYS - 1 :]
        sparse.since = max(sparse.since, deletions[0][0])
        sparse.retired.clear()
        sparse.retired_bytes = 0
    since = sparse.since
    needed = [one for one in deletions if one[0] > since]
    if needed:
        sparse.retired += needed
        sparse.retired_bytes += sum(map(len, map(_key_of, needed))) + len(needed) * _RETIRED_OVERHEAD_BYTES
        sparse.last_retired = max(sparse.last_retired, max(needed)[0])


def _part(whole: SparseRange, start: bytes, end: bytes) -> SparseRange:
    keys = whole.keys[bisect_left(whole.keys, start) : bisect_left(whole.keys, end)]
    part = SparseRange(start, end, keys, _list_bytes(keys), whole.since)
    _retire(part, [(revision, key) for revision, key in whole.retired if start <= key < end])
    return part
