"""Physical compaction: deletes old records in small slices, after no read can see them any more.

    revisions   a₁ b₁ c₁ │ c₂ a₂ c₃ b₂ │ a₃ …        the walk finds     c₁ a₁ c₂ b₁
                 swept ──┘    compact ─┘             the sweep deletes  a₁ b₁ c₁ c₂

A round has two parts. The *walk* reads the records in the order of their revisions, from where the last round ended up
to the compact revision. For each, it removes the previous version of the key from the index, and a tombstone also
removes itself. The *sweep* then deletes the values of these versions in the order of their own revisions, so that a
page of the data file is written once, and not once for each value on it. The duration depends on the number of writes
since the previous compaction, not on the number of keys.

Changes at the compact revision itself stay until the next compaction, because a watch can still begin there.

After a restart, the index has all values again that the sweep had not reached, and the round is repeated. The sweep
deletes a tombstone after the versions before it, so no deleted key returns. An index in the data file must match the
values at each commit, so its rounds have a single slice.

Nodes make different progress, but this does not affect the results of reads and hashes.
`raftkv.state.machine.compaction_pace` decides when the next slice is removed.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from raftkv.state.mvcc.obsolete import OBSOLETE
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, REVISION, SUB_MAX, VERSION_COUNT, user_key_of
from raftkv.state.mvcc.store import Store

SLICE_BYTES: Final = 1 << 20
"""A slice also ends when its values reach this size, because a single value can be as large as a request."""
ROUND_BYTES: Final = 128 << 20
"""The sweep begins after the walk has read this much, which limits the memory for a round to about 50 MB."""
RECORD_BYTES: Final = 128
"""Size that a record counts towards `ROUND_BYTES`, in addition to its value."""
SWEEP_FACTOR: Final = 3
"""A slice of the sweep has this many times the records of a slice of the walk, and takes about as long."""

_TOMBSTONE: Final = bytes(8)
_pack_obsolete = OBSOLETE.pack


def is_due(store: Store) -> bool:
    """Return whether there are compacted records that can be removed now."""
    return store.is_sweeping or store.removable_revision > max(0, store.swept_revision)


def compact_some(store: Store, *, records: int) -> bool:
    """Check up to `records` records, and remove those that no read can see. Returns False if none are left.

    Raises:
        lmdb.MapFullError
    """
    if not is_due(store):
        return False
    assert not store.is_moving_index, "the move of the index would miss the removals"
    store.dirty = True
    if store.is_sweeping:
        store.sweep(SWEEP_FACTOR * records)
    else:
        is_complete = _walk(store, records)
        if is_complete or not store.has_memory_index or store.obsolete.walked_bytes >= ROUND_BYTES:
            store.sweep(SWEEP_FACTOR * records)
    return is_due(store)


def _walk(store: Store, records: int) -> bool:
    """Walk the next records. Returns whether these were the last ones."""
    store.begin()
    cursor = store.revisions_cursor
    main, sub = store.walked_through
    if 0 < store.kept_at < store.compact_revision:
        start = REVISION.pack(store.kept_at, 0)
    else:
        start = REVISION.pack(main, sub + 1) if sub < SUB_MAX else REVISION.pack(main + 1, 0)
    last = end = REVISION.pack(store.removable_revision, SUB_MAX)
    found: list[tuple[bytes, bytes]] = []
    size = 0
    for revision, stored in cursor if cursor.set_range(start) else ():
        if revision > end:
            break
        found.append((revision, user_key_of(stored)))
        size += len(stored)
        if len(found) == records or size >= SLICE_BYTES:
            last = revision
            break
    store.obsolete.add(_remove_superseded(store, found))
    store.obsolete.walked_bytes += size + RECORD_BYTES * len(found)
    main, sub = store.walked_through = REVISION.unpack(last)
    store.removed_through = max(store.removed_through, (main, sub))
    store.kept_at = main if main == store.compact_revision else 0
    return last == end


def _remove_superseded(store: Store, records: list[tuple[bytes, bytes]]) -> list[bytes]:
    """For each record, given as (revision, key), remove the previous version from the index, and also the record itself
    if it is a tombstone. Versions at or after the compact revision stay. Returns the values to delete.
    """
    kept = REVISION.pack(store.compact_revision, 0)
    short = store.index
    obsolete: list[bytes] = []
    for revision, key in records:
        index, place = (short, key) if len(key) <= KEY_BYTES_MAX else store.place_of(key)
        # Earlier records have left at most one older version, and deleting it moves LMDB's cursor to the next one.
        packed = index.first_version(place)
        assert packed is not None, f"{key!r} is not in the index"
        if packed >= kept:
            continue
        if packed < revision:
            obsolete.append(_pack_obsolete(packed, crc32(place + packed, index.salt)))
            index.delete()
            packed = index.found_version()
        assert packed.startswith(revision), f"{key!r}: {packed!r} stands where {revision!r} should"
        if packed[VERSION_COUNT] == _TOMBSTONE and revision < kept:
            obsolete.append(_pack_obsolete(packed, crc32(place + packed, index.salt)))
            index.delete()
            if index is not short and not index.seek(place):
                store.leave(key)
    return obsolete
