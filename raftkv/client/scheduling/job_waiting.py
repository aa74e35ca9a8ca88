"""Waits until a job has left its queue. The queue stores nothing for this.

find the job ─► watch its key ─► deleted: finished, given up, or moved between waiting and delayed ─► find it again
"""

from __future__ import annotations

import asyncio
import contextlib

from raftkv.client.coordination.leasing import checked_wait, not_in_time
from raftkv.client.scheduling.claims import QueueRequests
from raftkv.client.scheduling.job_listing import JobInfo, JobReader
from raftkv.client.scheduling.job_store import JobStore
from raftkv.client.scheduling.taking import last_look_s, reading_of
from raftkv.client.sending import Sender
from raftkv.durations import Duration
from raftkv.errors import RaftkvError


class JobFailed(RaftkvError):
    """The job for which `wait` has waited was given up. It stays among the failed jobs.

    Attributes:
        job: the failed job, with its `error` and `traceback`.
    """

    def __init__(self, job: JobInfo) -> None:
        super().__init__(job)
        self.job = job

    def __str__(self) -> str:
        return f"job {self.job.id} has failed: {self.job.error or 'its error is not stored'}"


class JobEnd:
    """One call of `AsyncJobQueue.wait`."""

    def __init__(self, sender: Sender, store: JobStore, job_id: str) -> None:
        self._sender = sender
        self._store = store
        self._id = job_id
        self._seen_at = 0
        """A revision at which the job was unfinished. An earlier failure belongs to an earlier job with its ID."""

    async def wait(self, timeout: Duration | None) -> None:
        sender, wait_s = self._sender, checked_wait(timeout)
        if wait_s != 0 and await sender.run(lambda _: self._has_ended_within(wait_s), wait_s):
            return
        with reading_of(self._store):
            job = await self._unfinished(JobReader(sender, self._store, last_look_s(sender, wait_s)))
        if job is not None:
            raise not_in_time(f"job {job.id} of {self._store.label!r} is {job.state}, and has not ended", timeout)

    async def _has_ended_within(self, wait_s: float | None) -> bool:
        requests = QueueRequests(self._sender, self._store)
        reader = requests.reader()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while (job := await self._unfinished(reader)) is not None:
                    await requests.until_changed(job.key, job.mod_revision)
                return True
        return False

    async def _unfinished(self, reader: JobReader) -> JobInfo | None:
        """Return the job; None if it has left the queue. Raises JobFailed if it was given up."""
        if (found := await reader.find(self._id, None)) is None:
            return None
        job = found[0]
        if job.state != "failed":
            self._id, self._seen_at = job.id, job.mod_revision
            return job
        failed = job if job.mod_revision > self._seen_at else await reader.failed_again(job.id, self._seen_at)
        if failed is not None:
            raise JobFailed(failed)
        return None
