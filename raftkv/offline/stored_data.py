"""Reads which history a stopped member has, as far as its data can still be read.

A history is identified by its *lineage*: the terms of the log, each with a random mark of its leader
(`raftkv.lineage`).
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.errors import CorruptionError, DataLostError, StorageError
from raftkv.lineage import Lineage, LogSummary, Term, is_write
from raftkv.pb import rpc_pb2
from raftkv.raft.types import EntryKind
from raftkv.state.machine import MemberTable, StateMachine
from raftkv.state.machine.members import after_entries
from raftkv.state.machine.restoring import copy_state
from raftkv.state.mvcc.checking import contains_index
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.storage import OS_FILES, DataDir, Identity, PeerRecords
from raftkv.storage.peer_records import PeerUrls, peer_urls_of
from raftkv.storage.recovery import LogState, replay


@dataclass(slots=True)
class StoredData:
    """The readable part of a member's data.

    Attributes:
        identity: the owner of the data; None if it is unknown.
        summary: the committed history. If the database is damaged, the last committed entry counts as a write.
        members: the member table; empty if the database is damaged.
        revision: the revision of the database, without the last writes in the log; 0 if the database is damaged.
        last_term: the term of the last entry in the log.
        last_write: term and index of the last entry that changes keys or users, committed or not; None if there is none.
        restored_at: the revision at which the last restore, force or start from a copy began a new timeline; 0: none.
        recorded_urls: the peer URLs of the other members, from a file that survives damage of the database.
    """

    identity: Identity | None = None
    summary: LogSummary = field(default_factory=LogSummary)
    members: list[rpc_pb2.Member] = field(default_factory=list)
    revision: int = 0
    last_term: int = 0
    last_write: tuple[int, int] | None = None
    restored_at: int = 0
    recorded_urls: PeerUrls = field(default_factory=dict)

    def other_peer_urls(self, own: Collection[str]) -> PeerUrls:
        """Return the peer URLs of the members other than the owner, whose current URLs are `own`."""
        if not self.members:
            return self.recorded_urls
        return peer_urls_of(
            (one for one in self.members if not self.identity or self.identity.member_id != one.ID), own
        )


def read_stored_data(data_dir: Path) -> StoredData:
    """Read a data directory that the caller has locked. Damaged and missing parts are left out.

    Raises:
        StorageError: the disk failed, or the data has a newer format.
    """
    found = StoredData()
    first_term: Term | None = None
    with suppress(DataLostError):
        found.identity, first_term = DataDir.identity_in(data_dir), DataDir.first_term_in(data_dir)
    with suppress(StorageError):
        found.recorded_urls = PeerRecords(data_dir).urls
    # The mark of the first term alone identifies the cluster.
    lineage = Lineage(() if first_term is None else (first_term,))
    applied_index = write_index = 0 if first_term is None else 1
    has_state = False
    if (data_dir / "state" / DATA_FILE).exists():
        with suppress(CorruptionError), _opened(data_dir / "state") as machine:
            lineage, write_index = machine.records.lineage, machine.records.write_index
            applied_index, found.members, found.revision = machine.applied_index, machine.members, machine.revision
            found.restored_at = branches[-1].revision if (branches := machine.records.table.branches) else 0
            has_state = True
    log = _read_log(data_dir / "wal")
    commit_index = max(applied_index, log.base.index, min(log.hard_state.commit_index, log.last_index))
    committed = [entry for entry in log.entries if applied_index < entry.index <= commit_index]
    lineage = lineage.after_gap(applied_index, log.base.index, log.base.term).after(committed)
    if has_state:
        found.members = list(after_entries(MemberTable(tuple(found.members), frozenset()), committed).members)
    writes = [entry.index for entry in committed if entry.kind is EntryKind.COMMANDS]
    is_complete = has_state and applied_index >= log.base.index
    found.last_term = max(log.last_term, lineage.term_at(commit_index).number)
    last = next(filter(is_write, reversed([entry for entry in log.entries if entry.index > applied_index])), None)
    if last is not None:
        found.last_write = (last.term, last.index)
    elif write_index and has_state:
        found.last_write = (lineage.term_at(write_index).number, write_index)
    found.summary = LogSummary(
        lineage=lineage,
        last_index=max(commit_index, log.last_index),
        commit_index=commit_index,
        write_index=write_index,
        write_index_max=max(writes, default=write_index) if is_complete else commit_index,
        has_writes=found.last_write is not None,
    )
    return found


@contextmanager
def _opened(state: Path) -> Iterator[StateMachine]:
    """Open a database, or a temporary copy if it is read-only or old, because a state machine writes to its files."""
    with ExitStack() as stack:
        if not os.access(state / DATA_FILE, os.W_OK) or contains_index(state / DATA_FILE):
            copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-status-")))
            copy_state(state / DATA_FILE, copy, skip_hash_check=True)
            state = copy
        yield stack.enter_context(closing(StateMachine.open(state)))


def _read_log(path: Path) -> LogState:
    with suppress(CorruptionError):
        if path.is_dir() and (found := replay(OS_FILES, path)) is not None:
            return found.state
    return LogState()
