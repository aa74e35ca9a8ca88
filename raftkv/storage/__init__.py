"""Durable storage of a node: the write-ahead log with its entries and its vote, and the data directory around it.

    DataDir       lock, identity and format of the directory; counts the starts                data_dir
    WalWriter     thread of the log: one write and one sync for all saves that are queued      writer
    Wal           append, sync, compact; the order of disk operations                          wal
    replay        reads the log, and decides what is damaged; changes nothing                  recovery
    format        encoding of segments and records                                             format
    set_aside     keeps data that a member can no longer use                                   set_aside
    refusal       records that the data was refused, so that it stays refused                  refusal
    Fingerprint   tells the files from copies of them                                          fingerprint
    PeerRecords   ids of the peers' data: a peer that has lost its data must not vote          peer_records
    FlightFile    the flight record, a size-limited log of the node's events                   flight_file
    FileSystem    the file operations that this package uses; tests replace the disk           files

Files
-----

    <data-dir>/wal/0000000000000007.wal      oldest segment; names are sequence numbers without a gap
                   0000000000000008.wal      active segment, the only one that is written to
                   0000000000000005.spare    dropped segment, which a new one will overwrite
                   unfinished.tmp            new segment before it gets its name

    segment  │ header │ head record │ record │ record │ ... │ old bytes of a recycled file, or zeros │
             0        44                                    ▲ tail                        capacity ▲

    header   │ "raftkvWL" 8 │ format 4 │ 0 4 │ sequence 8 │ salt 8 │ capacity 8 │ crc 4 │
    record   │ salt 8 │ crc 4 │ length 4 │ durable 8 │ payload: items │
             the crc covers the record's offset, length, durable and payload
    item     │ kind 1 │ length 4 │ body │
             ENTRY           a protobuf Entry; replaces everything from its index on
             HARD_STATE      term, vote, commit index
             BASE            a SnapshotMeta: the log up to here is no longer needed, later entries stay
             RESET           a SnapshotMeta: the log restarts after it, and no earlier entry stays
             HEAD            where the previous segment ends; last index and term of the log at that point

All numbers are little-endian, and all checksums are CRC-32 as computed by zlib. A *save* is what Raft asks to store at
one time: entries, the hard state, or both (`raftkv.raft.ready.Save`). A record contains all saves that were written
together. Records are atomic: after a crash, either all saves in a record exist, or none of them.

- Each segment has a new random salt. The salt ensures that old bytes in a reused file are never read as records, even
  if they are exactly where the next record would begin.
- The first record of a segment, called its head, describes the state of the log without its entries, so that older
  segments can be removed. A segment gets its name only after its head is synced. A segment file has its full size from
  the start, so a shorter file is damaged. In a new file, the log writes zeros ahead of the records, because syncing
  the first write to a block takes longer.
- Each record contains the offset `durable`, up to which the segment was synced when the record was written. Later
  records therefore show whether a damaged record was ever synced:

  - If a later `durable` offset is beyond the damaged record, it was synced. Opening the log then raises a
    CorruptionError, and changes no file.
  - Otherwise, its saves were never acknowledged. It is an incomplete write, a *torn tail*, and is overwritten. Intact
    records can follow it, because after a power failure the disk might have only the later of two unsynced writes.
  - If another segment follows, the segment must be intact up to the end that is recorded there.

- When a log is opened, all records after the last `durable` offset are written again and synced. After a killed process
  or a failed sync, these records might exist only in the page cache, and a later sync would not write them. After
  this sync, an empty record with the new `durable` offset is written. Closing a log also writes an empty record.
- One case of damage cannot be recognized. Records can be damaged between a crash and the next start of the node. If the
  damaged records belong to the last sync before the crash, they look like an incomplete write, because nothing on the
  disk proves that they were synced.
- Any other damage to a header or record raises a CorruptionError that names the file and the offset. An unknown kind of
  item or entry also raises a CorruptionError, because ignoring the item could lose a vote.

Not implemented
---------------
- Single records are not repaired from peers. A member with a damaged record is replaced by a new, empty member
  (`raftkv.startup.rebuilding`).
- A node does not notice that its log was replaced by an older copy, which looks like a valid, shorter log. Only its
  peers can detect that (`peer_records`, `raftkv.lineage`).
- Old segment files are not resized. After a change of `segment_bytes`, old files are deleted instead of being reused.
"""

from __future__ import annotations

from raftkv.storage.data_dir import DataDir, Identity
from raftkv.storage.files import OS_FILES, FileSystem, OsFileSystem
from raftkv.storage.flight_file import FlightFile
from raftkv.storage.peer_records import DataMark, PeerRecords
from raftkv.storage.wal import Recovered, Wal, WalOptions
from raftkv.storage.writer import WalQueue, WalWriter

__all__ = [
    "OS_FILES",
    "DataDir",
    "DataMark",
    "FileSystem",
    "FlightFile",
    "Identity",
    "OsFileSystem",
    "PeerRecords",
    "Recovered",
    "Wal",
    "WalOptions",
    "WalQueue",
    "WalWriter",
]
