"""The work that remains of a round of compaction: keys to prune and values to delete, each in ascending order.

The package's docstring explains the parts of a round: the walk, the pruning, the sweep, and the scan. Keys and values
are sorted in small parts, because a sort blocks all threads.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from heapq import heappop, heappush, merge
from itertools import islice
from typing import Final

OBSOLETE: Final = struct.Struct(">16sI")
"""A value to delete: its key in the database `revisions`, and the hash of its former index entry."""
ROUND_RECORDS: Final = 1_500_000
"""A round collects at most about this many values, which limits its memory to about 100 MB."""
WALK_WEIGHT: Final = 3
"""A record of the walk counts as this many values, because its key is kept, too."""
RUN_KEYS: Final = 8192
"""Number of keys that are sorted at a time, which takes 3 ms."""
_GROUP_BYTES: Final = 7
"""Values with the same first bytes, which are those of 256 revisions, are sorted together."""


@dataclass(slots=True)
class Scan:
    """A scan of the index (`scan`) for the records up to `last_revision`."""

    last_revision: int
    entries_per_record: float
    next_entry: tuple[bytes, bytes] | None = None


class Round:
    """Keys are added until the walk ends, and then taken. Values are added until all keys are done, and then taken.

    Attributes:
        weight: the work of the walk so far, or that of the scan since the last sweep (`ROUND_RECORDS`).
        fetched: how many of the next values had their pages fetched. It is None after a walk, whose values are too far
            apart to gain from that.
        has_large_values: whether a scan has found that the average value fills a page.
        scan: replaces the walk and the pruning; None if there is none, or if it has ended.
        last_revisions: for each key that remains to be pruned, the last of its revisions that the walk has read.
        keys: the keys to prune; None during the walk.
        unfinished: a key that the last slice took from `keys`, but did not finish.
    """

    def __init__(self) -> None:
        self.weight = 0
        self.fetched: int | None = None
        self.has_large_values = False
        self.scan: Scan | None = None
        self.last_revisions: dict[bytes, bytes] = {}
        self.keys: Iterator[bytes] | None = None
        self.unfinished: list[bytes] = []
        self._runs: list[list[bytes]] = []
        self._sorted_keys = 0
        self._groups: dict[bytes, list[bytes]] = {}
        self._group_order: list[bytes] = []
        """A heap of the keys of `_groups`."""
        self._next_values = deque[bytes]()

    def add_keys(self, written: Iterable[tuple[bytes, bytes]]) -> None:
        """Add records of the walk, as (key, revision)."""
        self.last_revisions.update(written)
        if len(self.last_revisions) - self._sorted_keys >= RUN_KEYS:
            self._sort_new_keys()

    def end_walk(self) -> None:
        self._sort_new_keys()
        self.keys, self._runs = merge(*self._runs), []

    def _sort_new_keys(self) -> None:
        self._runs.append(sorted(islice(reversed(self.last_revisions), len(self.last_revisions) - self._sorted_keys)))
        self._sorted_keys = len(self.last_revisions)

    @property
    def has_values(self) -> bool:
        return bool(self._next_values or self._groups)

    def add_values(self, values: Iterable[bytes]) -> None:
        """Add values to delete, packed as `OBSOLETE`."""
        groups = self._groups
        for value in values:
            if (group := groups.get(value[:_GROUP_BYTES])) is not None:
                group.append(value)
            else:
                groups[value[:_GROUP_BYTES]] = [value]
                heappush(self._group_order, value[:_GROUP_BYTES])

    def next_values(self, count: int) -> list[bytes]:
        """Return the `count` oldest values, or all that are left."""
        waiting = self._next_values
        while len(waiting) < count and self._groups:
            waiting.extend(sorted(self._groups.pop(heappop(self._group_order))))
        return list(islice(waiting, count))

    def take_values(self, count: int) -> list[bytes]:
        """Remove and return the `next_values`."""
        return [self._next_values.popleft() for _ in self.next_values(count)]
