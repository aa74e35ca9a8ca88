"""Decides when the values on half-empty pages are *packed*: written again onto fewer pages (`pages`).

Values lie in the order of their revisions. Without packing, one lasting value among short-lived ones would keep a page.

A *pass* searches the revisions from which compaction (its *sweep*) has deleted values. It begins after their commit,
and only when enough of them are gone to pay for the search. To free a page, the values of up to `1 / gain_min` pages
are copied, so the `PackingLevel` (`effort`) rises as the store fills up.
"""

from __future__ import annotations

import logging
import struct
from dataclasses import dataclass
from enum import Enum
from itertools import islice, takewhile
from math import inf
from typing import TYPE_CHECKING, Final

from raftkv.errors import StorageError
from raftkv.state.mvcc.compaction.pages import RUN_PAGES_MAX, RUN_RECORDS_MAX, Run, leaves_from, rewrite, sparse_runs
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.lmdb_file import PageFile
from raftkv.state.mvcc.schema import REVISION

if TYPE_CHECKING:
    from raftkv.state.mvcc.store import Store

log = logging.getLogger("raftkv.state")

PASS_SHARE: Final = 1 / 2
"""A pass waits until this share of `gain_min` of all records was deleted."""
RECORDS_PER_PAGE_MAX: Final = 4
"""With the highest effort, a page counts as at most this many records, because the deleted ones might be the largest."""
LEAVES_BEFORE: Final = 16
"""A pass begins this much earlier, to fill the unused space at the end of the last one. That counts if compactions are
small.
"""
COPIES_PER_WORK: Final = 4
PAGES_PER_WORK: Final = 2
"""Copying so many records, or searching so many pages, counts as one record of compaction."""


class PackingLevel(Enum):
    """The value is `gain_min`: the share of some pages that packing them must free."""

    LOW = 1 / 2
    """The database could double, or writes keep the member busy."""
    MEDIUM = 1 / 4
    HIGH = 1 / 16
    """Writes are about to stop, or have stopped."""


@dataclass(frozen=True, slots=True)
class _Thinned:
    """`count` values were deleted between the keys `low` and `high`."""

    low: bytes = b"\xff"
    high: bytes = b""
    count: float = 0

    def __or__(self, other: _Thinned) -> _Thinned:
        return _Thinned(min(self.low, other.low), max(self.high, other.high), self.count + other.count)


@dataclass(slots=True)
class _Pass:
    position: bytes
    last: bytes
    effort: PackingLevel
    leaves_before: int = LEAVES_BEFORE


class Packer:
    """Packs the pages of a store in slices. Its progress is not stored. Other threads may only set `effort`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.effort: PackingLevel | None = PackingLevel.LOW
        """None begins no pass."""
        self.pages_packed = 0
        """Pages whose records were written again since this node started."""
        self.work_done = 0.0
        """The work since this node started, like `Compactor.work_done`."""
        self.load(0)

    def load(self, swept_revision: int) -> None:
        """Begin anew after a start. Any swept page might be sparse, but that is only searched if space is short."""
        self._pass: _Pass | None = None
        self._uncommitted = _Thinned()
        self._has_uncommitted_pages = False
        self._leaf_pages = self._records = 0
        unknown = _Thinned(b"", REVISION.pack(swept_revision + 1, 0), inf if swept_revision > 0 else 0)
        self._thinned = {PackingLevel.LOW: _Thinned(), PackingLevel.MEDIUM: unknown, PackingLevel.HIGH: unknown}
        """What was committed since the last pass with at least this effort."""

    def note_swept(self, low: bytes, high: bytes, count: int) -> None:
        self._uncommitted |= _Thinned(low, high, count)

    def note_commit(self) -> None:
        """Call this when the open transaction is about to be committed."""
        self._has_uncommitted_pages = False
        if self._uncommitted.count:
            self._thinned = {effort: one | self._uncommitted for effort, one in self._thinned.items()}
            self._uncommitted = _Thinned()
            stat = self._store.txn.stat(self._store.environment.revisions)
            self._leaf_pages, self._records = stat["leaf_pages"], stat["entries"]

    @property
    def awaits_commit(self) -> bool:
        """Whether the file lacks changes that could make a pass due, or the pages that one has freed."""
        return self._has_uncommitted_pages or self._uncommitted.count > 0

    def is_due(self) -> bool:
        return self._pass is not None or self._due_pass() is not None

    def _due_pass(self) -> _Pass | None:
        effort = self.effort
        if effort is None or self._has_uncommitted_pages:
            return None
        thinned = self._thinned[effort]
        records = self._records
        if effort is PackingLevel.HIGH:
            records = min(records, RECORDS_PER_PAGE_MAX * self._leaf_pages)
        is_due = thinned.count > PASS_SHARE * effort.value * records
        return _Pass(thinned.low, thinned.high, effort) if is_due else None

    def begin_full_pass(self) -> None:
        """Search all pages of the last commit, with the highest effort."""
        self._begin_pass(_Pass(b"", REVISION.pack(self._store.revision + 1, 0), PackingLevel.HIGH))

    def _begin_pass(self, new: _Pass) -> None:
        self._thinned |= {effort: _Thinned() for effort in PackingLevel if effort.value >= new.effort.value}
        self._pass = new

    def pack_some(self) -> bool:
        """Search or pack the next pages, and return whether the pass goes on. No commit may be in progress.

        Raises:
            lmdb.MapFullError
        """
        store, work = self._store, self._pass or self._due_pass()
        if work is None:
            return False
        if self._pass is None:
            self._begin_pass(work)
        found = self._search(work)
        if found is None:
            self._pass = None
            return False
        runs, work.position = found
        for run in runs:
            store.mark_dirty()
            copies = rewrite(store.txn, store.environment.revisions, run, store.environment.page_bytes)
            self._has_uncommitted_pages = True
            self.pages_packed += run.pages
            self.work_done += copies / COPIES_PER_WORK
        self.work_done += RUN_PAGES_MAX / PAGES_PER_WORK
        work.leaves_before = 0
        return True

    def _search(self, work: _Pass) -> tuple[list[Run], bytes] | None:
        """Return the runs of neighbouring pages to pack in one call, and the position after them; None at the end of
        the pass.
        """
        try:
            with PageFile(self._store.environment.path / DATA_FILE) as file:
                ahead = leaves_from(file, work.position, before=work.leaves_before)
                leaves = list(takewhile(lambda leaf: leaf.low <= work.last, islice(ahead, RUN_PAGES_MAX)))
                file.fetch_pages(leaf.number for leaf in leaves)
                runs: list[Run] = []
                for run in sparse_runs(file, leaves, work.effort.value):
                    runs.append(run)
                    records, pages = sum(one.records for one in runs), sum(one.pages for one in runs)
                    if 2 * records >= RUN_RECORDS_MAX or 2 * pages >= RUN_PAGES_MAX:
                        return runs, run.high
                return (runs, leaves[-1].high) if leaves else None
        except (OSError, StorageError, ValueError, IndexError, struct.error) as error:
            # For example, clients have taken all file descriptors. Damage is left to the checks, which are exact.
            log.warning("sparse pages stay until a later compaction: %s", error)
            self._thinned[work.effort] |= _Thinned(work.position, work.last)
            return None
