"""Finds and removes obsolete index entries by reading the whole index, for rounds of `compaction` with many records.

Reading an entry in the order of the index costs an eighth of finding a key by its value. Above all, the scan reads no
values, which might have to come from the disk.

This *scan* replaces the *walk*, which finds the keys by reading the values. The *sweep* then deletes the obsolete
values.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice, pairwise, repeat
from statistics import fmean
from typing import TYPE_CHECKING, Final
from zlib import crc32

import lmdb

from raftkv.state.mvcc.compaction.rounds import OBSOLETE, ROUND_RECORDS, Round, Scan
from raftkv.state.mvcc.schema import FEW_VERSIONS, REVISION, TOMBSTONE, VERSION_COUNT

if TYPE_CHECKING:
    from raftkv.state.mvcc.store import Store

ENTRIES_PER_RECORD: Final = 8
BYTES_PER_ENTRY: Final = 256
"""Walking over a record takes as long as scanning `ENTRIES_PER_RECORD` entries, and one more for this much value."""
WORK_SHARE: Final = 2 / 3
"""The work that the scan counts for a record. The sweep adds its own."""
WORK_SHARE_LARGE: Final = 1 / 4
"""The same for large values, whose sweep counts as a whole record, because it reads a page for each."""
SLICE_FACTOR_MAX: Final = 10
"""A slice has at most this many entries for each record, because all of them might be obsolete."""
SAMPLES: Final = 16
"""Number of revisions whose changes are counted, to estimate the records of a round. The largest is left out,
because a single huge revision must not stand for many others.
"""

_pack_obsolete = OBSOLETE.pack


@dataclass(frozen=True, slots=True)
class Extent:
    """The `records` (an estimate) in the revisions `first` to `last`, among all `entries` of the database."""

    first: int
    last: int
    records: int
    entries: int
    value_bytes: int
    has_large_values: bool
    """Whether the average value fills a page."""


def extent_from(store: Store, start: bytes, last: int) -> Extent | None:
    """Describe the records from `start` to the revision `last`. Returns None if there are none."""
    cursor = store.revisions_cursor
    if not cursor.set_range(start) or (first := REVISION.unpack(cursor.key())[0]) > last:
        return None
    revisions = last - first + 1
    samples = range(first, last + 1, -(-revisions // SAMPLES))
    counts = sorted(_changes_of(cursor, main) for main in samples)
    records = round(revisions * fmean(counts[:-1] or counts))
    stat = store.txn.stat(store.environment.revisions)
    entries = stat["entries"]
    value_bytes = stat["psize"] * (stat["leaf_pages"] + stat["overflow_pages"]) // entries
    return Extent(first, last, min(entries, records), entries, value_bytes, value_bytes >= stat["psize"])


def _changes_of(cursor: lmdb.Cursor[bytes], main: int) -> int:
    """Return the number of changes in a revision, of which a transaction or a deletion can make many. At least 1."""
    is_there = cursor.prev() if cursor.set_range(REVISION.pack(main + 1, 0)) else cursor.last()
    found, sub = REVISION.unpack(cursor.key()) if is_there else (main, 0)
    return int(sub) + 1 if found == main else 1


def plan_scan(store: Store, work: Round, start: bytes, last: int) -> None:
    """Give a new round a scan for the records from `start` to `last`, unless a walk is faster, or there are
    `long_keys`.
    """
    long = store.long_keys
    if (long is not None and long.index.cursor.first()) or (due := extent_from(store, start, last)) is None:
        return
    share = min(1.0, ROUND_RECORDS / due.records)
    entries_per_record = due.entries / (share * due.records)
    if entries_per_record <= ENTRIES_PER_RECORD + due.value_bytes // BYTES_PER_ENTRY:
        work.scan = Scan(due.first + int(share * (due.last - due.first)), entries_per_record)
        work.fetched = 0
        work.has_large_values = due.has_large_values


def scan_some(store: Store, work: Round, records: int) -> float:
    """Remove the obsolete ones of the next entries, and note their values. Returns the work, in records."""
    scan, cursor = work.scan, store.index_cursor
    assert scan is not None, "the round has no scan"
    share = WORK_SHARE_LARGE if work.has_large_values else WORK_SHARE
    count = int(records * min(scan.entries_per_record / share, SLICE_FACTOR_MAX))
    is_there = cursor.first() if scan.next_entry is None else cursor.set_range_dup(*scan.next_entry)
    assert is_there, f"{scan.next_entry} has left the index"
    # The entry after the slice shows whether the last one was replaced.
    entries = list(islice(cursor, count + 1))
    if len(entries) > count:
        scan.next_entry = entries[-1]
    else:
        entries.append((b"", b""))
        work.scan = None
    end = REVISION.pack(scan.last_revision + 1, 0)
    kept = min(end, REVISION.pack(store.compact_revision, 0))
    obsolete = [
        (key, packed)
        for (key, packed), (next_key, later) in pairwise(entries)
        if packed < kept and ((key == next_key and later < end) or packed[VERSION_COUNT] == TOMBSTONE)
    ]
    if obsolete:
        keys, versions = zip(*obsolete, strict=True)
        are_gone = all(map(store.index_txn.delete, keys, versions, repeat(store.environment.index.short_keys)))
        assert are_gone, f"an entry from {keys[0]!r} on is not in the index"
        for key, packed in dict(obsolete).items():
            if packed[VERSION_COUNT] > FEW_VERSIONS:
                store.index.free_own_page(key)
        work.add_values([_pack_obsolete(packed, crc32(key + packed)) for key, packed in obsolete])
        work.weight += len(obsolete)
    return share * count / scan.entries_per_record
