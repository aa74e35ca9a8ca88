"""Decides whether the `start_cache` is outdated, and replaces it. `server.background.start_cache` sets the pace."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv.errors import StorageError
from raftkv.state.mvcc.checker import Draft, FileCheck
from raftkv.state.mvcc.environment import Reader
from raftkv.state.mvcc.memory_index import MemoryIndex
from raftkv.state.mvcc.start_cache import CACHE_FILE, DRAFT_FILE, discard
from raftkv.state.mvcc.store import Store
from raftkv.system.disk import disk_errors

CHANGED_SHARE: Final = 1 / 16
"""The cache is renewed when a start would have to decode this share of the records, and half of `records_min`."""
REMOVAL_WEIGHT: Final = 2_000
"""The removal of one record can change a whole group of pages, which has about this many."""


class CacheRenewal:
    """Belongs to the thread of the store. A store with fewer than `records_min` records has no cache."""

    def __init__(self, store: Store, *, records_min: int) -> None:
        self._store = store
        self._records_min = records_min
        self._counted = 0
        """The part of `_changes` that the `uncached_count` of the index contains."""
        self.path = store.environment.path / CACHE_FILE

    @property
    def _changes(self) -> int:
        return self._store.records_written + REMOVAL_WEIGHT * self._store.operation_counts.compacted

    @property
    def _memory_index(self) -> MemoryIndex | None:
        index = self._store.environment.index
        return index if isinstance(index, MemoryIndex) else None

    @property
    def might_be_due(self) -> bool:
        """A condition of `is_due` that any thread may read."""
        index = self._memory_index
        return index is not None and 2 * (index.uncached_count + self._changes - self._counted) >= self._records_min

    def is_due(self) -> bool:
        """Return whether to call `prepare`. This deletes the cache of a store that has become small."""
        store, index = self._store, self._memory_index
        # During a round of compaction, the index lacks entries whose values are still in the file.
        if index is None or not self.might_be_due or store.compactor.round is not None:
            return False
        index.uncached_count += self._changes - self._counted
        self._counted = self._changes
        with store.environment.reader() as reader:
            records = reader.txn.stat(store.environment.revisions)["entries"]
        if records < self._records_min:
            discard(self.path)
            return False
        return bool(index.uncached_count >= CHANGED_SHARE * records)

    def prepare(self) -> Callable[[], None]:
        """Return a function that renews the cache from the state, which must be committed with its index.

        Call the function exactly once, on any thread. It raises the errors of `FileCheck.run`, and then keeps the old
        cache.

        Raises:
            ResourceExhausted: too many read transactions are open.
        """
        store, index = self._store, self._memory_index
        assert not store.dirty, "the counters are ahead of what is committed"
        assert index is not None, "the index is in the data file"
        reader = store.reader()
        try:
            check = FileCheck(store.environment, reader)
        except StorageError as error:
            reader.close()
            return partial(_fail, error)  # An error on the store's thread would stop the member.
        return partial(self._renew, check, reader, index, index.uncached_count)

    def _renew(self, check: FileCheck, reader: Reader, index: MemoryIndex, uncached_count: int) -> None:
        draft = self.path.with_name(DRAFT_FILE)
        try:
            with reader, disk_errors(f"cannot write {draft}"):
                discard(draft)
                with open(draft, "xb", opener=partial(os.open, mode=0o600)) as file:
                    check.run(Draft(file, index))
                draft.replace(self.path)  # The reader ensures that the data file is still the same.
        finally:
            discard(draft)
        index.uncached_count -= uncached_count


def _fail(error: StorageError) -> None:
    raise error
