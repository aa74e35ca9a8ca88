"""Caches the keys of some ranges by create revision.

    [locks/a/, locks/a0)  ──►  17 locks/a/4754, 21 locks/a/4757, 22 locks/a/475a

Each contender in the queue of a lock asks for the last key that was created before its own
(`raftkv.pb.key_queue_requests`). If each request read the whole queue, n contenders would need n² steps.

The first such search in a long range caches the keys of this range, and later writes keep the cache current. Like
`key_blocks`, it is computed from the index, never stored, and emptied when the state is loaded again. It can differ
between nodes, and the responses that client sessions store for retries (`machine.sessions`) rely on it. A range must
therefore have the same response with and without it, also after the earlier changes of its txn.

Acquiring a lock without a holder needs only the number of *children* of its prefix: the keys below it without a further
slash. This number is cached for short queues, too.
"""

from __future__ import annotations

import weakref
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.pb.key_queue_requests import end_of
from raftkv.state.mvcc.schema import KEY_BYTES_MAX

RANGE_KEYS_MIN: Final = 64
"""A range with fewer keys is not cached, because reading it from the index takes no longer."""
UNREAD_CHANGES_MAX: Final = 10_000
"""After this many changes without a search, ranges with few existing keys are dropped, so that they slow no writes."""
KEYS_MAX: Final = 50_000
"""Maximum number of keys in all cached ranges: about 10 MB. Beyond it, the least recently read ranges are dropped."""
RANGES_MAX: Final = 16
"""Maximum number of cached ranges that are no prefixes. It is low, because every write must check each of them."""
PREFIXES_MAX: Final = 4096
"""Maximum number of cached ranges, and of prefixes whose children are counted. The least recently read one is dropped."""
DELETIONS_MAX: Final = 100
"""After a deletion of more keys, the affected ranges are dropped, because reading them again is faster."""

Range = tuple[bytes, bytes]
"""The start of a key range, and its end, which is not part of the range."""
Created = tuple[int, bytes]
"""A key, preceded by the revision at which it was created."""


class SearchResult(NamedTuple):
    """Result of a search for the first or the last created key in a range.

    Attributes:
        key: the key that was found; None if there is none.
        matched: number of keys whose create revision is within the limit of the search.
        total: number of keys in the range.
    """

    key: bytes | None
    matched: int
    total: int


class CreationOrder:
    """The keys of one range, by create revision. Reads add the existing keys in steps, and writes between those steps
    are recorded, too.

    Attributes:
        is_too_long: whether keys were left out, so that the range cannot become complete.
    """

    def __init__(self) -> None:
        self.is_complete = self.is_too_long = False
        self._revisions: dict[bytes, int] = {}
        self._ordered: list[Created] = []
        """The keys in the order of their creation; empty until all existing keys of the range were added."""
        self._gone: set[bytes] = set()
        """Keys that were deleted while the range was being read, and that must be ignored if the read adds them."""

    def __len__(self) -> int:
        return len(self._revisions)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._revisions)

    def add(self, keys: Iterable[Created]) -> None:
        """Add existing keys, which a read of this range has found in the index."""
        self.is_too_long |= len(self) > KEYS_MAX
        if self.is_too_long or self.is_complete:  # Another read can have been faster.
            return
        for revision, key in keys:
            if key not in self._gone:
                self._revisions.setdefault(key, revision)

    def complete(self) -> None:
        """Mark the range as complete, because all its existing keys were added."""
        self._ordered = sorted((revision, key) for key, revision in self._revisions.items())
        self._gone.clear()
        self.is_complete = True

    def create(self, key: bytes, revision: int) -> None:
        self._revisions[key] = revision
        if self.is_complete:
            insort(self._ordered, (revision, key))

    def delete(self, key: bytes) -> None:
        revision = self._revisions.pop(key, None)
        if not self.is_complete:
            self._gone.add(key)
        elif revision is not None:
            del self._ordered[bisect_left(self._ordered, (revision, key))]

    def oldest(self, count: int) -> list[bytes]:
        return [key for _, key in self._ordered[:count]]

    def place(self, *, is_last: bool, revision_max: int) -> SearchResult:
        """Find the key that was created first or last, up to `revision_max` (0: no limit). Of several with the same
        create revision, the alphabetically first one is returned, as in etcd.
        """
        ordered = self._ordered
        matched = bisect_right(ordered, revision_max, key=_revision_of) if revision_max else len(ordered)
        if not matched:
            return SearchResult(None, 0, len(ordered))
        found = bisect_left(ordered, ordered[matched - 1][0], key=_revision_of) if is_last else 0
        return SearchResult(ordered[found][1], matched, len(ordered))


class CreationOrders:
    """All cached ranges of one store."""

    def __init__(self) -> None:
        self._unread_changes = 0
        self._child_counts: dict[bytes, int] = {}
        self._complete: dict[Range, CreationOrder] = {}
        """Ranges whose keys are all in the cache, with the most recently read one last."""
        self._key_count = 0
        """Number of keys in these ranges."""
        self._prefixes: dict[int, dict[bytes, CreationOrder]] = {}
        """Those of them that are prefixes, by length. A write needs one lookup for each length."""
        self._others: dict[Range, CreationOrder] = {}
        self._incomplete: dict[Range, weakref.ref[CreationOrder]] = {}
        """Ranges that are still being read. The references are weak, so that an abandoned read leaves nothing behind.
        """

    def __len__(self) -> int:
        return len(self._complete) + len(self._incomplete) + len(self._child_counts)

    def clear(self) -> None:
        for range_ in list(self._complete):
            self._drop(range_)
        self._incomplete.clear()
        self._child_counts.clear()

    def child_count(self, prefix: bytes) -> int | None:
        """Return the number of children of a prefix, or None if it is not cached."""
        self._unread_changes = 0
        if (count := self._child_counts.pop(prefix, None)) is not None:
            self._child_counts[prefix] = count
        elif (order := self._complete.get((prefix, end_of(prefix)))) is not None:
            count = self.count_children(prefix, order)
        return count

    def count_children(self, prefix: bytes, keys: Iterable[bytes]) -> int:
        """Cache and return the number of children of a prefix, given all its current keys."""
        counts, count = self._child_counts, sum(key.find(b"/", len(prefix)) < 0 for key in keys)
        if len(prefix) <= KEY_BYTES_MAX:
            counts[prefix] = count
        if len(counts) > PREFIXES_MAX:
            del counts[next(iter(counts))]
        return count

    def find(self, range_: Range) -> CreationOrder | None:
        """Return a cached range, or None if it is missing or incomplete."""
        self._unread_changes = 0
        order = self._complete.pop(range_, None)
        if order is not None:
            self._complete[range_] = order
        return order

    def begin(self, range_: Range) -> CreationOrder:
        """Begin to cache the keys of a range, or join the reads that are doing so. Each must read the whole range."""
        known = self._incomplete.get(range_)
        if known is not None and (order := known()) is not None:
            return order
        self._drop_abandoned()
        order = CreationOrder()
        self._incomplete[range_] = weakref.ref(order)
        return order

    def end(self, range_: Range, order: CreationOrder) -> None:
        """Mark a range as complete after its last key was added, or drop it if it has too few or too many keys."""
        known = self._incomplete.get(range_)
        if known is None or known() is not order:
            return  # During this read, the cache was emptied, or many keys of the range were deleted.
        del self._incomplete[range_]
        if order.is_too_long or len(order) > KEYS_MAX:
            return
        start, end = range_
        if start.endswith(b"/") and end == end_of(start):
            self.count_children(start, order)
        if len(order) >= RANGE_KEYS_MIN:
            order.complete()
            self._add(range_, order)
            self._make_room()

    def change(self, key: bytes, created: int) -> None:
        """Update the cached ranges after a key was created at revision `created`, or deleted (0)."""
        if not (self._child_counts or self._complete or self._incomplete):
            return
        self._unread_changes += 1
        if self._unread_changes == UNREAD_CHANGES_MAX:
            for range_ in [one for one, order in self._complete.items() if len(order) < RANGE_KEYS_MIN]:
                self._drop(range_)
            self._drop_abandoned()
            self._child_counts.clear()
        if (parent := key[: key.rfind(b"/") + 1]) in self._child_counts:
            self._child_counts[parent] += 1 if created else -1
        if not (self._complete or self._incomplete):
            return
        for order in self._around(key):
            if created:
                order.create(key, created)
            else:
                order.delete(key)
            if order.is_complete:
                self._key_count += 1 if created else -1
        if self._key_count > KEYS_MAX:
            self._make_room()

    def _around(self, key: bytes) -> Iterator[CreationOrder]:
        """Yield the ranges that contain a key."""
        for length, prefixes in self._prefixes.items():
            if (order := prefixes.get(key[:length])) is not None:
                yield order
        for (start, end), order in self._others.items():
            if start <= key < end:
                yield order
        for (start, end), known in self._incomplete.items():
            if start <= key < end and (order := known()) is not None:
                yield order

    def delete_all(self, keys: Sequence[bytes]) -> None:
        """Record the deletion of keys, given in ascending order. If they are many, the affected ranges are dropped."""
        if len(keys) <= DELETIONS_MAX:
            for key in keys:
                self.change(key, 0)
            return
        first, last = keys[0], keys[-1]
        for prefix in [one for one in self._child_counts if first[: len(one)] <= one <= last]:
            del self._child_counts[prefix]
        for range_ in [one for one in (*self._complete, *self._incomplete) if one[0] <= last and first < one[1]]:
            if self._incomplete.pop(range_, None) is None:
                self._drop(range_)

    def _add(self, range_: Range, order: CreationOrder) -> None:
        start, end = range_
        self._complete[range_] = order
        self._key_count += len(order)
        if _is_prefix(start, end):
            self._prefixes.setdefault(len(start), {})[start] = order
        else:
            self._others[range_] = order

    def _drop(self, range_: Range) -> None:
        start, _ = range_
        self._key_count -= len(self._complete.pop(range_))
        if self._others.pop(range_, None) is None:
            prefixes = self._prefixes[len(start)]
            del prefixes[start]
            if not prefixes:
                del self._prefixes[len(start)]

    def _drop_abandoned(self) -> None:
        """Remove the entries of reads that have ended early, because every write checks all entries."""
        self._incomplete = {one: known for one, known in self._incomplete.items() if known() is not None}

    def _make_room(self) -> None:
        if len(self._others) > RANGES_MAX:
            self._drop(next(filter(self._others.__contains__, self._complete)))
        while len(self._complete) > PREFIXES_MAX or self._key_count > KEYS_MAX:
            self._drop(next(iter(self._complete)))


def _is_prefix(start: bytes, end: bytes) -> bool:
    return 0 < len(start) == len(end) <= KEY_BYTES_MAX and start[:-1] == end[:-1] and start[-1] + 1 == end[-1]


def _revision_of(created: Created) -> int:
    return created[0]
