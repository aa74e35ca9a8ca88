"""Reads neighbouring keys of the index with their latest versions, which can be tombstones.

*Long* keys exceed LMDB's limit, and have a separate index (`long_keys`); all others are *short*. Versions are encoded
as `schema.VERSION`. The tombstones of a large deletion might not be in the index yet (`deferred_deletions`).
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import Final

from raftkv.state.mvcc.schema import KEY_BYTES_MAX, VERSION
from raftkv.state.mvcc.store import Store

_REMOVED: Final = bytes(VERSION.size)
"""Stands for the tombstone of a key that compaction has removed."""

Entries = tuple[list[bytes], list[bytes], int, bytes | None]
"""Keys in ascending order, their latest versions, the number of keys that were read, and the key at which to continue;
None at the end of the range.
"""


def walk(store: Store, start: bytes, end: bytes | None, keys: int, long_cost: int) -> Entries:
    """Read up to `keys` short keys, and the long ones between them, each of which counts as `long_cost` keys."""
    names, count = _short_keys(store, start, end, keys)
    versions = _latest_versions(store, names)
    next_start = None if len(names) < keys else names[-1] + b"\0"
    if store.long_keys is not None:
        long_max = max(1, keys // long_cost)
        long, next_start = _long_keys(store, start, end if next_start is None else next_start, long_max, next_start)
        if long:
            count += len(long)
            short = [one for one in zip(names, versions, strict=True) if next_start is None or one[0] < next_start]
            names, versions = map(list, zip(*sorted(short + long), strict=True))
    return names, _with_deferred(store, names, versions), count, next_start


def walk_whole(store: Store, start: bytes, end: bytes | None, keys: int) -> Entries | None:
    """Like `walk`, but return None unless the range has fewer than `keys` keys, all of them short."""
    names, count = _short_keys(store, start, end, keys)
    if len(names) == keys or might_have_long_keys(store, start, end):
        return None
    return names, _with_deferred(store, names, _latest_versions(store, names)), count, None


def count_entries(store: Store, start: bytes, end: bytes | None, keys: int) -> int:
    """Return the number of short keys in a range, including deleted ones, but at most `keys`."""
    return len(_short_keys(store, start, end, keys)[0])


def look_up(store: Store, keys: list[bytes]) -> list[bytes]:
    """Return the latest versions of keys that need not be neighbours."""
    if store.deferred_deletions.pending or has_long_key(store, keys):
        return [_latest_version(store, key) for key in keys]
    seek, last_version, found_version = store.index.seek, store.index.last_version, store.index.found_version
    return [found_version() if seek(key) and last_version() else _REMOVED for key in keys]


def has_long_key(store: Store, keys: list[bytes]) -> bool:
    return store.long_keys is not None and max(map(len, keys), default=0) > KEY_BYTES_MAX


def might_have_long_keys(store: Store, start: bytes, end: bytes | None) -> bool:
    """A long key can be as large as a value, and merely finding it can take 20 ms."""
    return store.long_keys is not None and store.long_keys.order.might_have(start, end)


def _latest_version(store: Store, key: bytes) -> bytes:
    if deleted := store.deferred_deletions.revision_of(key):
        return VERSION.pack(deleted, 0, 0, 0, 0, 0)
    index, index_key = store.locate_key(key)
    return index.found_version() if index.seek(index_key) and index.last_version() else _REMOVED


def _with_deferred(store: Store, keys: list[bytes], versions: list[bytes]) -> list[bytes]:
    deferred = store.deferred_deletions
    return deferred.with_tombstones(keys, versions) if keys and deferred.pending else versions


def _short_keys(store: Store, start: bytes, end: bytes | None, keys: int) -> tuple[list[bytes], int]:
    """Return up to `keys` short keys, and the number of keys read."""
    cursor = store.index_cursor
    first = start[:KEY_BYTES_MAX]
    is_found = cursor.set_range(first) if first else cursor.first()
    if is_found and len(start) > KEY_BYTES_MAX and cursor.key() == first:
        is_found = cursor.next_nodup()
    if not is_found:
        return [], 0
    every_key = cursor.iternext_nodup(keys=True, values=False)
    inside = every_key if end is None else takewhile(end.__gt__, every_key)
    found = list(islice(inside, keys))
    is_whole = len(found) < keys
    # The number of keys read includes the first key after the range.
    return found, len(found) + (is_whole and bool(cursor.key()))


def _latest_versions(store: Store, found: list[bytes]) -> list[bytes]:
    """Return the latest version of each of these neighbouring short keys."""
    if not found:
        return []
    cursor = store.index_cursor
    # Iterating backwards from the last version of the last key returns the last version of each key, and is faster than
    # one call for each key.
    is_here = cursor.set_key(found[-1]) and cursor.last_dup()
    assert is_here, f"{found[-1]!r} has no version"
    versions = list(islice(cursor.iterprev_nodup(keys=False, values=True), len(found)))
    versions.reverse()
    return versions


def _long_keys(
    store: Store, start: bytes, end: bytes | None, keys: int, next_start: bytes | None
) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
    """Return up to `keys` long keys with their latest versions, and the start of the next slice. If more long keys
    remain, the next slice starts after the last returned key, and otherwise at `next_start`.
    """
    assert store.long_keys is not None, "the store has no long keys"
    latest: list[tuple[bytes, bytes]] = []
    for key in store.long_keys.order.in_range(start, end):
        if len(latest) == keys:
            return latest, latest[-1][0] + b"\0"
        index, index_key = store.locate_key(key)
        is_here = index.seek(index_key) and index.last_version()
        assert is_here, f"a key of {len(key)} bytes has a place and no version"
        latest.append((key, index.found_version()))
    return latest, next_start
