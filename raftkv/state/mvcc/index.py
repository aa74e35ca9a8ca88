"""The interface of the index, which is in memory (`memory_index`) or in the data file (`file_index`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

import lmdb


@dataclass(frozen=True, slots=True)
class LongKeyDatabases:
    """The three databases that store keys which are too long for LMDB."""

    index: lmdb._Database
    order: lmdb._Database
    lease_keys: lmdb._Database


class Index(Protocol):
    """The databases that list the versions of each key. `Environment` chooses the class when it opens a data file."""

    short_keys: lmdb._Database
    """The database for keys that fit into LMDB. It belongs to the transactions of `write_txn` and `begin_read`."""
    allows_long_rounds: bool
    """Whether a commit may contain values whose entries compaction has already removed from the index."""
    has_own_transactions: bool
    """Whether the index can be used while the data file commits."""
    file_pages_per_entry: int
    """Estimated number of pages of the data file that the removal of an entry changes."""

    def long_keys(self, in_file: LongKeyDatabases) -> LongKeyDatabases:
        """Return the databases to use for long keys, given those of the data file."""

    def write_txn(self, file_txn: lmdb.Transaction[bytes]) -> lmdb.Transaction[bytes]:
        """Return the write transaction of the index, given that of the data file."""

    def begin_read(self, file_txn: lmdb.Transaction[bytes]) -> lmdb.Transaction[bytes]:
        """Return a read transaction of the index, given one of the data file."""

    def end_read(self, txn: lmdb.Transaction[bytes]) -> None:
        """Release a result of `begin_read`. The transaction of the data file stays open."""

    def save_progress(
        self, file_txn: lmdb.Transaction[bytes], meta: lmdb._Database, swept_through: tuple[int, int]
    ) -> None:
        """Store the position from which compaction must be repeated after a restart."""

    def order_hash(self, change: int) -> int:
        """Return what a change of the hash of `long_order` adds to the set hash in the data file."""

    def memory_bytes(self, txn: lmdb.Transaction[bytes]) -> int:
        """Return the size of the pages in memory, according to LMDB's statistics."""

    def estimate_bytes(self, txn: lmdb.Transaction[bytes]) -> int:
        """Like `memory_bytes`, with an estimate of the pages that the statistics lack."""

    def needs_room(self) -> bool:
        """Return whether `grow_for` is due, even if the data file has room."""

    def grow_for(self, data_bytes: int) -> None:
        """Make room for the index of a data file of this size. No reader may be open, and no cursor in use."""

    def commit(self) -> None:
        """Let new readers see at least the last commit of the data file. Cursors must be opened again afterwards."""

    def abort(self) -> None:
        """End the write transaction, after that of the data file was aborted."""

    def close(self) -> None:
        """Free the index. No transaction may be open."""
