"""Physical compaction: deletes old records from disk in small slices, after no read can see them any more.

Compaction walks the records in the order of their revisions, from where the last slice ended up to the compact
revision. It removes tombstones, and the older versions of keys that were written again. Changes at the compact revision
itself stay until the next compaction, because a watch can still begin there. The duration depends on the number of
writes since the previous compaction, not on the number of keys, and no additional memory is needed. The counters in the
database record the progress, so a restarted node continues from there.

Each key in a slice is looked up only once in the index. Earlier slices have left at most one older version of it,
directly before its first version in this slice. Deleting a version moves LMDB's cursor to the next one. The values of
the deleted versions are then deleted together.

Nodes make different progress, but this does not affect the results of reads and hashes.
`raftkv.state.machine.compaction_pace` decides when the next slice is removed.
"""

from __future__ import annotations

from raftkv.state.mvcc.schema import KEY_BYTES_MAX, REVISION, REVISION_BYTES, SUB_MAX, VERSION, user_key_of
from raftkv.state.mvcc.store import Store

SLICE_BYTES = 1 << 20
"""A slice also ends when its values reach this size, because a single value can be as large as a request."""

_unpack_version = VERSION.unpack


def compact_some(store: Store, *, records: int) -> bool:
    """Check up to `records` records, and remove those that no read can see. Returns False if none are left.

    Raises:
        lmdb.MapFullError
    """
    target = store.removable_revision
    if store.removed_through >= (target, SUB_MAX) or target <= 0:
        return False
    end = REVISION.pack(target, SUB_MAX)
    written, last = _walk(store, end, records)
    _remove_superseded(store, written)
    main, sub = REVISION.unpack(last)
    store.removed_through = (main, sub)
    store.kept_at = main if main == store.compact_revision else 0
    store.dirty = True
    return last != end


def _walk(store: Store, end: bytes, records: int) -> tuple[dict[bytes, list[bytes]], bytes]:
    """Return the revisions of the next records, grouped by user key, and the revision at which the slice ends. That
    revision is `end` if the slice includes all remaining records.
    """
    store.begin()
    cursor = store.revisions_cursor
    written: dict[bytes, list[bytes]] = {}
    main, sub = store.removed_through
    if 0 < store.kept_at < store.compact_revision:
        start = REVISION.pack(store.kept_at, 0)
    else:
        start = REVISION.pack(main, sub + 1) if sub < SUB_MAX else REVISION.pack(main + 1, 0)
    if not cursor.set_range(start):
        return written, end
    size = 0
    for revision_key, stored in cursor:
        if revision_key > end:
            return written, end
        written.setdefault(user_key_of(stored), []).append(revision_key)
        records -= 1
        size += len(stored)
        if records == 0 or size >= SLICE_BYTES:
            return written, revision_key
    return written, end


def _remove_superseded(store: Store, written: dict[bytes, list[bytes]]) -> None:
    """For each key, remove the versions that precede its last version in this slice. If that last version is a
    tombstone, remove it, too. Versions at or after the compact revision stay.
    """
    kept = REVISION.pack(store.compact_revision, 0)
    removed: list[tuple[bytes, bytes]] = []
    for key, revisions in written.items():
        index, place = store.place_of(key)
        version_here, delete_here = index.found_version, index.cursor.delete
        is_found = index.seek(place)
        assert is_found, f"{key!r} is not in the index"
        packed = version_here()
        if packed[:REVISION_BYTES] < revisions[0]:
            if packed >= kept:
                continue
            removed.append((key, packed))
            delete_here()
            packed = version_here()
        last = revisions[-1]
        for revision_key in revisions:
            assert packed[:REVISION_BYTES] == revision_key, f"{key!r}: {packed!r} stands where {revision_key!r} should"
            if revision_key is last or revision_key >= kept:
                break
            removed.append((key, packed))
            delete_here()
            packed = version_here()
        if packed[:REVISION_BYTES] < kept and _unpack_version(packed)[3] == 0:
            removed.append((key, packed))
            delete_here()
            if len(key) > KEY_BYTES_MAX and not index.seek(place):
                store.leave(key)
    store.forget(removed)
    store.operation_counts.compacted += len(removed)
