"""Finds the keys in a range, a bounded slice at a time, and for each key the version that is visible at a revision.

The `select_` functions skip deleted keys (`sparse_ranges`). Where their slices end differs between members, but the
existing keys and their versions do not. `with_deleted` turns the skipping off, for limits that count deleted keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import compress
from operator import not_, or_
from typing import Final, NamedTuple

from raftkv.state.mvcc.index_entries import Entries, has_long_key, look_up, might_have_long_keys, walk, walk_whole
from raftkv.state.mvcc.schema import REVISION, VERSION
from raftkv.state.mvcc.sparse_ranges import SparseRange
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.validate import FROM_KEY
from raftkv.state.replicated_limits import LONG_KEY_COST

SLICE_KEYS: Final = 1000
FEW_KEYS: Final = 32
"""Fewer deleted keys are not worth an entry in `sparse_ranges`, and fewer existing ones are not worth leaving out of
one.
"""
DELETED_FACTOR: Final = 5
"""A small slice grows by this factor after one without an existing key, which shortens the first scan."""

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
            other members might have removed them already. The list is only complete with `with_deleted`.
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
        """The work of a read that cannot skip deleted keys."""
        return len(self.keys) + len(self.unseen)

    @property
    def has_leases(self) -> bool:
        """Whether any of the keys is attached to a lease."""
        words = memoryview(b"".join(self.versions)).cast("I")
        none = bytes(_WORD_BYTES * len(self.versions))
        return any(words[word::_VERSION_WORDS].tobytes() != none for word in _LEASE_WORDS)


SliceCallback = Callable[[Slice], object] | None
"""Called with each slice that was read, so that the caller can count the work."""


def select_slices(
    store: Store,
    key: bytes,
    range_end: bytes,
    revision: int,
    slice_keys: int,
    on_slice: SliceCallback = None,
    *,
    with_deleted: bool = False,
    first_keys: int = 0,
) -> Iterator[Slice]:
    """Yield the keys of a range at a revision, in slices of about `slice_keys`, between which the store may change.
    `on_slice` is called with each slice, so that the caller can limit the work. `first_keys` shortens the first slice.
    """
    if not range_end:
        packed = store.version_at(key, revision)
        piece = Slice([], [], [], 1) if packed is None else Slice([key], [packed], [], 1)
        if on_slice is not None:
            on_slice(piece)
        if packed is not None:
            yield piece
        return
    end = None if range_end == FROM_KEY else range_end
    start: bytes | None = key
    keys = min(first_keys, slice_keys) or slice_keys
    while start is not None:
        if with_deleted:
            store.begin()
            # In clusters with an old version (`machine.rules`), the size of the slices affects which log entries exceed
            # the work limit, so all members must use the same size.
            names, versions, count, start = walk(
                store, start, end, slice_keys, LONG_KEY_COST if on_slice is None else 1
            )
            piece = _visible(store, names, versions, revision, count)
        else:
            piece, start = select_slice(store, start, end, revision, keys)
            keys = slice_keys if piece.keys or slice_keys >= SLICE_KEYS else DELETED_FACTOR * slice_keys
        if on_slice is not None:
            on_slice(piece)
        yield piece


def select_slice(store: Store, start: bytes, end: bytes | None, revision: int, keys: int) -> tuple[Slice, bytes | None]:
    """Return a slice of at most `keys` keys from `start` on, and the start of the next; None at the end of the range."""
    store.begin()
    names: list[bytes] = []
    versions: list[bytes] = []
    looked_at = 0
    while True:
        sparse, border = store.derived.sparse_ranges.at(start, end)
        if sparse is not None and sparse.since <= revision:
            entries = _listed(store, sparse, start, border or b"", revision, keys - looked_at)
        else:
            entries = walk(store, start, border, keys - looked_at, LONG_KEY_COST)
            if sparse is None:
                entries = _note_deleted(store, start, border, entries, revision)
        more_names, more_versions, count, next_start = entries
        names += more_names
        versions += more_versions
        looked_at += count
        if next_start is not None or border is None or border == end:
            break
        start = next_start = border
        if looked_at >= keys:
            break
    return _visible(store, names, versions, revision, looked_at), next_start


def select_whole(
    store: Store, start: bytes, end: bytes | None, revision: int, keys: int, with_deleted: bool = False
) -> Slice | None:
    """Like `select_slice`, but return None unless the slice is the whole range, and has no `long_keys`."""
    store.begin()
    sparse, border = (None, end) if with_deleted else store.derived.sparse_ranges.at(start, end)
    if sparse is None and border == end:
        entries = walk_whole(store, start, end, keys)
        if entries is None:
            return None
        names, versions, count, _ = entries
        if count >= FEW_KEYS and not with_deleted:
            names, versions, _, _ = _note_deleted(store, start, end, entries, revision)
        return _visible(store, names, versions, revision, count)
    if might_have_long_keys(store, start, end):
        return None
    if (
        sparse is not None
        and len(sparse.keys) >= keys
        and len(sparse.candidates(start, border or b"", revision, keys)) == keys
    ):
        return None
    piece, next_start = select_slice(store, start, end, revision, keys)
    return piece if next_start is None else None


def select_first(store: Store, start: bytes, end: bytes | None, revision: int, keys: int) -> Slice | None:
    """Like `select_slice`, but return None if the range might have long keys."""
    store.begin()
    return None if might_have_long_keys(store, start, end) else select_slice(store, start, end, revision, keys)[0]


# --- deleted keys -----------------------------------------------------------------------------------------------------


def _note_deleted(store: Store, start: bytes, end: bytes | None, entries: Entries, revision: int) -> Entries:
    """Make the result of a walk a sparse range if that pays. Returns the entries that a read at `revision` needs."""
    names, versions, count, next_start = entries
    existing, current, deleted, tombstones = _separate(names, versions)
    is_sparse = len(deleted) >= max(len(existing), 1 if next_start else FEW_KEYS)
    is_short_rest = not next_start and len(existing) < FEW_KEYS and store.derived.sparse_ranges.touches(start, end)
    if is_sparse or is_short_rest:
        reached = next_start or end or (names[-1] + b"\0" if names else start)
        if start < reached:
            store.derived.sparse_ranges.add(start, reached, existing, deleted, tombstones, store.revision)
            store.operation_counts.first_scanned += len(deleted)
    return entries if _has_later(tombstones, revision) else (existing, current, count, next_start)


def _listed(store: Store, sparse: SparseRange, start: bytes, end: bytes, revision: int, keys: int) -> Entries:
    """Like `walk`, within a sparse range."""
    names = sparse.candidates(start, end, revision, keys)
    if not names:
        return [], [], 1, None
    if has_long_key(store, names):
        keys = max(1, keys // LONG_KEY_COST)
        del names[keys:]
    next_start = names[-1] + b"\0" if len(names) == keys else None
    versions = look_up(store, names)
    existing, current, deleted, tombstones = _separate(names, versions)
    if deleted and revision >= sparse.last_retired:  # Otherwise, some of them were removed from the list already.
        store.derived.sparse_ranges.retire(sparse, deleted, tombstones)
    elif len(existing) >= FEW_KEYS and sparse.checked_at != store.compactor.swept_revision:
        # After a compaction or many new keys, a walk can be faster again.
        is_sparse = walk_whole(store, sparse.start, sparse.end, len(sparse.keys) * 3 // 2 + 1) is None
        store.derived.sparse_ranges.checked(sparse, store.compactor.swept_revision, is_sparse=is_sparse)
    if _has_later(tombstones, revision):
        return names, versions, len(names), next_start
    return existing, current, len(names), next_start


def _separate(keys: list[bytes], versions: list[bytes]) -> tuple[list[bytes], list[bytes], list[bytes], list[bytes]]:
    """Return the existing keys and their versions, and then the deleted keys and their tombstones."""
    if not _has_tombstone(versions):
        return keys, versions, [], []
    words = memoryview(b"".join(versions)).cast("I")
    upper, lower = words[_COUNT_WORD - 1 :: _VERSION_WORDS], words[_COUNT_WORD::_VERSION_WORDS]
    if upper.tobytes() == lower.tobytes() == _NO_COUNT * len(keys):
        return [], [], keys, versions
    exists = list(map(or_, upper, lower))
    is_gone = list(map(not_, exists))
    return (
        [*compress(keys, exists)],
        [*compress(versions, exists)],
        [*compress(keys, is_gone)],
        [*compress(versions, is_gone)],
    )


def _has_later(versions: list[bytes], revision: int) -> bool:
    return bool(versions) and max(versions) >= _pack_revision(revision + 1, 0)


# --- versions ---------------------------------------------------------------------------------------------------------


def _visible(store: Store, keys: list[bytes], versions: list[bytes], revision: int, looked_at: int) -> Slice:
    """Return what a read at `revision` sees of keys with these latest versions."""
    if not keys:
        return Slice([], [], [], looked_at)
    # Between two steps of a write, the index is ahead even of the current revision.
    is_current = max(versions) < _pack_revision(revision + 1, 0)
    if is_current and not _has_tombstone(versions):
        return Slice(keys, versions, [], looked_at)
    return _seen_at(store, keys, versions, revision, looked_at, is_current)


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
