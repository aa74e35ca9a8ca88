"""Finds the keys in a range, one slice at a time, and for each key the version that is visible at a revision."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice, takewhile
from typing import Final, NamedTuple

from raftkv.replicated_limits import LONG_KEY_COST
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, REVISION, VERSION
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.validate import FROM_KEY

SLICE_KEYS: Final = 1000

_pack_revision = REVISION.pack
_unpack_version = VERSION.unpack
_WORD_BYTES: Final = 4
_VERSION_WORDS: Final = VERSION.size // _WORD_BYTES
_NO_COUNT: Final = bytes(_WORD_BYTES)
_COUNT_WORD: Final = 7
"""Index of the 32-bit word of a `VERSION` with the lower half of `version`, which is 0 for a tombstone."""

_LEASE_WORDS: Final = (8, 9)
"""Indexes of the two 32-bit words of a `VERSION` with the field `lease`."""

Found = tuple[bytes, bytes]
"""A key, and the version of this key that a read sees, packed as `VERSION`."""


class Slice(NamedTuple):
    """The result of reading several neighbouring keys.

    Attributes:
        keys: the keys that exist at the revision of the read, in ascending order.
        versions: the version of each of these keys that the read sees, packed as `VERSION`.
        unseen: the keys that do not exist at that revision. Keys whose deletion is compacted are left out, because
            other members might have removed them already.
        looked_at: number of keys that were read, including keys that only this member still has.
        is_current: whether none of these keys was written after the revision of the read.
    """

    keys: list[bytes]
    versions: list[bytes]
    unseen: list[bytes]
    looked_at: int
    is_current: bool = True

    @property
    def found(self) -> list[Found]:
        """Return the existing keys with their versions. This takes as long as reading them."""
        return list(zip(self.keys, self.versions, strict=True))

    @property
    def counted(self) -> int:
        """The number of keys that count as work."""
        return len(self.keys) + len(self.unseen)

    @property
    def has_leases(self) -> bool:
        """Whether any of the keys is attached to a lease."""
        words = memoryview(b"".join(self.versions)).cast("I")
        none = bytes(_WORD_BYTES * len(self.versions))
        return any(words[word::_VERSION_WORDS].tobytes() != none for word in _LEASE_WORDS)


Looked = Callable[[Slice], object] | None


def select_slices(
    store: Store, key: bytes, range_end: bytes, revision: int, slice_keys: int, looked: Looked = None
) -> Iterator[Slice]:
    """Yield the keys of a range at a revision, in slices of at most `slice_keys`, between which the store may change.
    `looked` is called with each slice, so that the caller can limit the work.
    """
    if not range_end:
        packed = store.version_at(key, revision)
        piece = Slice([], [], [], 1) if packed is None else Slice([key], [packed], [], 1)
        if looked is not None:
            looked(piece)
        if packed is not None:
            yield piece
        return
    end = None if range_end == FROM_KEY else range_end
    start: bytes | None = key
    while start is not None:
        # In clusters with an old version, the size of the slices affects which log entries exceed the work limit, so
        # all members must use the same size.
        long_cost = LONG_KEY_COST if looked is None else 1
        piece, start = select_slice(store, start, end, revision, slice_keys, long_cost=long_cost)
        if looked is not None:
            looked(piece)
        yield piece


def select_slice(
    store: Store, start: bytes, end: bytes | None, revision: int, keys: int, *, long_cost: int = LONG_KEY_COST
) -> tuple[Slice, bytes | None]:
    """Return a slice of at most `keys` keys from `start` on, and the start of the next; None at the end of the range."""
    store.begin()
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
    return _visible(store, names, versions, revision, count), next_start


def select_whole(store: Store, start: bytes, end: bytes | None, revision: int, keys: int) -> Slice | None:
    """Like `select_slice`, but return None unless the slice is the whole range."""
    store.begin()
    names, count = _short_keys(store, start, end, keys)
    if len(names) == keys or _might_have_long_keys(store, start, end):
        return None
    return _visible(store, names, _latest_versions(store, names), revision, count)


def select_first(store: Store, start: bytes, end: bytes | None, revision: int, keys: int) -> Slice | None:
    """Like `select_slice`, but return None if the range might have long keys."""
    store.begin()
    if _might_have_long_keys(store, start, end):
        return None
    names, count = _short_keys(store, start, end, keys)
    return _visible(store, names, _latest_versions(store, names), revision, count)


def _might_have_long_keys(store: Store, start: bytes, end: bytes | None) -> bool:
    """A long key can be as large as a value, and merely finding it can take 20 ms."""
    return store.long_keys is not None and store.long_keys.order.might_have(start, end)


def _visible(store: Store, keys: list[bytes], versions: list[bytes], revision: int, looked_at: int) -> Slice:
    """Return what a read at `revision` sees of keys with these latest versions."""
    if not keys:
        return Slice([], [], [], looked_at)
    if store.deferred_deletions:
        versions = store.deferred_deletions.with_tombstones(keys, versions)
    # Between two steps of a write, the index is ahead even of the current revision.
    is_current = max(versions) < _pack_revision(revision + 1, 0)
    if is_current and not _has_tombstone(versions):
        return Slice(keys, versions, [], looked_at)
    return _seen_at(store, keys, versions, revision, looked_at, is_current)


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
    # `looked_at` also counts the first key after the range, because this key was read, too.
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
) -> tuple[list[Found], bytes | None]:
    """Return up to `keys` long keys with their latest versions, and the start of the next slice. If more long keys
    remain, the next slice starts after the last returned key, and otherwise at `next_start`.
    """
    assert store.long_keys is not None, "the store has no long keys"
    latest: list[Found] = []
    for key in store.long_keys.order.in_range(start, end):
        if len(latest) == keys:
            return latest, latest[-1][0] + b"\0"
        index, place = store.place_of(key)
        is_here = index.seek(place) and index.last_version()
        assert is_here, f"a key of {len(key)} bytes has a place and no version"
        latest.append((key, index.found_version()))
    return latest, next_start


def _has_tombstone(versions: list[bytes]) -> bool:
    """Return whether any index entry might be a tombstone. One search is much faster than unpacking each entry."""
    return _NO_COUNT in memoryview(b"".join(versions)).cast("I")[_COUNT_WORD::_VERSION_WORDS].tobytes()


def _seen_at(
    store: Store, keys: list[bytes], versions: list[bytes], revision: int, looked_at: int, is_current: bool
) -> Slice:
    """Separate the keys that exist at `revision` from the others. `versions` has the latest version of each."""
    piece = Slice([], [], [], looked_at, is_current)
    for key, latest in zip(keys, versions, strict=True):
        packed: bytes | None = latest
        mod, _, _, count, _, _ = _unpack_version(latest)
        if mod > revision:
            packed = store.version_at(key, revision)
        elif not count:
            if mod <= store.compact_revision:
                continue
            packed = None
        if packed is None:
            piece.unseen.append(key)
        else:
            piece.keys.append(key)
            piece.versions.append(packed)
    return piece
