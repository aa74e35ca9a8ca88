"""Checks and reads a data file that no process writes to, for `snapshot status`, without locking it."""

from __future__ import annotations

import tempfile
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path

import lmdb

from raftkv.errors import CorruptionError
from raftkv.state.mvcc.hashing import Databases, hash_view
from raftkv.state.mvcc.indexing import check_and_index
from raftkv.state.mvcc.lmdb_file import PageFile
from raftkv.state.mvcc.lmdb_library import LMDB_0_9_OPTIONS, lmdb_errors
from raftkv.state.mvcc.schema import COUNTERS, COUNTERS_KEY, VERSION, unseal


@dataclass(frozen=True, slots=True)
class Summary:
    """Summary of the content of a data file.

    Attributes:
        hash: checksum of all keys at `revision`, as HashKV returns it.
        revision: the last revision in the file.
        keys: number of keys that exist at this revision.
    """

    hash: int
    revision: int
    keys: int


def has_values(path: Path) -> bool:
    """Return whether a data file exists and contains a value, without checking all of it. Raises StorageError."""
    if not path.exists() or path.stat().st_size == 0:
        return False
    with PageFile(path) as file:
        values = file.subtrees().get(b"revisions")
    return values is not None and values.entries > 0


def summarize(path: Path) -> Summary:
    """Check a data file, and return a summary. The file might contain further bytes after its last page.

    Raises:
        CorruptionError: the file is damaged, or contains no state.
        StorageError: the file cannot be read.
    """
    with tempfile.TemporaryDirectory(prefix="raftkv-index-") as directory:
        memory = check_and_index(path, Path(directory), data_bytes=1 << 20)
    with (
        lmdb_errors(f"open {path}"),
        lmdb.open(
            str(path),
            subdir=False,
            readonly=True,
            lock=False,
            create=False,
            max_dbs=8,
            map_size=path.stat().st_size,
            **LMDB_0_9_OPTIONS,
        ) as env,
    ):
        try:
            long_index = None
            with suppress(lmdb.NotFoundError):
                long_index = env.open_db(b"long_index", create=False, dupsort=True)
            databases = Databases(
                env.open_db(b"index", create=False, dupsort=True),
                env.open_db(b"revisions", create=False),
                long_index,
            )
            meta = env.open_db(b"meta", create=False)
        except lmdb.NotFoundError as error:
            raise CorruptionError(f"{path} holds no state") from error
        if memory is not None:
            databases = Databases(memory.short_keys, databases.revisions, memory.long_index)
        with env.begin() as txn, nullcontext(txn) if memory is None else memory.env.begin() as index_txn:
            found = txn.get(COUNTERS_KEY, db=meta)
            if found is None:
                raise CorruptionError(f"{path} holds no state")
            revision, compact_revision, *_ = COUNTERS.unpack(unseal(COUNTERS_KEY, found, path))
            number = hash_view(txn, index_txn, databases, revision, compact_revision)
            return Summary(number, revision, _count_keys(index_txn, databases))


def _count_keys(txn: lmdb.Transaction[bytes], databases: Databases) -> int:
    """Return the number of keys whose last index entry is not a tombstone, which has version 0."""
    count = 0
    for index in (databases.index, *(() if databases.long_index is None else (databases.long_index,))):
        with txn.cursor(index) as cursor:
            is_key = cursor.first()
            while is_key:
                cursor.last_dup()
                _, _, _, version, _, _ = VERSION.unpack(cursor.value())
                count += version > 0
                is_key = cursor.next_nodup()
    return count
