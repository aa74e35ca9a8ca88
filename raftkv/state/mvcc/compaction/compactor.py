"""The progress of compaction, the reads that delay it, and the bounded slices in which it runs.

A *round* has three parts: the *walk* collects the written keys, the *pruning* removes their old versions from the
index, and the *sweep* deletes the values. A *scan* of the index can replace the first two. The package's docstring has
details.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import TYPE_CHECKING, Final, Protocol
from zlib import crc32

from raftkv.pb.stored_values import user_key_of
from raftkv.state.mvcc.compaction.rounds import OBSOLETE, ROUND_RECORDS, WALK_WEIGHT, Round
from raftkv.state.mvcc.compaction.scan import extent_from, plan_scan, scan_some
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.prefetch import fetch_records
from raftkv.state.mvcc.schema import (
    FEW_VERSIONS,
    KEY_BYTES_MAX,
    REVISION,
    REVISION_BYTES,
    SUB_MAX,
    TOMBSTONE,
    VERSION_COUNT,
)

if TYPE_CHECKING:
    from raftkv.state.mvcc.store import Store

SLICE_BYTES: Final = 1 << 20
"""A slice also ends when its values reach this size, because a single value can be as large as a request."""
BYTES_PER_WEIGHT: Final = 1024
"""Values of this total size count as another record, so that the space of large values is freed sooner."""
PARTS: Final = 3
SWEEP_FACTOR: Final = 2
"""A slice of the sweep deletes this many small values for each record, and then takes as long as other slices."""
FETCHED_SLICES: Final = 8
"""The sweep of small values fetches their pages for this many slices at a time."""
WORK_SHARE_MIN: Final = 0.1
"""A slice counts as at least this share of a whole one, which limits the slices that a request can wait for."""
DENSE_FACTOR: Final = 2 / 3
"""With this many records for each other one, a round deletes several small values from most pages that it changes."""
VALUES_PER_PAGE: Final = 8
"""Estimated number of values on a page of the data file."""

_pack_obsolete = OBSOLETE.pack


class HistoryReader(Protocol):
    """An object that reads every change soon after it was made (`history.ChangeReader`)."""

    @property
    def revision(self) -> int:
        """The reader has already processed all changes before this revision."""


class Compactor:
    """Removes the compacted records of a store. Other threads may only read its progress, and leave `pinned`.

    Invariant: up to `swept_through`, each key has at most one record below the compact revision, and this record is no
    tombstone.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.removed_through = (0, 0)
        """Records might have been removed up to this revision and change number (main, sub)."""
        self._walked_through = self.swept_through = (0, 0)
        """Positions that the walk and the last complete round have reached."""
        self.round: Round | None = None
        """The round that is in progress."""
        self._kept_at = 0
        """The compact revision at which the last removal of old records ended; 0 if the removal has not reached the
        compact revision yet. The records at this revision were kept, and can be removed after the next compaction.
        """
        self._awaited_revision = 0
        self.pages_swept = 0
        """Estimated number of pages that were changed in the data file since this node started."""
        self.work_done = 0.0
        """The work since this node started, in records."""
        self._pins: dict[object, int] = {}
        """Revisions of reads in progress, whose records are kept. Each update of this dictionary is a single atomic
        operation, because an abandoned read might end on any thread.
        """
        self._history_reader: HistoryReader | None = None

    def load(self, removed_through: tuple[int, int], swept_through: tuple[int, int]) -> None:
        """Return to the progress of a commit."""
        self.removed_through = removed_through
        self._walked_through = self.swept_through = swept_through
        self.round = None
        self._kept_at = self._walked_through[0]  # An estimate, because it is not stored.

    def hurry_to(self, revision: int) -> None:
        """Delay no round up to this revision, because the caller of a `physical` compaction waits for it."""
        self._awaited_revision = revision

    # --- records that must stay ---------------------------------------------------------------------------------------

    def keep_history_for(self, reader: HistoryReader | None) -> None:
        """Keep all changes that `reader` has not read yet. With None, compaction waits for no reader."""
        self._history_reader = reader

    @property
    def has_history_reader(self) -> bool:
        return self._history_reader is not None

    @contextmanager
    def pinned(self, revision: int) -> Iterator[None]:
        """Make compaction keep the records that a read at `revision` needs. The block can end on another thread."""
        pin = object()
        self._pins[pin] = revision
        try:
            yield
        finally:
            del self._pins[pin]

    @property
    def removable_revision(self) -> int:
        """Revision up to which compaction may remove records from disk now, because no read needs them."""
        store, reader = self._store, self._history_reader
        revision_max = store.compact_revision if reader is None else reader.revision - 1
        if store.deferred_deletions:
            revision_max = min(revision_max, store.deferred_deletions.first_revision - 1)
        return min(store.compact_revision, revision_max, *self._pins.values())

    @property
    def removed_revision(self) -> int:
        """Revision up to which reads must not expect any compacted record."""
        return _last_whole(*self.removed_through)

    @property
    def swept_revision(self) -> int:
        """Revision up to which all compacted records were removed from disk."""
        return _last_whole(*self.swept_through)

    # --- rounds -------------------------------------------------------------------------------------------------------

    def is_due(self) -> bool:
        """Return whether there are compacted records that can be removed now."""
        return self.round is not None or self.removable_revision > max(0, self.swept_revision)

    def may_wait(self) -> bool:
        """Return whether the next round may be delayed: it has not begun, could grow, and no caller waits for it."""
        is_awaited = self.swept_revision < self._awaited_revision
        return self.round is None and not is_awaited

    def records_to_wait(self) -> int:
        """Return the number of further writes after whose compaction the next round costs much less for each record.

        The sweep rewrites a whole page, however few of its values it deletes. Large values have pages of their own.
        """
        self._store.begin()
        due = extent_from(self._store, self._start_of_walk(), self.removable_revision)
        if due is None or due.has_large_values:
            return 0
        dense = int(DENSE_FACTOR * (due.entries - due.records))
        return max(0, dense - due.records) if dense <= ROUND_RECORDS else 0

    def compact_some(self, *, records: int) -> bool:
        """Do the work for about `records` records, which is one part of a round for up to three times as many. Returns
        False if no work is left. Large values end a slice early, so it adds its real share to `work_done`.

        Raises:
            lmdb.MapFullError
        """
        if not self.is_due():
            return False
        self._store.begin()
        self._store.mark_dirty()
        self.work_done += max(self._part_of_round(records), WORK_SHARE_MIN * records)
        return self.is_due()

    def _part_of_round(self, records: int) -> float:
        """Continue or begin a round, and return the work in records."""
        work = self.round = self.round or self._new_round()
        done: float = records
        if work.scan is not None and work.weight < ROUND_RECORDS:
            done = scan_some(self._store, work, records)
        elif work.keys is None:
            done, is_last = self._walk(work, PARTS * records)
            done = records if is_last else done / PARTS
            if is_last or work.weight >= ROUND_RECORDS:
                work.end_walk()
        elif work.last_revisions:
            _prune(self._store, work, PARTS * records)
        else:
            self._sweep(work, records if work.has_large_values else SWEEP_FACTOR * records)
        return done

    def _new_round(self) -> Round:
        work = Round()
        plan_scan(self._store, work, self._start_of_walk(), self.removable_revision)
        if work.scan is not None:
            self._note_walked(work.scan.last_revision, SUB_MAX)
            work.end_walk()
        return work

    def _start_of_walk(self) -> bytes:
        if 0 < self._kept_at < self._store.compact_revision:
            return REVISION.pack(self._kept_at, 0)
        main, sub = self._walked_through
        return REVISION.pack(main, sub + 1) if sub < SUB_MAX else REVISION.pack(main + 1, 0)

    def _note_walked(self, main: int, sub: int) -> None:
        self._walked_through = (main, sub)
        self.removed_through = max(self.removed_through, (main, sub))
        self._kept_at = main if main == self._store.compact_revision else 0

    def _walk(self, work: Round, records: int) -> tuple[int, bool]:
        """Note the keys of the next records. Returns their number, and whether these were the last ones."""
        cursor, start = self._store.revisions_cursor, self._start_of_walk()
        last = end = REVISION.pack(self.removable_revision, SUB_MAX)
        written: list[tuple[bytes, bytes]] = []
        size = 0
        for revision, stored in cursor if cursor.set_range(start) else ():
            if revision > end:
                break
            written.append((user_key_of(stored), revision))
            size += len(stored)
            if len(written) == records or size >= SLICE_BYTES:
                last = revision
                break
        work.add_keys(written)
        work.weight += WALK_WEIGHT * (len(written) + size // BYTES_PER_WEIGHT)
        self._note_walked(*REVISION.unpack(last))
        return len(written), last == end

    def _sweep(self, work: Round, records: int) -> None:
        """Delete the next values from the data file, and end the round after the last one."""
        if work.fetched is not None:
            if work.fetched <= 0:
                work.fetched = _fetch(self._store, work, records if work.has_large_values else FETCHED_SLICES * records)
            work.fetched -= records
        if values := work.take_values(records):
            self._store.delete_values(values)
            self.pages_swept += _pages_of(values)
        if work.has_values:
            return
        work.weight = 0
        if work.scan is None:
            self.round, self.swept_through = None, self._walked_through


def _prune(store: Store, work: Round, records: int) -> None:
    """For the next keys, remove the versions that precede the last one of the walk from the index. If that one is a
    tombstone, remove it, too. Versions at or after the compact revision stay.
    """
    assert work.keys is not None, "the walk has not ended"
    kept = REVISION.pack(store.compact_revision, 0)
    short, last_revisions = store.index, work.last_revisions
    obsolete: list[bytes] = []
    unfinished, work.unfinished = work.unfinished, []
    for visited, key in enumerate(chain(unfinished, work.keys), start=1):
        index, index_key = (short, key) if len(key) <= KEY_BYTES_MAX else store.locate_key(key)
        last, packed = last_revisions[key], index.first_version(index_key)
        assert packed is not None, f"{key!r} is not in the index"
        while packed < last and packed < kept:
            if len(obsolete) >= records:
                work.unfinished = [key]
                work.add_values(obsolete)
                return
            obsolete.append(_pack_obsolete(packed, crc32(index_key + packed, index.salt)))
            index.delete()  # This moves LMDB's cursor to the next version.
            packed = index.found_version()
        assert packed.startswith(last) or kept <= packed < last, f"{key!r}: {packed!r} stands where {last!r} should"
        if packed[VERSION_COUNT] == TOMBSTONE and packed < kept:
            obsolete.append(_pack_obsolete(packed, crc32(index_key + packed, index.salt)))
            index.delete()
            if index is not short and not index.seek(index_key):
                store.leave(key)
        elif packed[VERSION_COUNT] > FEW_VERSIONS:
            index.free_own_page(index_key)
        del last_revisions[key]
        if visited >= records:
            break
    work.add_values(obsolete)


def _fetch(store: Store, work: Round, count: int) -> int:
    """Ask the kernel for the pages of the next `count` values. Returns how many values there are."""
    if revisions := [value[:REVISION_BYTES] for value in work.next_values(count)]:
        path = store.environment.path / DATA_FILE
        fetch_records(path, b"revisions", revisions, with_large_values=work.has_large_values)
    return len(revisions)


def _pages_of(values: Sequence[bytes]) -> int:
    """Estimate the number of pages that contain these values, which are `OBSOLETE` in ascending order."""
    span: int = REVISION.unpack_from(values[-1])[0] - REVISION.unpack_from(values[0])[0]
    return min(len(values), 1 + max(len(values), span) // VALUES_PER_PAGE)


def _last_whole(main: int, sub: int) -> int:
    return main if sub == SUB_MAX else main - 1
