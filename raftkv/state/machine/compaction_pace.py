"""Decides when compacted records are physically removed from disk, so that clients' requests have priority, but records
are removed faster than new ones are written.

For each new record, compaction checks more than one old record on average (`RECORDS_PER_RECORD`), and removes the old
records that no read needs. The apply thread is the thread that applies log entries and answers reads. Between two jobs
(log entries or reads), the apply thread removes a slice of compacted records in about 1 ms, so a job usually waits for
one slice at most. While there are no jobs, the thread removes additional slices, with pauses that leave most of the
processor's time to other threads.

Because compacted records are removed faster than new records are written, the disk does not fill up under permanent
load. The removal can fall behind its schedule by at most `OWED_SLICES_MAX` slices of compacted records, plus the slices
that the latest job has added. The removal of a million compacted records is therefore complete before a million new
records have been written. A fixed share of the apply thread's time would not always be enough for the removal, because
the duration of puts and removals depends on the host and the data.

Removing a record takes about as long as writing one. Removing a record changes pages of LMDB, and most of the time is
needed for writing these pages in the next commit. At 20,000 puts/s, removing records takes a fifth to a quarter of the
apply thread's time until all compacted records are removed.

The schedule counts records and never measures time, so the same jobs always lead to the same schedule.
"""

from __future__ import annotations

from collections.abc import Callable

RECORDS_PER_RECORD = 1.25
"""For each new record, this number of compacted records is removed or checked. With a value of 1, the removal would
only keep pace with new records, so some compacted records would always remain on disk. A higher value removes compacted
records earlier, but leaves less time for clients' requests during the removal.
"""

RECORDS_PER_JOB = 2
"""Number of compacted records to check for each job of the apply thread, in addition to those for new records. Without
this number, no compacted records would be removed while all jobs are reads. Removing this many compacted records takes
a fifth of the time of a short read.
"""

OWED_SLICES_MAX = 10
"""Maximum number of slices of compacted records whose removal may be overdue. If the removal of compacted records falls
further behind the new records, the apply thread removes several slices before its next job, not only one.
"""

QUIET_S = 0.02
"""If the apply thread has had no job for this time, it removes additional slices of compacted records. Under full load,
the apply thread never waits this long for its next job, so it removes no additional slices then.
"""

PAUSE_S = 0.003
"""After removing a slice of compacted records, an idle apply thread pauses for this time, which is three times the
duration of the removal.
"""


class CompactionPace:
    """Counts the compacted records whose removal is overdue, and removes them before the next job."""

    def __init__(self, slice_records: int) -> None:
        self._slice_records = slice_records
        self._owed = 0.0

    def wrote(self, records: int) -> None:
        """Record that `records` records were added to the history."""
        self._owed += RECORDS_PER_RECORD * records

    def looked_at(self, records: int) -> None:
        """Record that `records` compacted records were processed, so that their removal is no longer overdue."""
        self._owed = max(0.0, self._owed - records)

    def before_job(self, remove_slice: Callable[[], bool], *, is_compacted: bool) -> bool:
        """Before the next job of the apply thread, remove the compacted records whose removal is overdue. Returns
        whether further compacted records must still be removed.

        Args:
            remove_slice: removes one slice of compacted records, and returns whether there are more.
            is_compacted: whether there are compacted records. Without compacted records, nothing is overdue, because
                the history can grow until it is compacted.
        """
        self._owed += RECORDS_PER_JOB
        has_more = is_compacted
        while has_more and self._owed >= self._slice_records:
            has_more = remove_slice()
            if self._owed <= OWED_SLICES_MAX * self._slice_records:
                break
        if not has_more:
            self._owed = 0.0
        return has_more
