"""Counts the space that a compaction would free.

A compaction to a revision frees the values that the changes up to it have replaced. Later writes do not alter that, so
the count only moves forward, and reads each change once between two compactions.
"""

from __future__ import annotations

from mmap import PAGESIZE
from typing import Final

from raftkv.state.mvcc.evictable import SLICE_BYTES, SLICE_RECORDS
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.memory_index import VERSION_BYTES
from raftkv.state.mvcc.store import Store

RECORD_BYTES: Final = 26
"""The revision of a stored value, and LMDB's header."""


class HistoryCount:
    """The history from the compact revision `compacted` on, as far as it was read."""

    def __init__(self, compacted: int) -> None:
        self.compacted = compacted
        self._reader = ChangeReader(max(1, compacted))
        self.size_bytes = 0
        self.index_bytes = 0
        """The part of `size_bytes` that is in memory."""
        self.revision = 0
        """A compaction to this revision frees these bytes. It can be one beyond the store's revision."""

    def has_read(self, revision: int) -> bool:
        return self._reader.revision > revision

    def read_some(self, store: Store, wanted_bytes: float) -> None:
        """Count a limited number of further changes, on the state machine's thread."""
        size = max(PAGESIZE, int(min(SLICE_BYTES, wanted_bytes)))
        for change in self._reader.read(store, records=SLICE_RECORDS, size=size, previous=True).changes:
            if change.previous:
                self._add(len(change.previous), VERSION_BYTES, change.revision)
            if not change.is_put:  # A tombstone at the compact revision itself stays.
                self._add(len(change.stored), VERSION_BYTES + len(change.key), change.revision + 1)

    def _add(self, stored_bytes: int, index_bytes: int, revision: int) -> None:
        size = stored_bytes + RECORD_BYTES
        padding = -size % PAGESIZE if size > PAGESIZE // 2 else 0  # A large value has pages of its own.
        self.size_bytes += size + padding + index_bytes
        self.index_bytes += index_bytes
        self.revision = max(self.revision, revision)
