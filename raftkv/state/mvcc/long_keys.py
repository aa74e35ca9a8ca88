"""Stores keys that are too long for LMDB, under their digests. A separate tree contains the order of these keys.

    database `long_index` (DUPSORT)         digest of the key -> its versions, as in `index`
    database `long_order`                   digest of a prefix, next bytes -> whether a key ends here, or continues
    database `long_lease_keys` (DUPSORT)    ID of a lease -> digests of its keys

`long_order` is a tree of the keys' bytes, in pieces that fit into an LMDB key. Keys that begin with the same bytes
share a path in this tree, and LMDB keeps the branches of each path in sorted order. The digest is SHA-256, so two keys
never have the same digest.

The databases for long keys are created with the first put of a long key. The store refuses long keys until the cluster
version (`raftkv.version`) allows them. Programs without support for long keys therefore never have to open a state with
such databases.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from typing import Final

import lmdb

from raftkv.pb.stored_values import user_key_of
from raftkv.state.mvcc.large_values import GetValue
from raftkv.state.mvcc.schema import LONG_INDEX_SALT, REVISION_BYTES

DIGEST_BYTES: Final = 32
PIECE_BYTES: Final = 511 - DIGEST_BYTES
_ROOT: Final = bytes(DIGEST_BYTES)
_ENDS, _GOES_ON = 1, 2


class VersionIndex:
    """Within one transaction, finds the versions of a key in one of the two indexes. The methods of LMDB's cursor are
    stored in attributes, because every operation uses them.
    """

    __slots__ = ("cursor", "delete", "first_version", "found_version", "last_version", "put", "salt", "seek")

    def __init__(self, cursor: lmdb.Cursor[bytes], salt: int) -> None:
        self.cursor = cursor
        self.put = cursor.put
        self.delete = cursor.delete
        self.seek = cursor.set_key
        self.first_version = cursor.get
        self.last_version = cursor.last_dup
        self.found_version = cursor.value
        self.salt = salt
        """Start value of the entries' checksums, which is different for each database."""

    def free_own_page(self, lmdb_key: bytes) -> None:
        """Insert a key again if it has one version left. LMDB gives a key with some dozen versions a page of its own,
        and never takes it back.
        """
        if self.seek(lmdb_key) and self.cursor.count() == 1:
            packed = self.found_version()
            self.delete(dupdata=True)
            self.put(lmdb_key, packed)


class KeyOrder:
    """Reads and changes the database `long_order` through a cursor."""

    def __init__(self, cursor: lmdb.Cursor[bytes]) -> None:
        self._order = cursor

    def enter(self, key: bytes) -> None:
        """Add a new key to the tree of the keys' order."""
        for node, piece, is_last in _pieces(key):
            flags = self._flags(node + piece)
            self._set_flags(node + piece, flags, flags | (_ENDS if is_last else _GOES_ON))

    def leave(self, key: bytes) -> None:
        """Remove a key without versions from the tree of the keys' order."""
        gone = _ENDS
        for node, piece, _ in reversed(list(_pieces(key))):
            flags = self._flags(node + piece)
            assert flags & gone, f"a key of {len(key)} bytes has no place"
            self._set_flags(node + piece, flags, flags & ~gone)
            if flags & ~gone or (self._order.set_range(node) and self._order.key().startswith(node)):
                break
            gone = _GOES_ON

    def might_have(self, start: bytes, end: bytes | None) -> bool:
        """Return False if the first pieces show that no long key lies in a range. This takes one lookup."""
        if not self._order.set_range(_ROOT + start[:PIECE_BYTES]):
            return False
        lmdb_key = self._order.key()
        return lmdb_key.startswith(_ROOT) and (end is None or lmdb_key[DIGEST_BYTES:] < end)

    def in_range(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Yield the long keys from `start` up to `end`, in order. Meanwhile, none may be added or removed."""
        order = self._order
        key = self._next(start, end, is_after=False)
        while key is not None and (end is None or key < end):
            yield key
            # Long keys are stored in pieces. Often, the next keys in the database differ from `key` only in their last
            # piece.
            before = key[: (len(key) - 1) // PIECE_BYTES * PIECE_BYTES]
            node = sha256(before).digest() if before else _ROOT
            if self._flags(node + key[len(before) :]) == _ENDS:
                while order.next() and order.key().startswith(node) and order.value()[0] == _ENDS:
                    key = before + order.key()[DIGEST_BYTES:]
                    if end is not None and key >= end:
                        return
                    yield key
            key = self._next(key, end, is_after=True)

    def _next(self, start: bytes, end: bytes | None, *, is_after: bool) -> bytes | None:
        """Return the first long key at or after `start`, or strictly after it with `is_after`. If that key is at or
        after `end`, None might be returned instead.
        """
        way = list(_pieces(start)) or [(_ROOT, b"", True)]
        for depth in reversed(range(len(way))):
            node, piece, _ = way[depth]
            is_found = self._order.set_range(node + piece)
            if is_found and self._order.key() == node + piece:
                if depth == len(way) - 1:
                    flags = self._order.value()[0]
                    if flags & _ENDS and not is_after:
                        return start
                    if flags & _GOES_ON:  # The next key begins with `start` and is longer.
                        return self._first(start, end)
                is_found = self._order.next()
            if is_found and self._order.key().startswith(node):
                before = start[: depth * PIECE_BYTES] + self._order.key()[DIGEST_BYTES:]
                return before if self._order.value()[0] & _ENDS else self._first(before, end)
        return None

    def _first(self, before: bytes, end: bytes | None) -> bytes | None:
        """Return the first long key with the prefix `before`; there must be one. If the prefix is at or after `end`,
        return None without reading the key, which can take up to 20 ms.
        """
        if end is not None and before >= end:
            return None
        digest = sha256(before)
        parts = [before]
        while True:
            node = digest.digest()
            is_found = self._order.set_range(node)
            assert is_found, "the path to a long key ends early"
            assert self._order.key().startswith(node), "the path to a long key ends early"
            piece = self._order.key()[DIGEST_BYTES:]
            parts.append(piece)
            if self._order.value()[0] & _ENDS:
                return b"".join(parts)
            digest.update(piece)

    def _flags(self, lmdb_key: bytes) -> int:
        found = self._order.get(lmdb_key)
        return 0 if found is None else found[0]

    def _set_flags(self, lmdb_key: bytes, before: int, after: int) -> None:
        if before == after:
            return
        if after:
            self._order.put(lmdb_key, bytes((after,)))
        else:
            is_found = self._order.set_key(lmdb_key) and self._order.delete()
            assert is_found, "the place of a key is not there"


class LongKeys:
    """The keys that are too long for LMDB, within the store's open write transaction."""

    def __init__(self, *, index: lmdb.Cursor[bytes], order: lmdb.Cursor[bytes], get_value: GetValue) -> None:
        self.index = VersionIndex(index, LONG_INDEX_SALT)
        self.order = KeyOrder(order)
        self.get_value = get_value

    def key_of(self, digest: bytes) -> bytes:
        """Return the long key that has this digest."""
        is_found = self.index.seek(digest)
        assert is_found, f"no long key has the digest {digest.hex()}"
        return user_key_of(self.get_value(self.index.found_version()[:REVISION_BYTES]) or b"")


def digest_of(key: bytes) -> bytes:
    return sha256(key).digest()


def _pieces(key: bytes) -> Iterator[tuple[bytes, bytes, bool]]:
    """Yield for each piece of a key: the tree node under which it is stored, the piece, and whether it is the last."""
    digest = sha256()
    node = _ROOT
    for at in range(0, len(key), PIECE_BYTES):
        piece = key[at : at + PIECE_BYTES]
        yield node, piece, at + PIECE_BYTES >= len(key)
        digest.update(piece)
        node = digest.digest()
