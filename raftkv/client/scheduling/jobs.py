"""The jobs that a worker gets from a queue, for threads and for asyncio.

A job's state is in its `Claim` (`claims.py`). An *orderly stop* is Ctrl-C, a cancellation, or an exit without an error
status. `finished` runs a coroutine that never suspends on the calling thread, and `settled` awaits a result only if it
is awaitable (`threads/forwarding.py`).
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Coroutine
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from raftkv.client import calls
from raftkv.client.cancelling import is_cancelled
from raftkv.client.coordination.key_queue import QueueEntry
from raftkv.client.coordination.leasing import AsyncLost
from raftkv.client.coordination.leasing_sync import LeaseLostEvent
from raftkv.client.coordination.loop_tasks import run_to_completion
from raftkv.client.scheduling.attempts import (
    is_orderly,
    is_outage,
    log,
    retried_through_outage,
    retried_while_busy,
    seconds_of,
)
from raftkv.client.scheduling.job_store import ranges_in
from raftkv.client.scheduling.running import check_result
from raftkv.client.scheduling.taking import Taken
from raftkv.client.threads.blocks import if_interrupted, interrupt_safe_exit
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.threads.forwarding import blocking, finished, settled
from raftkv.client.transacting import commit, counter_minimum_error
from raftkv.client.transaction import Condition, TxnBuilder, TxnOperation
from raftkv.client.transport.engine import closed_error
from raftkv.durations import Duration
from raftkv.errors import TOO_MANY_OPERATIONS, ConfigError, InvalidArgument, LeaseLost, Outcome, RequestError

if TYPE_CHECKING:
    from raftkv.client.scheduling.job_queue import AsyncJobQueue, JobQueue

DONE_ATTEMPT_S: Final = 300.0
"""Time limit of one request that finishes a job. It is long, because within one request, raftkv's servers recognize a
repetition and return its first response. They keep these responses for twice this time (`transport/session.py`).
"""
TOO_MANY_WRITES: Final = (
    "done() got {count} writes, and needs up to 8 more operations; allowed: 120 writes with the default --max-txn-ops "
    "of 128. Add further jobs before done(), with put(id=...)"
)


class TakenJob:
    """The base class of jobs for threads and for asyncio.

    Attributes:
        id: the ID of the job, which is the same for every attempt. Send this ID to other systems as an idempotency key.
        attempt: number of this attempt, from 1. Attempts that ended with an orderly stop are included, although they do
            not count towards the limit.
        is_last_attempt: whether the job is given up if this attempt fails.
        item: key and value of the job.
    """

    def __init__(self, taken: Taken) -> None:
        taker, claim, liveness_token = taken
        assert taker.dispatcher is not None, "a dispatcher has claimed the job"
        self.id = claim.job.id
        self.attempt = claim.job.attempts
        self.is_last_attempt = claim.is_last
        self.item = claim.job.item
        self._sender = taker._sender
        self._store = taker.store
        self._worker = taker.worker
        self._claim = claim
        self._ticket = liveness_token
        self._dispatcher = taker.dispatcher
        self._entered_by = os.getpid()
        """The process that has entered the `with` block. A child forked within the block must not end the job."""
        self._on_failure: Callable[[BaseException], None] = lambda _: None
        """Gets the exception that a `with` block logs instead of raising it."""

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
        return self._claim.entry.fence(self._sender.engine_provider.namespace)

    @property
    def fencing_token(self) -> int:
        """A 64-bit number that increases with each attempt, so that other systems can reject an earlier worker."""
        return self._claim.entry.revision

    def require(self) -> None:
        """Raise an error if `lost` is set, or the job belongs to the parent of this process. No request is sent.

        Raises:
            LeaseLost: this worker does not have the job any more.
        """
        self._claim.require()

    async def _finish(self, writes: tuple[TxnOperation, ...], timeout: Duration | None) -> None:
        """See `AsyncJob.done`."""
        claim = self._claim
        if claim.is_ended:
            why = "has exceeded its time limit" if claim.is_timed_out else "was already finished or returned"
            raise LeaseLost(f"{self!r} {why}: nothing was written")
        seconds = None if timeout is None else self._sender.seconds(timeout)
        work_s = time.monotonic() - (claim.began_at or 0.0)
        self._worker.note_work(work_s, has_writes=bool(writes) or timeout is not None)
        try:
            claim.is_ending = True
            is_done = await (self._commit_patiently(writes) if seconds is None else self._commit_any(writes, seconds))
            claim.is_ended |= is_done
            claim.is_settled |= is_done
        finally:
            claim.is_ending = claim.is_ended
        if not is_done:
            claim.mark_deleted()
            await self._sender.run(
                lambda _: run_to_completion(self._sender.engine_provider, claim.unclaim, wait_max_s=0)
            )
            raise LeaseLost(f"{self!r} no longer belongs to this worker: nothing was written")
        self._worker.finished_at.append(time.monotonic())

    async def _commit_patiently(self, writes: tuple[TxnOperation, ...]) -> bool:
        """Like `_commit_any`, but wait through an outage.

        Raises:
            RequestError: the request was refused; or the job is gone, perhaps through a request without a response.
        """
        doubts: list[RequestError] = []

        async def send() -> bool:
            try:
                is_done = not writes and not doubts and await self._commit_with_others()
                return is_done or await self._commit_any(writes, DONE_ATTEMPT_S)
            except RequestError as error:
                if error.outcome is Outcome.UNKNOWN:
                    doubts[:] = [error]
                raise

        try:
            is_done = await retried_through_outage(send, self._sender, self)
        except RequestError as error:
            error.outcome = Outcome.UNKNOWN if doubts else error.outcome
            raise
        if doubts and not is_done:
            raise doubts[0]
        return is_done

    async def _commit_with_others(self) -> bool:
        """Finish the job in one request with other jobs, or with the next claim. Returns False if nothing was written."""
        claim, dispatcher = self._claim, self._dispatcher
        if not claim.is_on_thread and await dispatcher.finisher.finish(claim.job):
            return True
        return await dispatcher.finish_and_claim(claim, self._worker, self._sender, DONE_ATTEMPT_S)

    async def _commit_any(self, writes: tuple[TxnOperation, ...], timeout: float) -> bool:
        """Finish the job with its claim, or without it if the lease has expired, for example in an outage. If no other
        worker has begun the job since, repeating it would gain nothing. Returns False if the job is lost.
        """
        claim = self._claim
        if await self._commit(claim.entry, writes, timeout):
            return True
        return claim.bid.lease.validity.is_lost and await self._commit(None, writes, timeout)

    async def _commit(self, entry: QueueEntry | None, writes: tuple[TxnOperation, ...], timeout: float) -> bool:
        """Send the transaction of `JobStore.finish`. Returns False if its condition does not hold."""
        sender = self._sender
        txn = self._store.finish(self._claim.job, entry, TxnBuilder(sender.engine_provider.namespace).then(*writes))
        send = partial(commit, sender, txn, timeout)
        try:
            result = await retried_while_busy(send, timeout=sender.seconds(timeout), sender=sender, is_repeatable=False)
        except InvalidArgument as error:
            if error.message == TOO_MANY_OPERATIONS:
                error.args = (f"{error.message}; {TOO_MANY_WRITES.format(count=len(writes))}",)
            raise
        if not result.succeeded and entry is not None and any(map(entry.is_same, ranges_in(result)[0].items)):
            raise counter_minimum_error(self)
        return result.succeeded

    async def _return(self, work: Callable[[], Coroutine[Any, Any, None]], timeout: Duration | None = None) -> None:
        """Run `work`, which ends the attempt, unless it has ended. After the timeout, it continues in the background."""
        claim, sender = self._claim, self._sender
        seconds = sender.seconds(timeout)
        if not claim.is_ended:
            try:
                claim.is_ending, claim.is_ended = not claim.is_over, True
                await sender.run(
                    lambda _: run_to_completion(
                        sender.engine_provider, partial(claim.end_with, work), wait_max_s=seconds
                    )
                )
            except BaseException:
                claim.leave(work)  # It might not have begun.
                raise

    async def _stop(self) -> None:
        """Return the job after an orderly stop, and those that an interrupted `done` has claimed."""
        await self._return(self._claim.give_back)  # This does nothing if the interrupted request has succeeded.
        await self._dispatcher.settle(self._sender)

    async def _end(self, error: BaseException | None) -> bool:
        """End a `with` block: complete the job, or return it to the queue after an exception. Returns True if the
        exception was logged and must not propagate.
        """
        claim = self._claim
        if os.getpid() != self._entered_by:
            return False
        if error is None and not claim.is_ended:
            try:
                await self._finish((), None)
            except RequestError as failure:
                if is_outage(failure):
                    log.warning("%r has succeeded, but the store's confirmation was lost: %s", self, failure)
                    claim.is_ending = claim.is_ended = True
                    claim.leave(claim.unclaim)
                    return False
                error = failure
            except (asyncio.CancelledError, KeyboardInterrupt, SystemExit):
                await self._stop()
                raise
        if error is None or (claim.is_ended and not claim.is_timed_out):
            return False
        if isinstance(error, LeaseLost) and await self._was_deleted():
            log.warning("%r was deleted while it ran", self)
            self._on_failure(error)
            await self._return(claim.give_back)
            return True
        # A CancelledError in a worker that was not cancelled comes from a task that the block has awaited. It counts as
        # a failure of the job. Otherwise, this job would silently end every worker that takes it.
        if isinstance(error, Exception) or (isinstance(error, asyncio.CancelledError) and not is_cancelled()):
            log.error("%r has failed%s", self, " after its time limit" if claim.is_timed_out else "", exc_info=error)
            self._on_failure(error)
            await self._return(partial(claim.fail, error))
            return True
        if isinstance(error, GeneratorExit):  # A finalizer must not wait.
            claim.leave(partial(claim.fail, repr(error), pause_s=0))
        else:
            await (self._stop() if is_orderly(error) else self._return(partial(claim.fail, error, pause_s=0)))
        return False

    async def _was_deleted(self) -> bool:
        """Return whether this worker has lost the job only because it was deleted. False if that is unknown."""
        claim = self._claim
        if not claim.is_over or claim.is_timed_out or claim.bid.lease.validity.is_over:
            return False
        try:
            item = await self._sender.send(calls.get(self.item.key), None)
        except RequestError:
            return False
        except BaseException:
            claim.leave()
            raise
        return item is None

    async def _call_in_block(self, function: Callable[[Any], object]) -> None:
        raise NotImplementedError

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        last = self._claim.bid.rules.attempts + self._claim.job.notes.excused
        return f"<raftkv job {self.id} of {self._store.label!r}, attempt {self.attempt} of {last}>"


class AsyncJob(TakenJob):
    """A job that this worker has taken. Iterating over `AsyncClient.queue(name)` yields these jobs.

        async with job:  # the end of the block completes the job; after an exception, the job is repeated later
            await send(job.json())

    An exception in the block is logged, and not raised again, unless it follows `done` or `fail`. If the task is
    cancelled within the `with` block, another worker can take the job at once. At the queue's time limit, the block is
    cancelled.

    Attributes:
        lost: an event that is set when the worker's lease is lost, the job is deleted, or its time limit has passed.
        queue: the queue that the job comes from.
    """

    def __init__(self, queue: AsyncJobQueue, taken: Taken) -> None:
        super().__init__(taken)
        self.queue: AsyncJobQueue = queue
        claim = self._claim
        self.lost = AsyncLost(lambda: claim)
        self._limit: asyncio.Timeout | None = None

    async def _finish(self, writes: tuple[TxnOperation, ...], timeout: Duration | None) -> None:
        """Suspend the time limit meanwhile, because the work is done."""
        limit = self._limit
        if limit is None or limit.expired() or (deadline := limit.when()) is None:
            return await super()._finish(writes, timeout)
        limit.reschedule(None)
        try:
            await super()._finish(writes, timeout)
        finally:
            if self._limit is limit:
                limit.reschedule(deadline)

    async def done(self, *writes: TxnOperation, timeout: Duration | None = None) -> None:
        """Remove the job from the queue, and apply writes in the same transaction.

        Args:
            writes: up to 120 operations from `kv.op`, or from `queue.adding` to add a follow-up job.
            timeout: seconds; None: wait until the store answers. The queue's time limit does not end this wait.

        Raises:
            LeaseLost: this worker does not have the job any more. Nothing was written.
            FailedPrecondition: a counter of `kv.op.increment` would fall below its `least` value. Nothing was written.
            RequestError: the request failed. Its `outcome` says whether the writes might have been applied.
        """
        await self._finish(writes, timeout)

    async def fail(
        self,
        error: BaseException | str | None = None,
        *,
        pause: Duration | None = None,
        retry: bool = True,
        timeout: Duration | None = None,
    ) -> None:
        """End this attempt as failed. The job returns to the queue after a pause, or moves to the failed jobs if this
        was its last attempt.

        Args:
            error: the reason, which is stored with the job.
            pause: seconds or a `timedelta`, instead of the queue's `pauses`.
            retry: if False, the job moves to the failed jobs at once.
            timeout: seconds after which the client continues to send the request in the background.
        """
        if not isinstance(error, BaseException | str | None):
            raise ConfigError(f"error is {error!r}; it must be an exception or a text")
        pause_s = None if pause is None else seconds_of("pause", pause)
        reason = "the worker called fail()" if error is None else error
        await self._return(partial(self._claim.fail, reason, pause_s=pause_s, retry=retry), timeout)

    async def postpone(self, delay: Duration, *, timeout: Duration | None = None) -> None:
        """Return the job to the queue without using an attempt, for example because a service is busy.

        Args:
            delay: seconds, a `timedelta` or a text such as "5m", before which the job does not begin again.
            timeout: seconds after which the client continues to send the request in the background.
        """
        due_ns = time.time_ns() + int(seconds_of("delay", delay) * 1e9)
        await self._return(partial(self._claim.postpone, due_ns), timeout)

    async def _call_in_block(self, function: Callable[[Any], object]) -> None:
        async with self:
            check_result(await settled(function(self)), may_be_awaitable=True)

    async def __aenter__(self) -> Self:
        self._claim.kept = None
        self._entered_by = os.getpid()
        if self._limit is None and (left_s := self._claim.time_left_s) is not None:  # Blocks can be nested.
            self._limit = await asyncio.timeout(left_s).__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        limit, self._limit = self._limit, None
        if limit is not None:
            try:
                await limit.__aexit__(kind, error, trace)
            except TimeoutError:
                await self._return(self._claim.time_out)
                return True
        return await self._end(error)


class Job(TakenJob):
    """A job that this worker has taken. Iterating over `Client.queue(name)` yields these jobs.

        with job:  # the end of the block completes the job; after an exception, the job is repeated later
            send(job.json())

    An exception in the block is logged, and not raised again, unless it follows `done` or `fail`. If the block ends
    because of Ctrl-C or `sys.exit`, another worker can take the job at once.

    Attributes:
        lost: an event that is set when the worker's lease is lost, the job is deleted, or its time limit has passed.
        queue: the queue that the job comes from.
    """

    def __init__(self, queue: JobQueue, taken: Taken) -> None:
        super().__init__(taken)
        self.queue: JobQueue = queue
        claim = self._claim
        claim.is_on_thread = True
        self.lost = LeaseLostEvent(lambda: claim)

    done = blocking(AsyncJob.done)
    fail = blocking(AsyncJob.fail)
    postpone = blocking(AsyncJob.postpone)

    async def _call_in_block(self, function: Callable[[Any], object]) -> None:
        with self:
            check_result(function(self), may_be_awaitable=False)

    def __enter__(self) -> Self:
        if_interrupted(self, self._claim.leave)
        self._claim.kept = None
        self._entered_by = os.getpid()
        return self

    @interrupt_safe_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        return finished(self._end(error))


J = TypeVar("J", AsyncJob, Job)


def delivered(kind: type[J], queue: Any, taken: Taken) -> J:
    """Create a job. Up to the last step, an interrupt returns it to the queue."""
    job = kind(queue, taken)
    if not taken.claim.deliver():
        raise closed_error()
    taken.claim.kept = taken.liveness_token
    return job


async def run_in_block(job: TakenJob, function: Callable[[Any], object]) -> bool:
    """Call `function` in the job's `with` block, and raise what that only logs, also in a block of `function`
    itself. Returns False if the job was not finished, but returned to the queue or given up.
    """
    failures: list[BaseException] = []
    job._on_failure = failures.append
    await job._call_in_block(function)
    if failures:
        raise failures[0]
    if job._claim.is_timed_out:
        job.require()
    return not job._claim.is_left
