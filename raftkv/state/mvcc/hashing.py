"""Computes etcd's HashKV, a checksum of all keys, with which nodes can compare their data. Nodes with equal revision
and compact revision have equal hashes.

The hash covers the index entries and the stored values, in the order of the keys, but no compacted records, which nodes
remove at different times. Each value is also compared with its own checksum. The result differs from etcd's, because
etcd hashes its own file format.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import chain
from typing import Any

import lmdb

from raftkv.errors import COMPACTED, FUTURE_REVISION, Compacted, CorruptionError, FutureRevision
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.schema import REVISION_BYTES, VERSION, VERSION_CHECKSUM
from raftkv.state.mvcc.store import Store

_unpack_version = VERSION.unpack
_unpack_checksum = VERSION_CHECKSUM.unpack


@dataclass(frozen=True, slots=True)
class StateHash:
    """The checksum of all keys at `revision`, without the records that were compacted at `compact_revision`."""

    hash: int
    compact_revision: int
    revision: int


@dataclass(frozen=True, slots=True)
class Databases:
    """The databases to hash. `long_index` is None if there are no keys that are too long for LMDB."""

    index: Any
    revisions: Any
    long_index: Any = None


def _databases_of(store: Store) -> Databases:
    """Return the databases that exist now. A read transaction cannot use a database that was created after it began."""
    environment = store.environment
    long_keys = environment.long_keys
    return Databases(
        environment.index.short_keys, environment.revisions, None if long_keys is None else long_keys.index
    )


def resolve_hash_revision(store: Store, revision: int) -> int:
    """Return the revision whose state must be hashed. If the requested revision is 0, the current one is returned.

    Raises:
        Compacted: the revision is lower than the compact revision.
        FutureRevision
    """
    if 0 < revision < store.compact_revision:
        raise Compacted(COMPACTED)
    if revision > store.revision:
        raise FutureRevision(FUTURE_REVISION)
    return revision if revision > 0 else store.revision


def hash_now(store: Store, revision: int) -> StateHash:
    """Hash the current state, including uncommitted changes, on the apply thread. Takes about 2 µs per record."""
    revision = resolve_hash_revision(store, revision)
    store.write_deferred()
    number = hash_view(store.txn, store.index_txn, _databases_of(store), revision, store.compact_revision)
    return StateHash(number, store.compact_revision, revision)


def hash_committed(store: Store, revision: int) -> Callable[[], StateHash]:
    """Return a function that hashes the state, which must be committed. Call it exactly once, on any thread."""
    assert not store.dirty, "the counters are ahead of what is committed"
    store.commit_index()
    databases, compact_revision, reader = _databases_of(store), store.compact_revision, store.reader()
    environment = store.environment

    def run() -> StateHash:
        with reader, lmdb_errors("hash"):
            environment.fetch_file()
            number = hash_view(reader.txn, reader.index_txn, databases, revision, compact_revision)
            return StateHash(number, compact_revision, revision)

    return run


def hash_view(
    txn: lmdb.Transaction[bytes],
    index_txn: lmdb.Transaction[bytes],
    databases: Databases,
    revision: int,
    compact_revision: int,
) -> int:
    """Compute the hash of the state that these LMDB transactions show. Raises CorruptionError if a value is damaged."""
    number = 0
    # The newest version of the current key among the versions up to the compact revision.
    pending: tuple[bytes, bytes] | None = None
    with ExitStack() as cursors:
        revisions = cursors.enter_context(txn.cursor(databases.revisions))
        indexes = [cursors.enter_context(index_txn.cursor(databases.index))]
        if databases.long_index is not None:
            indexes.append(cursors.enter_context(index_txn.cursor(databases.long_index)))

        def value(packed: bytes) -> bytes:
            stored: bytes = revisions.get(packed[:REVISION_BYTES], b"")
            if zlib.crc32(stored) != _unpack_checksum(packed)[0]:
                raise CorruptionError(f"the value of revision {_unpack_version(packed)[:2]} is damaged")
            return stored

        for key, packed in chain.from_iterable(indexes):
            main, _, _, version, _, _ = _unpack_version(packed)
            if pending is not None and (pending[0] != key or main > compact_revision):
                number = zlib.crc32(pending[1] + value(pending[1]), number)
                pending = None
            if main > revision:
                continue
            if main > compact_revision:
                number = zlib.crc32(packed + value(packed), number)
            else:
                pending = (key, packed) if version else None
        if pending is not None:
            number = zlib.crc32(pending[1] + value(pending[1]), number)
    return number
