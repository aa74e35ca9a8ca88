"""Decides when compacted records are removed from disk: requests have priority, but removal is faster than writing.

For each new record, compaction checks more than one old record (`RECORDS_PER_RECORD`), and removes it if no read needs
it. Between two jobs (log entries or reads), the state machine's thread (the *apply thread*) removes a slice of old
records, which takes about 1 ms, so a job usually waits for one slice at most. While idle, the thread removes more, with
pauses that leave most of the processor to other threads.

The disk therefore does not fill up under permanent load. The removal is at most `OWED_SLICES_MAX` slices behind its
schedule, plus the slices that the latest job has made due. A million compacted records are therefore gone before a
million new ones are written. A fixed share of the thread's time would not always be enough, because the cost of puts
and removals depends on the host and the data.

While the thread is *busy* with many writes, a small round of removal (`mvcc.compaction`) may wait for further
compactions, because a large one changes fewer pages for each record.

The schedule counts records and never measures time, so the same jobs always lead to the same schedule.
"""

from __future__ import annotations

from collections.abc import Callable

RECORDS_PER_RECORD = 1.5
"""Compacted records to check for each new record. The parts of a round count up to 4/3 for a record, so with 4/3
the removal might never catch up. A higher value removes them earlier, but leaves less time for requests meanwhile.
"""

RECORD_BYTES = 64 << 10
"""Writes of this total size count as another record, because a slice can hold only a few very large values."""

RECORDS_PER_JOB = 2
"""Additional records to check for each job, so that the removal continues while all jobs are reads. This takes a fifth
of the time of a short read.
"""

OWED_SLICES_MAX = 10
"""If more slices than this are overdue, the apply thread removes several before its next job."""

BUSY_RECORDS = 8
"""The thread is busy while its jobs write more than this number of records on average. A pause counts as a job."""

BUSY_JOBS_MAX = 200
"""After this many jobs without writes, the thread is no longer busy. An idle thread needs less than a second."""

QUIET_S = 0.02
"""After this time without a job, the apply thread removes additional slices. Under full load, it is never idle for this
long.
"""

PAUSE_S = 0.003
"""Pause of an idle apply thread after each slice: three times as long as removing the slice takes."""


class CompactionPace:
    """Counts the compacted records whose removal is overdue, and removes them before the next job."""

    def __init__(self, slice_records: int) -> None:
        self._slice_records = slice_records
        self._owed = 0.0
        self._busy_jobs = 0.0

    @property
    def is_busy(self) -> bool:
        return self._busy_jobs > 0

    def wrote(self, records: int, size_bytes: int = 0) -> None:
        """Add the removal work that is due for `records` new records of this total size."""
        self._owed += RECORDS_PER_RECORD * (records + size_bytes // RECORD_BYTES)
        self._busy_jobs = min(BUSY_JOBS_MAX, self._busy_jobs + records / BUSY_RECORDS)

    def looked_at(self, records: float) -> None:
        """Count this number of compacted records as checked, so that they are no longer overdue."""
        self._owed = max(0.0, self._owed - records)

    def before_job(self, remove_slice: Callable[[], bool], *, is_compacted: bool) -> None:
        """Remove the compacted records that are overdue.

        Args:
            remove_slice: removes one slice, and returns whether there are more.
            is_compacted: whether there are compacted records. If not, nothing is overdue: the history may grow.
        """
        self._owed += RECORDS_PER_JOB
        self._busy_jobs = max(0.0, self._busy_jobs - 1)
        has_more = is_compacted
        while has_more and self._owed >= self._slice_records:
            has_more = remove_slice()
            if self._owed <= OWED_SLICES_MAX * self._slice_records:
                break
        if not has_more:
            self._owed = 0.0
