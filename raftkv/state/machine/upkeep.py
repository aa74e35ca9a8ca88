"""Schedules the work that the state machine defers, in small slices between its jobs (log entries and reads).

In the order of their priority, the slices delete expired client sessions (`sessions`) and write the tombstones of large
deletions, remove (*sweep*) compacted records in *rounds*, and *pack* the remaining ones onto fewer pages
(`mvcc.compaction`). None of them changes the result of a read or of a log entry, so each member follows its own
schedule.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

from raftkv.state.machine.compaction_pace import CompactionPace
from raftkv.state.machine.config import StoreLimits
from raftkv.state.machine.records import Records, delete_expired_sessions
from raftkv.state.machine.unflushed import Unflushed
from raftkv.state.mvcc.compaction.packer import PackingLevel
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.store import DELETIONS_AT_A_TIME, Store

_T = TypeVar("_T")


class RetryWhenFull(Protocol):
    """Calls `step`, and calls it again if LMDB's map had to grow. `what` names the step in errors."""

    def __call__(self, what: str, step: Callable[[], _T]) -> _T: ...


class Upkeep:
    """Decides which slice of deferred work comes next, and when. It belongs to the thread of the state machine."""

    def __init__(
        self,
        store: Store,
        limits: StoreLimits,
        unflushed: Unflushed,
        *,
        current_records: Callable[[], Records],
        retry_when_full: RetryWhenFull,
    ) -> None:
        """The records are replaced whenever the state is loaded, even during a retry."""
        self._store = store
        self._compactor = store.compactor
        self._packer = store.packer
        self._limits = limits
        self._unflushed = unflushed
        self._records = current_records
        self._retry_when_full = retry_when_full
        self._pace = CompactionPace(limits.compact_records)
        self._round_after: int | None = None
        self._round_begins_at = 0
        """The round of compaction after the swept revision `_round_after` may wait until this `records_written`."""
        self._written_last = 0
        self._has_spare_space = False

    def applied(self, records: int, size_bytes: int) -> None:
        """Report that log entries of this total size have written this number of records."""
        self._written_last = records
        self._pace.wrote(records, size_bytes)

    def space_measured(self, *, has_spare: bool, effort: PackingLevel | None = PackingLevel.LOW) -> None:
        """Report whether there is so much space that compacted records may wait, and how tightly pages must be packed.
        Any thread may call this.
        """
        self._has_spare_space = has_spare
        self._packer.effort = PackingLevel.LOW if effort is PackingLevel.MEDIUM and self._pace.is_busy else effort

    def hasten_commit(self) -> None:
        """Make a commit due, because writes wait for freed space, which only counts from the next commit on."""
        self._unflushed.note_change(pages=self._limits.commit_pages)

    @property
    def has_deferred(self) -> bool:
        """Whether there are expired sessions or deferred deletions, which a commit would have to finish at once."""
        return self._records().sessions.has_expired or bool(self._store.deferred_deletions)

    def compact_due(self) -> bool:
        """Whether the database contains compacted records that can be removed now, or pages to pack."""
        return self._compactor.is_due() or self._packer.is_due()

    @property
    def is_packed(self) -> bool:
        """Whether the last commit shows all the space that packing frees. Any thread may ask."""
        return not (self._packer.is_due() or self._packer.awaits_commit)

    def hasten_packing(self) -> bool:
        """Pack some pages, or make the commit due that packing waits for. Returns `is_packed`."""
        if not self.pack_some() and self._packer.awaits_commit:
            self.hasten_commit()
        return self.is_packed

    def pack_some(self) -> bool:
        """Pack the next pages, and return whether the pass goes on."""
        packer = self._packer
        pages_before, work_before = packer.pages_packed, packer.work_done
        has_more = self._retry_when_full("pack", packer.pack_some)
        if packer.pages_packed > pages_before:
            self._unflushed.note_change(pages=packer.pages_packed - pages_before)
        self._pace.looked_at(packer.work_done - work_before)
        return has_more

    def do_some(self) -> bool:
        """Process some expired sessions and deferred deletions or, if there are none, remove some compacted records.
        Returns whether there might be more to do. After a crash, uncommitted removals are repeated.
        """
        if self.has_deferred:
            self.do_deferred()
            return True
        return self._compact_slice()

    def before_job(self) -> bool:
        """Process some deferred deletions and expired sessions, and remove the compacted records that are overdue
        (`compaction_pace`). Returns whether work remains that the thread can do when it is idle.
        """
        self.do_deferred()
        self._pace.before_job(self._paced_slice, is_compacted=self._should_compact())
        return self.compact_due() or self.has_deferred

    def when_idle(self) -> None:
        """Like `do_some`, unless the next round waits, because this is only a short pause between many writes."""
        if self.has_deferred or self._should_compact():
            self.do_some()

    def _paced_slice(self) -> bool:
        return self._compact_slice() and self._should_compact()

    def _should_compact(self) -> bool:
        if self._compactor.is_due():
            return not self._round_waits()
        return self._packer.is_due() and not (self._pace.is_busy and self._has_spare_space)

    def _round_waits(self) -> bool:
        """Return whether the round that is due should wait for further compactions (`compaction_pace`)."""
        store, compactor = self._store, self._compactor
        if not (self._pace.is_busy and self._has_spare_space and compactor.may_wait()):
            return False
        if self._round_after != compactor.swept_revision:
            self._round_after = compactor.swept_revision
            with lmdb_errors("compact"):
                self._round_begins_at = store.records_written + compactor.records_to_wait()
        return store.records_written < self._round_begins_at

    def _compact_slice(self) -> bool:
        if not self._compactor.is_due():
            return self.pack_some()
        records = self._limits.compact_records
        pages_before, work_before = self._compactor.pages_swept, self._compactor.work_done
        has_more = self._retry_when_full("compact", lambda: self._compactor.compact_some(records=records))
        self._unflushed.note_change(pages=self._compactor.pages_swept - pages_before)
        self._pace.looked_at(self._compactor.work_done - work_before)
        return has_more

    def do_deferred(self) -> None:
        """Delete some expired sessions, and write some tombstones of deferred deletions. There can be very many."""
        if self._records().sessions.has_expired:
            self._retry_when_full("expire", lambda: delete_expired_sessions(self._store, self._records()))
        if self._store.deferred_deletions:
            # Write more tombstones than the last log entries have written records. Otherwise, the number of waiting
            # tombstones could grow without end.
            count = DELETIONS_AT_A_TIME + 2 * self._written_last
            written = self._retry_when_full("delete", lambda: self._store.write_deferred(count))
            self._pace.wrote(written)
            self._unflushed.note_change(written)
        self._written_last = 0
