"""The index inside the data file, where releases 0.1 to 0.3 need it.

A new cluster also begins with it, until its cluster version has risen. `index_move` then replaces it.
"""

from __future__ import annotations

import lmdb

from raftkv.state.mvcc.index import LongKeyDatabases


class FileIndex:
    """An `Index` that shares the transactions and the map of the data file."""

    allows_long_rounds = False
    has_own_transactions = False
    file_pages_per_entry = 1

    def __init__(self, short_keys: lmdb._Database) -> None:
        self.short_keys = short_keys

    def long_keys(self, in_file: LongKeyDatabases) -> LongKeyDatabases:
        return in_file

    def write_txn(self, file_txn: lmdb.Transaction[bytes]) -> lmdb.Transaction[bytes]:
        return file_txn

    def begin_read(self, file_txn: lmdb.Transaction[bytes]) -> lmdb.Transaction[bytes]:
        return file_txn

    def end_read(self, txn: lmdb.Transaction[bytes]) -> None:
        """The transaction is that of the data file, whose reader ends it."""

    def save_progress(
        self, file_txn: lmdb.Transaction[bytes], meta: lmdb._Database, swept_through: tuple[int, int]
    ) -> None:
        """The counters of the store contain this position, because no round is unfinished at a commit."""

    def order_hash(self, change: int) -> int:
        return change

    def memory_bytes(self, txn: lmdb.Transaction[bytes]) -> int:
        return 0

    def estimate_bytes(self, txn: lmdb.Transaction[bytes]) -> int:
        return 0

    def needs_room(self) -> bool:
        return False

    def grow_for(self, data_bytes: int) -> None:
        """The index grows with the data file."""

    def commit(self) -> None:
        """The index is committed with the data file."""

    def abort(self) -> None:
        """The index is rolled back with the data file."""

    def close(self) -> None:
        """The index is closed with the data file."""
