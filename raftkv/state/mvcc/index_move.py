"""Moves the index from the data file into memory, in slices between other work.

Releases 0.1 to 0.3 need the index in the data file, so it stays there until the cluster version has risen. The move then
indexes all stored values again, in the order of their revisions, while the index in the file still answers reads.
Compaction waits meanwhile, so the values change only at their end, where the move catches up with them. A single commit
finally empties the old index. After a crash or a full disk, the file is as before, and the move begins again.
"""

from __future__ import annotations

import logging
from typing import Final

import lmdb

from raftkv.errors import CorruptionError
from raftkv.state.mvcc.environment import Environment
from raftkv.state.mvcc.memory_index import MemoryIndex, entries_of
from raftkv.state.mvcc.schema import SET_HASH_MASK

log = logging.getLogger("raftkv.state")

SLICE_BYTES: Final = 1 << 20
REPORT_RECORDS: Final = 100_000
"""The progress is logged after this many records, which take about a second."""


class IndexMove:
    """An index in memory that does not have all records yet."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._memory = MemoryIndex(environment.path, data_bytes=environment.map_bytes // 2)
        self._set_hash = self._order_hash = 0
        """The set hashes of its entries, and of its database `long_order`."""
        self._next = b"\0"
        self._count = 0

    def add_some(self, txn: lmdb.Transaction[bytes], *, records: int) -> bool:
        """Index up to `records` further values. Returns whether any are left."""
        revisions = self._environment.revisions
        values = txn.cursor(revisions)
        found: list[tuple[bytes, bytes]] = []
        size = 0
        has_more = False
        for record in values if values.set_range(self._next) else ():
            if has_more := len(found) >= records or size >= SLICE_BYTES:
                self._next = record[0]
                break
            found.append(record)
            size += len(record[1])
        short, long, set_hash = entries_of(found)
        self._order_hash += self._memory.add(short, long)
        self._set_hash += set_hash
        before, self._count = self._count, self._count + len(found)
        if self._count >= REPORT_RECORDS and (not has_more or before // REPORT_RECORDS < self._count // REPORT_RECORDS):
            total = txn.stat(revisions)["entries"]
            log.info("moving the index into memory: %d of %d records", self._count, total)
        return has_more

    def finish(self, txn: lmdb.Transaction[bytes], old_hash: int) -> int:
        """Replace the index in the data file, whose set hash is `old_hash`, and return the set hash of the new one."""
        if (self._set_hash + self._order_hash - old_hash) & SET_HASH_MASK:
            raise CorruptionError(f"{self._environment.path} is damaged: the values are not those that the index names")
        self._environment.replace_stored_index(txn, self._memory)
        return self._set_hash

    def abort(self) -> None:
        self._memory.abort()
