"""Computes etcd's HashKV, a checksum of all keys, with which nodes can compare their data. Nodes with equal revision
and compact revision have equal hashes.

The hash covers the index entries and the stored values, in the order of the keys, but no compacted records, which nodes
remove at different times. Each value is also compared with its own checksum. The result differs from etcd's, because
etcd hashes its own file format.

The regular comparison of the members needs less work (`check_committed`). Index entries contain the checksums of their
values, so it hashes only them, and checks the data file separately. HashKV keeps its number, which is the same in all
releases, and from which the ID of a restored cluster is computed.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice, pairwise
from threading import Event
from typing import Any, Final
from zlib import crc32

import lmdb

from raftkv.errors import COMPACTED, FUTURE_REVISION, Compacted, CorruptionError, FutureRevision, StorageError
from raftkv.state.mvcc.checker import FileCheck
from raftkv.state.mvcc.environment import CopyAbortedError
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.schema import REVISION, REVISION_BYTES, TOMBSTONE, VERSION_CHECKSUM, VERSION_COUNT
from raftkv.state.mvcc.store import Store

log = logging.getLogger("raftkv.state")

SLICE_ENTRIES: Final = 2_000
PAUSE_S: Final = 0.002
"""A comparison pauses after each slice of the index, which takes about 1 ms, so that it delays few requests."""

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
    if revision > 0 and store.is_compacted(revision):
        raise Compacted(COMPACTED)
    if revision > store.revision:
        raise FutureRevision(FUTURE_REVISION)
    return revision if revision > 0 else store.revision


def hash_now(store: Store, revision: int) -> StateHash:
    """Hash the current state, including uncommitted changes, on the store's thread. Takes about 2 µs per record."""
    revision = resolve_hash_revision(store, revision)
    store.write_deferred()
    number = hash_view(store.txn, store.index_txn, _databases_of(store), revision, store.compact_revision)
    return StateHash(number, store.compact_revision, revision)


def hash_committed(store: Store, revision: int) -> Callable[[], StateHash]:
    """Return a function that hashes the state, which must be committed. Call it exactly once, on any thread.

    The function raises CopyAbortedError as soon as the store waits for it, in order to grow or to be closed.
    """
    assert not store.dirty, "the counters are ahead of what is committed"
    store.commit_index()
    databases, compact_revision, reader = _databases_of(store), store.compact_revision, store.reader()
    environment = store.environment

    def run() -> StateHash:
        with reader, lmdb_errors("hash"):
            environment.fetch_file()
            number = hash_view(reader.txn, reader.index_txn, databases, revision, compact_revision, environment.waiting)
            return StateHash(number, compact_revision, revision)

    return run


def check_committed(store: Store, revision: int, *, records_min: int) -> Callable[[], StateHash]:
    """Like `hash_committed`, but with the hash of the index alone. The function raises CorruptionError for damage.

    From `records_min` records on, a child process checks the whole file. Otherwise, or if that process fails, each
    value is looked up.
    """
    assert not store.dirty, "the counters are ahead of what is committed"
    store.commit_index()
    databases, compact_revision, reader = _databases_of(store), store.compact_revision, store.reader()
    environment = store.environment
    check = None
    if reader.txn.stat(databases.revisions)["entries"] >= records_min:
        with suppress(StorageError):  # The lookups need no file descriptor and no meta page.
            check = FileCheck(environment, reader)

    def run() -> StateHash:
        with reader, lmdb_errors("hash"):
            number = _paced_hash(_visible(reader.index_txn, databases, revision, compact_revision, environment.waiting))
            if check is None or not _has_passed(check):
                environment.fetch_file()
                hash_view(reader.txn, reader.index_txn, databases, revision, compact_revision, environment.waiting)
            return StateHash(number, compact_revision, revision)

    return run


def _paced_hash(entries: Iterator[bytes]) -> int:
    number = 0
    while some := b"".join(islice(entries, SLICE_ENTRIES)):
        number = crc32(some, number)
        time.sleep(PAUSE_S)
    return number


def _has_passed(check: FileCheck) -> bool:
    """Return False if the check has no result. Raises CorruptionError and CopyAbortedError."""
    try:
        check.run()
    except CorruptionError as error:
        log.critical("%s", error)
        raise
    except CopyAbortedError:
        raise
    except StorageError as error:
        log.warning("the database is checked more slowly, without a child process: %s", error)
        return False
    return True


def hash_view(
    txn: lmdb.Transaction[bytes],
    index_txn: lmdb.Transaction[bytes],
    databases: Databases,
    revision: int,
    compact_revision: int,
    abort: Event | None = None,
) -> int:
    """Compute the hash of the state that these LMDB transactions show. Raises CorruptionError if a value is damaged."""
    number = 0
    with txn.cursor(databases.revisions) as revisions:
        for packed in _visible(index_txn, databases, revision, compact_revision, abort):
            stored = revisions.get(packed[:REVISION_BYTES], b"")
            if crc32(stored) != _unpack_checksum(packed)[0]:
                raise CorruptionError(f"the value of revision {REVISION.unpack_from(packed)} is damaged")
            number = crc32(packed + stored, number)
    return number


def _visible(
    index_txn: lmdb.Transaction[bytes], databases: Databases, revision: int, compact_revision: int, abort: Event | None
) -> Iterator[bytes]:
    """Yield the index entries up to `revision`. Of those up to the compact revision, only the last of each key counts,
    unless it is a tombstone.
    """
    first, end = REVISION.pack(compact_revision + 1, 0), REVISION.pack(revision + 1, 0)
    for database in (databases.index, databases.long_index):
        if database is None:
            continue
        entries: Iterable[tuple[bytes, bytes]] = index_txn.cursor(database)
        for (key, packed), (next_key, later) in pairwise(chain(entries, [(b"", b"")])):
            if abort is not None and abort.is_set():
                raise CopyAbortedError("the hash was aborted, because the database must grow or be closed")
            if packed >= first:
                if packed < end:
                    yield packed
            elif (key != next_key or later >= first) and packed[VERSION_COUNT] != TOMBSTONE:
                yield packed
