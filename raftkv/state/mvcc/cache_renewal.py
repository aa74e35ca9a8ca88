"""Decides whether the `start_cache`, a file with a copy of the index that shortens a start, must be written again.

A *renewal* writes a draft of the new file, and renames it. `raftkv.server.background.start_cache` decides when.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from raftkv.errors import StorageError
from raftkv.state.mvcc.checker import Draft, FileCheck
from raftkv.state.mvcc.environment import Reader
from raftkv.state.mvcc.memory_index import MemoryIndex
from raftkv.state.mvcc.start_cache import CACHE_FILE, DRAFT_FILE, discard
from raftkv.state.mvcc.store import Store
from raftkv.system.disk import disk_errors

CHANGED_SHARE: Final = 1 / 16
"""The cache is outdated when a start would have to decode this share of the records, and half of `records_min`."""
REMOVED_SHARE: Final = 1 / 4
"""The cache saves little once the removed records are this share of the others, as when a full store halves its history."""
REMOVAL_WEIGHT: Final = 2_000
"""The removal of one record can change a whole group of pages (`page_groups`), which has about this many records."""


class RenewalReason(Enum):
    """Why the cache needs a renewal."""

    OUTDATED = auto()
    """Writes or compactions have changed the store."""
    MISSING = auto()
    """It was deleted, a large compaction has made it useless, or the index was built without enough help from it."""


class _Changes(NamedTuple):
    """Numbers of records, since the store was opened."""

    written: int = 0
    removed: int = 0


class CacheRenewal:
    """Belongs to the thread of the store. A store with fewer than `records_min` records has no cache."""

    def __init__(self, store: Store, *, records_min: int) -> None:
        self._store = store
        self._records_min = records_min
        self._cached_changes = _Changes()
        """`_changes` when the last successful renewal began."""
        self.path = store.environment.path / CACHE_FILE
        self._should_exist = self.path.exists()

    @property
    def records_written(self) -> int:
        """Any thread may read this counter."""
        return self._store.records_written

    @property
    def _changes(self) -> _Changes:
        return _Changes(self._store.records_written, self._store.operation_counts.compacted)

    def _uncached_count(self, index: MemoryIndex) -> int:
        now, cached = self._changes, self._cached_changes
        return index.uncached_count + now.written - cached.written + REMOVAL_WEIGHT * (now.removed - cached.removed)

    @property
    def might_be_due(self) -> bool:
        """A condition of any `need`, which any thread may read."""
        index = self._store.environment.index
        return self._should_exist or 2 * self._uncached_count(index) >= self._records_min

    def need(self) -> RenewalReason | None:
        """Return None if a renewal would gain little. This deletes the cache of a store that has become small."""
        environment, index = self._store.environment, self._store.environment.index
        if not self.might_be_due:
            return None
        with environment.reader() as reader:
            records = reader.txn.stat(environment.revisions)["entries"]
        if records < self._records_min:
            discard(self.path)
            self._should_exist = False
            index.uncached_count = min(index.uncached_count, records)
            return None
        removed = self._changes.removed - self._cached_changes.removed
        is_useless = removed >= REMOVED_SHARE * records and self._store.compactor.round is None
        is_lost = self._should_exist and (is_useless or not os.access(self.path, os.F_OK))
        if is_lost or index.uncached_count >= max(self._records_min, CHANGED_SHARE * records):
            return RenewalReason.MISSING
        is_outdated = self._uncached_count(index) >= max(self._records_min / 2, CHANGED_SHARE * records)
        return RenewalReason.OUTDATED if is_outdated else None

    def is_due(self) -> bool:
        """Return whether to call `prepare`."""
        # During a round of compaction, the index lacks entries whose values are still in the file.
        return self._store.compactor.round is None and self.need() is not None

    def prepare(self) -> Callable[[], None]:
        """Return a function that renews the cache from the state, which must be committed with its index.

        Call the function exactly once, on any thread. It raises the errors of `FileCheck.run`, and then keeps the old
        cache.

        Raises:
            ResourceExhausted: too many read transactions are open.
        """
        store, index = self._store, self._store.environment.index
        assert not store.dirty, "the counters are ahead of what is committed"
        reader = store.reader()
        try:
            check = FileCheck(store.environment, reader)
        except StorageError as error:
            reader.close()
            return partial(_fail, error)  # An error on the store's thread would stop the member.
        return partial(self._renew, check, reader, index, self._changes)

    def _renew(self, check: FileCheck, reader: Reader, index: MemoryIndex, changes: _Changes) -> None:
        draft = self.path.with_name(DRAFT_FILE)
        try:
            with reader, disk_errors(f"cannot write {draft}"):
                discard(draft)
                with open(draft, "xb", opener=partial(os.open, mode=0o600)) as file:
                    check.run(Draft(file, index))
                draft.replace(self.path)  # The reader ensures that the data file is still the same.
        finally:
            discard(draft)
        index.uncached_count = 0
        self._cached_changes = changes
        self._should_exist = True


def _fail(error: StorageError) -> None:
    raise error
