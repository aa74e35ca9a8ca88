"""Collects the values that compaction has removed from the index, and returns them in the order of their revisions."""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable
from heapq import heappop, heappush
from typing import Final

OBSOLETE: Final = struct.Struct(">16sI")
"""A value to delete: its key in the database `revisions`, and the hash of its former index entry."""
_GROUP_BYTES: Final = 7
"""Values with the same first bytes, which are those of 256 revisions, are sorted together, so no sort takes long."""


class ObsoleteValues:
    """Values to delete, packed as `OBSOLETE`. Once the first one is taken, all must be taken before more are added.

    Attributes:
        walked_bytes: size of the records that compaction has read to find these values.
    """

    def __init__(self) -> None:
        self.walked_bytes = 0
        self._groups: dict[bytes, list[bytes]] = {}
        self._order: list[bytes] = []
        """A heap of the keys of `_groups`."""
        self._next = deque[bytes]()

    def __bool__(self) -> bool:
        return bool(self._next or self._order)

    def add(self, values: Iterable[bytes]) -> None:
        groups = self._groups
        for value in values:
            name = value[:_GROUP_BYTES]
            if name in groups:
                groups[name].append(value)
            else:
                groups[name] = [value]
                heappush(self._order, name)

    def take(self, count: int) -> list[bytes]:
        """Remove and return the `count` oldest values, or all that are left."""
        waiting = self._next
        while len(waiting) < count and self._order:
            waiting.extend(sorted(self._groups.pop(heappop(self._order))))
        return [waiting.popleft() for _ in range(min(count, len(waiting)))]
