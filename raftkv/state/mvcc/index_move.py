"""Moves the index from the data file into memory, in slices between other work.

Older releases need the index in the data file, so it stays there until the cluster version has risen. The move then
indexes all stored values again, in the order of their revisions, while the index in the file still answers reads.
Compaction waits meanwhile, so the values change only at their end, where the move catches up with them. A single commit
finally empties the old index. After a crash or a full disk, the file is as before, and the move begins again.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.state.mvcc.memory_index import MemoryIndex, entries_of

if TYPE_CHECKING:
    import lmdb

    from raftkv.state.mvcc.environment import Environment

log = logging.getLogger("raftkv.state")

SLICE_BYTES: Final = 1 << 20
REPORT_RECORDS: Final = 100_000
"""The progress is logged after this many records, which take about a second."""


class IndexMove:
    """An index in memory that does not have all records yet.

    Attributes:
        set_hash: the set hash of its entries.
        order_hash: the set hash of its database `long_order`.
    """

    def __init__(self, environment: Environment) -> None:
        self.memory = MemoryIndex(environment.path, data_bytes=environment.map_bytes // 2)
        self.set_hash = self.order_hash = 0
        self._next = b"\0"
        self._count = 0

    def add_some(self, values: lmdb.Cursor[bytes], *, records: int, total: int) -> bool:
        """Index up to `records` further values. `total` is the number of all. Returns whether any are left."""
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
        self.order_hash += self.memory.add(short, long)
        self.set_hash += set_hash
        before, self._count = self._count, self._count + len(found)
        if self._count >= REPORT_RECORDS and (not has_more or before // REPORT_RECORDS < self._count // REPORT_RECORDS):
            log.info("moving the index into memory: %d of %d records", self._count, total)
        return has_more
