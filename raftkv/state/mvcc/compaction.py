"""Physical compaction: deletes old records in small slices, after no read can see them any more.

    revisions   a₁ b₁ c₁ │ c₂ a₂ c₃ b₂ │ a₃ …        the walk reads       c₂ a₂ c₃ b₂
                 swept ──┘    compact ─┘             the pruning removes  a₁ b₁ c₁ c₂   from the index, by key
                                                     the sweep deletes    a₁ b₁ c₁ c₂   from the data file, by revision

A round has three parts. The *walk* reads the records from where the last round ended up to the compact revision, and
notes their keys. The *pruning* removes the older versions of these keys from the index, and their tombstones. The
*sweep* deletes the values of these versions. Each part follows the order of its database, so that it visits a page
once, and not once for each record on it. The duration depends on the number of writes since the previous compaction,
not on the number of keys. If these writes are a large part of the store, one *scan* of the index replaces the walk and
the pruning (`compaction_scan`).

Changes at the compact revision itself stay until the next compaction, because a watch can still begin there.

After a restart, the index again has all values that the sweep had not reached, and the round is repeated. The sweep
deletes a tombstone after the versions before it, so no deleted key returns. An index in the data file must match the
values at each commit, so it gets a whole, short round in each slice.

Nodes make different progress, but this does not affect the results of reads and hashes.
`raftkv.state.machine.compaction_pace` decides when the next slice is removed.
"""

from __future__ import annotations

import sys
from itertools import chain
from typing import Final
from zlib import crc32

from raftkv.pb.stored_values import user_key_of
from raftkv.state.mvcc.compaction_round import OBSOLETE, ROUND_RECORDS, WALK_WEIGHT, Round
from raftkv.state.mvcc.compaction_scan import extent_from, plan_scan, scan_some
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.prefetch import fetch_records
from raftkv.state.mvcc.schema import (
    KEY_BYTES_MAX,
    REVISION,
    REVISION_BYTES,
    SUB_MAX,
    TOMBSTONE,
    VERSION_COUNT,
)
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

_pack_obsolete = OBSOLETE.pack


def is_due(store: Store) -> bool:
    """Return whether there are compacted records that can be removed now."""
    return store.round is not None or store.removable_revision > max(0, store.swept_revision)


def records_to_wait(store: Store) -> int:
    """Return the number of further writes after whose compaction the next round would cost much less for each record.

    The sweep rewrites a whole page, however few of its values it deletes. Large values have pages of their own.
    """
    store.begin()
    due = extent_from(store, _start_of_walk(store))
    if due is None or due.has_large_values:
        return 0
    dense = int(DENSE_FACTOR * (due.entries - due.records))
    return max(0, dense - due.records) if dense <= ROUND_RECORDS else 0


def compact_some(store: Store, *, records: int) -> bool:
    """Do the work for about `records` records, which is one part of a round for up to three times as many. Returns False
    if no work is left. Large values end a slice early, so it adds its real share to `Store.compaction_work`.

    Raises:
        lmdb.MapFullError
    """
    if not is_due(store):
        return False
    assert not store.is_moving_index, "the move of the index would miss the removals"
    store.begin()
    store.dirty = True
    work = store.round = store.round or _new_round(store)
    done: float = records
    if not store.has_memory_index:
        walked, is_last = _walk(store, work, records)
        done = records if is_last else walked
        work.end_walk()
        _prune(store, work, sys.maxsize)
        _sweep(store, work, sys.maxsize)
    elif work.scan is not None and work.weight < ROUND_RECORDS:
        done = scan_some(store, work, records)
    elif work.keys is None:
        done, is_last = _walk(store, work, PARTS * records)
        done = records if is_last else done / PARTS
        if is_last or work.weight >= ROUND_RECORDS:
            work.end_walk()
    elif work.last_revisions:
        _prune(store, work, PARTS * records)
    else:
        _sweep(store, work, records if work.has_large_values else SWEEP_FACTOR * records)
    store.compaction_work += max(done, WORK_SHARE_MIN * records)
    return is_due(store)


def _new_round(store: Store) -> Round:
    work = Round()
    if store.has_memory_index:
        plan_scan(store, work, _start_of_walk(store))
    if work.scan is not None:
        _note_walked(store, work.scan.last_revision, SUB_MAX)
        work.end_walk()
    return work


def _start_of_walk(store: Store) -> bytes:
    if 0 < store.kept_at < store.compact_revision:
        return REVISION.pack(store.kept_at, 0)
    main, sub = store.walked_through
    return REVISION.pack(main, sub + 1) if sub < SUB_MAX else REVISION.pack(main + 1, 0)


def _note_walked(store: Store, main: int, sub: int) -> None:
    store.walked_through = (main, sub)
    store.removed_through = max(store.removed_through, (main, sub))
    store.kept_at = main if main == store.compact_revision else 0


def _walk(store: Store, work: Round, records: int) -> tuple[int, bool]:
    """Note the keys of the next records. Returns their number, and whether these were the last ones."""
    cursor, start = store.revisions_cursor, _start_of_walk(store)
    last = end = REVISION.pack(store.removable_revision, SUB_MAX)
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
    _note_walked(store, *REVISION.unpack(last))
    return len(written), last == end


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
        index, place = (short, key) if len(key) <= KEY_BYTES_MAX else store.place_of(key)
        last, packed = last_revisions[key], index.first_version(place)
        assert packed is not None, f"{key!r} is not in the index"
        while packed < last and packed < kept:
            if len(obsolete) >= records:
                work.unfinished = [key]
                work.add_values(obsolete)
                return
            obsolete.append(_pack_obsolete(packed, crc32(place + packed, index.salt)))
            index.delete()  # This moves LMDB's cursor to the next version.
            packed = index.found_version()
        assert packed.startswith(last) or kept <= packed < last, f"{key!r}: {packed!r} stands where {last!r} should"
        if packed[VERSION_COUNT] == TOMBSTONE and packed < kept:
            obsolete.append(_pack_obsolete(packed, crc32(place + packed, index.salt)))
            index.delete()
            if index is not short and not index.seek(place):
                store.leave(key)
        del last_revisions[key]
        if visited >= records:
            break
    work.add_values(obsolete)


def _sweep(store: Store, work: Round, records: int) -> None:
    """Delete the next values from the data file, and end the round after the last one."""
    if work.fetched is not None:
        if work.fetched <= 0:
            work.fetched = _fetch(store, work, records if work.has_large_values else FETCHED_SLICES * records)
        work.fetched -= records
    if values := work.take_values(records):
        store.delete_values(values)
    if work.has_values:
        return
    work.weight = 0
    if work.scan is None:
        store.round, store.swept_through = None, store.walked_through


def _fetch(store: Store, work: Round, count: int) -> int:
    """Ask the kernel for the pages of the next `count` values. Returns how many values there are."""
    if revisions := [value[:REVISION_BYTES] for value in work.next_values(count)]:
        path = store.environment.path / DATA_FILE
        fetch_records(path, b"revisions", revisions, with_large_values=work.has_large_values)
    return len(revisions)
