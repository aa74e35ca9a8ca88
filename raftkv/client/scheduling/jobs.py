"""Job queues: each job is done by one worker, and returns to the queue if the worker dies."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import partial
from types import TracebackType
from typing import Any, Final, Self

from raftkv.client import calls
from raftkv.client.calls import Key, Value
from raftkv.client.cancelling import is_cancelled
from raftkv.client.coordination.leasing import AsyncLease, AsyncLost, checked_ttl, checked_wait, not_in_time
from raftkv.client.coordination.leasing_sync import LeaseLostEvent
from raftkv.client.coordination.loop_tasks import to_its_end
from raftkv.client.scheduling.attempts import ATTEMPTS_MAX, is_orderly, log, retried_while_busy
from raftkv.client.scheduling.job_store import Claimed, JobStore, new_job_id
from raftkv.client.scheduling.worker import Worker
from raftkv.client.sending import SendingClient
from raftkv.client.threads.forwarding import blocking, described_by, finished
from raftkv.client.transacting import commit, too_small
from raftkv.client.transaction import Condition, TxnOperation
from raftkv.client.values import KeyValue, RangeResult
from raftkv.errors import LeaseLost, NotFound, RequestError
from raftkv.pb import rpc_pb2

FOR_EVER_S: Final = 1e6


class TakenJob:
    """The base class of jobs for threads and for asyncio.

    Attributes:
        id: the ID of the job, which is the same for every attempt. Send this ID to other systems as an idempotency key.
        attempt: number of this attempt, from 1. The count begins again when the job gets new attempts.
        item: key and value of the job.
    """

    def __init__(self, client: SendingClient, store: JobStore, worker: Worker, job: Claimed, lease: AsyncLease) -> None:
        self.id = store.id_of(job.item)
        self.attempt = job.item.version - 1
        self.item = job.item
        self._client = client
        self._store = store
        self._worker = worker
        self._job = job
        self._lease = lease
        self._is_over = False
        self._entered_by = os.getpid()
        """The process that has entered the `with` block. A child forked within the block must not end the job."""

    @property
    def value(self) -> bytes:
        """The value of the job, as passed to `put`."""
        return self.item.value

    @property
    def text(self) -> str:
        """The value as UTF-8 text."""
        return self.item.text

    def json(self) -> Any:
        """Parse the value as JSON."""
        return self.item.json()

    @property
    def fence(self) -> Condition:
        """A condition for transactions that holds while this worker has the job."""
        return self._job.claim.is_held

    @property
    def fencing_token(self) -> int:
        """A number that increases with each attempt, so that other systems can reject an earlier worker."""
        return self._job.claim.revision

    def require(self) -> None:
        """Raise an error if the worker's lease is lost, or belongs to the parent of this process. No request is sent.

        Raises:
            LeaseLost: this worker does not have the job any more.
        """
        self._lease.require()

    async def _finish(self, writes: tuple[TxnOperation, ...], timeout: float | None) -> None:
        """See `AsyncJob.done`."""
        sender, txn = self._client.sender, self._store.finish(self._job).then(*writes)
        result = await retried_while_busy(
            lambda: commit(sender, txn, timeout), timeout=sender.seconds(timeout), sender=sender, is_repeatable=False
        )
        if not result.succeeded:
            (found,) = result.responses
            if isinstance(found, RangeResult) and found.first is not None and self._job.claim.is_same(found.first):
                raise too_small(self)
            raise LeaseLost(f"{self!r} no longer belongs to this worker: nothing was written")
        self._is_over = True

    async def _return(self, work: Callable[[], Coroutine[Any, Any, None]], timeout: float | None = None) -> None:
        """Run `work`, which returns the job to the queue. After the timeout, it continues in the background."""
        self._is_over = True
        sender = self._client.sender
        seconds = sender.seconds(timeout)
        await sender.run(lambda _: to_its_end(sender.home, work, patience_s=seconds))

    async def _put_back(self, reason: str) -> None:
        """See `AsyncJob.fail`."""
        if self.attempt >= ATTEMPTS_MAX:
            await self._worker.set_aside(self.item, reason)
            return
        expiry = self._client.sender.expiry
        while True:
            lease = await retried_while_busy(lambda: expiry.take(2 ** (self.attempt - 1), timeout=FOR_EVER_S))
            try:
                await self._worker.transact(self._store.postpone(self._job, lease))
                return
            except NotFound as error:
                if not expiry.forget(error):
                    raise

    async def _end(self, error: BaseException | None) -> bool:
        """End a `with` block: complete the job, or return it to the queue after an exception. Returns True if the
        exception was logged and must not propagate.
        """
        if os.getpid() != self._entered_by:
            return False
        if error is None and not self._is_over:
            try:
                await self._finish((), None)
            except RequestError as failure:
                error = failure
        if error is None or self._is_over:
            return False
        # A CancelledError in a worker that was not cancelled comes from a task that the block has awaited. It counts as
        # a failure of the job. Otherwise, this job would silently end every worker that takes it.
        if isinstance(error, Exception) or (isinstance(error, asyncio.CancelledError) and not is_cancelled()):
            log.error("%r has failed", self, exc_info=error)
            await self._return(partial(self._put_back, repr(error)))
            return True
        if is_orderly(error):
            await self._return(partial(self._worker.give_back, self._job))
        elif self.attempt >= ATTEMPTS_MAX:
            await self._return(partial(self._worker.set_aside, self.item, repr(error)))
        else:
            await self._return(partial(self._worker.release, self._job))
        return False

    def __repr__(self) -> str:
        return f"<raftkv job {self.id} of {self._store.name!r}, attempt {self.attempt} of {ATTEMPTS_MAX}>"


class AsyncJob(TakenJob):
    """A job that this worker has taken. Iterating over `AsyncClient.queue(name)` yields these jobs.

        async with job:  # the end of the block completes the job; after an exception, the job is repeated later
            await send(job.json())

    An exception in the block is logged, and not raised again. If the task is cancelled within the `with` block, another
    worker can take the job at once.

    Attributes:
        lost: an event that is set when the worker's lease is lost. Another worker can then take the job.
    """

    def __init__(self, *job: Any) -> None:
        super().__init__(*job)
        self.lost = AsyncLost(lambda: self._lease.validity)

    async def done(self, *writes: TxnOperation, timeout: float | None = None) -> None:
        """Remove the job from the queue, and apply writes in the same transaction.

        Args:
            writes: operations from `kv.op`, or from `queue.adding` to add a follow-up job.
            timeout: seconds.

        Raises:
            LeaseLost: this worker does not have the job any more. Nothing was written.
            FailedPrecondition: a counter of `kv.op.increment` would fall below its `least` value. Nothing was written.
            RequestError: the request failed. Its `outcome` says whether the writes might have been applied.
        """
        await self._finish(writes, timeout)

    async def fail(self, *, timeout: float | None = None) -> None:
        """Return the job to the queue after a pause of 1, 2, 4 or 8 seconds, depending on the number of the attempt.
        After the fifth attempt, move the job to the failed jobs instead.

        If no server responds within the timeout, the client repeats the request in the background.
        """
        await self._return(partial(self._put_back, "the worker called fail()"), timeout)

    async def __aenter__(self) -> Self:
        self._entered_by = os.getpid()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        return await self._end(error)


class Job(TakenJob):
    """A job that this worker has taken. Iterating over `Client.queue(name)` yields these jobs.

        with job:  # the end of the block completes the job; after an exception, the job is repeated later
            send(job.json())

    An exception in the block is logged, and not raised again. If the block ends because of Ctrl-C or `sys.exit`,
    another worker can take the job at once.

    Attributes:
        lost: an event that is set when the worker's lease is lost. Another worker can then take the job.
    """

    def __init__(self, *job: Any) -> None:
        super().__init__(*job)
        self.lost = LeaseLostEvent(lambda: self._lease.validity)

    done = blocking(AsyncJob.done)
    fail = blocking(AsyncJob.fail)

    def __enter__(self) -> Self:
        self._entered_by = os.getpid()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        return finished(self._end(error))


class Jobs:
    """The base class of job queues for threads and for asyncio."""

    def __init__(self, client: SendingClient, name: Key, ttl: int) -> None:
        self._client = client
        self._store = JobStore(name)
        self._worker = Worker(client.sender.home, self._store, checked_ttl(ttl), timeout=client.sender.timeout)

    def adding(self, value: Value) -> TxnOperation:
        """Return an operation that adds a job as part of a transaction."""
        return TxnOperation(rpc_pb2.RequestOp(request_put=self._store.add(new_job_id(), value)))

    async def _take(self, timeout: float | None) -> tuple[Any, ...]:
        """Take a job; see `AsyncJobQueue.get`."""
        limit = checked_wait(timeout)

        async def take(_: object) -> tuple[Claimed, AsyncLease]:
            scope = asyncio.timeout(limit)
            try:
                async with scope:
                    return await self._worker.take(scope)
            except TimeoutError:
                if not scope.expired():
                    raise
            raise not_in_time(f"no job in {self._store.name!r}", limit)

        return self._client, self._store, self._worker, *await self._client.sender.run(take, is_repeatable=True)

    def __repr__(self) -> str:
        return f"<raftkv queue {self._store.name!r}>"


class AsyncJobQueue(Jobs, AsyncIterator[AsyncJob]):
    """A queue of jobs. Create it with `AsyncClient.queue`."""

    async def put(self, value: Value, *, timeout: float | None = None) -> str:
        """Add a job, and return its ID. When `put` returns, the job is on the disks of a quorum.

        Args:
            value: as for `AsyncClient.put`.
            timeout: seconds.
        """
        job_id = new_job_id()
        request = self._store.add(job_id, value)
        await self._client.sender.send(calls.put(request.key, request.value), timeout)
        return job_id

    async def get(self, *, timeout: float | None = None) -> AsyncJob:
        """Wait for a job, and take it. While this process lives and renews its lease, no other worker can take the same
        job.

        Args:
            timeout: seconds; None: no limit.

        Raises:
            DeadlineExceeded: there was no job in time.
        """
        return AsyncJob(*await self._take(timeout))

    async def count(self, *, timeout: float | None = None) -> int:
        """Return the number of unfinished jobs, without the failed jobs."""
        count = calls.count(None, None, prefix=self._store.jobs, revision=0, serializable=False)
        return await self._client.sender.send(count, timeout)

    async def failed(self, *, timeout: float | None = None) -> dict[str, KeyValue]:
        """Return the jobs that have failed five times, by their IDs."""
        request = calls.range_request(prefix=self._store.failed)
        found = await self._client.sender.send(calls.range_page(request), timeout)
        return {item.key[len(self._store.failed) :].decode(): item for item in found.items}

    async def retry(self, job_id: str, *, timeout: float | None = None) -> bool:
        """Return a failed job to the queue, with five more attempts. Returns False if no failed job has this ID."""
        failed = await self._client.sender.send(calls.get(self._store.failed + job_id.encode()), timeout)
        if failed is None:
            return False
        result = await self._client.sender.send(calls.txn(self._store.retry(job_id, failed)), timeout)
        return result.succeeded

    async def __anext__(self) -> AsyncJob:
        return await self.get()


class JobQueue(Jobs, Iterator[Job]):
    """A queue of jobs. Create it with `Client.queue`."""

    put = blocking(AsyncJobQueue.put)
    count = blocking(AsyncJobQueue.count)
    failed = blocking(AsyncJobQueue.failed)
    retry = blocking(AsyncJobQueue.retry)

    @described_by(AsyncJobQueue.get)
    def get(self, *, timeout: float | None = None) -> Job:
        return Job(*finished(self._take(timeout)))

    def __next__(self) -> Job:
        return self.get()
