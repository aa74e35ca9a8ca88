"""Converts a data file of an earlier format when it is opened. All other code writes only the current format.

Up to cluster version 7 (`raftkv.version`), the file contained its index, and the set hash (`schema.COUNTERS`) also
covered the database `long_order`. Such a file lacks the record `SWEPT_KEY`. The databases of that index stay, empty,
because `checking` requires them.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import lmdb

from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.schema import (
    COUNTERS,
    COUNTERS_KEY,
    LONG_ORDER_SALT,
    REVISION,
    SET_HASH_MASK,
    SWEPT_KEY,
    seal,
    unseal,
)

log = logging.getLogger("raftkv.state")


def upgrade(env: lmdb.Environment, meta: lmdb._Database, path: Path) -> bool:
    """Convert the checked data file `path`, and return whether that was necessary.

    The conversion is one transaction, so a crash or a full disk leaves the file as it was.

    Raises:
        DiskFullError, StorageError
    """
    with env.begin(meta) as txn:
        stored = txn.get(COUNTERS_KEY)
        if stored is None or txn.get(SWEPT_KEY) is not None:
            return False
    log.info("converting %s to the current format", path)
    revision, compact_revision, main, sub, set_hash, *leases = COUNTERS.unpack(unseal(COUNTERS_KEY, stored, path))
    with lmdb_errors(f"convert {path}", path), env.begin(meta, write=True) as txn:
        set_hash = (set_hash - _empty_index(env, txn)) & SET_HASH_MASK
        counters = COUNTERS.pack(revision, compact_revision, main, sub, set_hash, *leases)
        txn.put(COUNTERS_KEY, seal(COUNTERS_KEY, counters))
        # In such a file, no round of compaction is unfinished.
        txn.put(SWEPT_KEY, seal(SWEPT_KEY, REVISION.pack(main, sub)))
    return True


def _empty_index(env: lmdb.Environment, txn: lmdb.Transaction[bytes]) -> int:
    """Empty the databases of the index, and return the share of `long_order` in the set hash."""
    databases = [env.open_db(b"index", txn=txn, create=False, dupsort=True)]
    order_hash = 0
    with suppress(lmdb.NotFoundError):  # The store has never had a long key.
        order = env.open_db(b"long_order", txn=txn, create=False)
        order_hash = sum(crc32(lmdb_key + flags, LONG_ORDER_SALT) for lmdb_key, flags in txn.cursor(order))
        databases += order, env.open_db(b"long_index", txn=txn, create=False, dupsort=True)
    for database in databases:
        txn.drop(database, delete=False)
    return order_hash
