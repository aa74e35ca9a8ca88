"""Takes jobs from a queue, on the client's event loop. A taken job has a *claim*: a key on the worker's lease."""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
import secrets
import time
from collections import deque
from collections.abc import Callable
from operator import index
from typing import Final, TypeVar

from raftkv.client import calls
from raftkv.client.coordination.key_queue import watch_from
from raftkv.client.coordination.leasing import AsyncLease
from raftkv.client.coordination.loop_tasks import EngineProvider, repeated
from raftkv.client.operation import Operation
from raftkv.client.scheduling.attempts import ATTEMPTS_MAX, log, retried_while_busy
from raftkv.client.scheduling.job_store import PAGE, Claimed, JobStore
from raftkv.client.scheduling.leading import this_process
from raftkv.client.sending import take_error
from raftkv.client.values import KeyValue, RangeResult, TxnResult
from raftkv.errors import Cancelled, Compacted, DeadlineExceeded, LeaseLost, NotFound, RequestError, Unavailable
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2

T = TypeVar("T")

RENEWAL_ATTEMPT: Final = 3
"""A job that a worker gives back in this or a later attempt gets all its attempts again; see `Worker.give_back`."""

SPREAD: Final = 4
"""With n other workers, the next job is chosen at random from the first `SPREAD` * n + 1 free ones."""
RIVALS: Final = 16
RIVALS_S: Final = 1.0
"""After losing a job to another worker, a worker assumes for this long that there are at least `RIVALS` others."""
TRIES: Final = 3
"""Number of jobs that a worker tries to take before it reads the list of jobs again."""


class Worker:
    """Takes jobs for one queue object. They return to the queue if this worker is garbage-collected or its process
    dies.
    """

    def __init__(self, home: EngineProvider, store: JobStore, ttl: int, *, timeout: float) -> None:
        self._home = home
        self._store = store
        self._ttl = ttl
        self._timeout = timeout
        self._granting: asyncio.Future[AsyncLease] | None = None
        self._near: bytes | None = None
        """Key at which the next search for jobs stops at first: the end of the last page that had free jobs. A short
        range is cheaper, because servers count all keys in a requested range.
        """
        self._next: deque[KeyValue] = deque()
        """Jobs that were free at the last read. They are taken in order, until another worker takes one of them."""
        self._interrupted: dict[bytes, tuple[KeyValue, bytes]] = {}
        """Claims whose result is unknown because a fork interrupted them. Maps a job's key to the job and the claim's
        value.
        """
        self._lost_at = -RIVALS_S
        """The last time at which this worker tried to take a job, but another worker was faster."""

    def __del__(self) -> None:
        if (lease := self._granted()) is not None:
            lease.let_expire()

    async def take(self, limit: asyncio.Timeout) -> tuple[Claimed, AsyncLease]:
        """Wait for a job within `limit`, and take it. `limit` is extended while a claim is in flight, because even an
        abandoned claim uses up one of the job's attempts.
        """
        while True:
            revision, jobs = await self._find()
            for job in jobs:
                if job.version > ATTEMPTS_MAX:
                    await self._set_aside_abandoned(job)
                    continue
                # If a server fails, the next read of the queue waits until a server responds.
                with contextlib.suppress(LeaseLost, Unavailable, DeadlineExceeded):
                    lease = await self._lease()
                    until = limit.when()
                    if until is not None:
                        limit.reschedule(max(until, asyncio.get_running_loop().time() + self._timeout))
                    try:
                        claimed = await self._claim(job, lease)
                    finally:
                        if not limit.expired():
                            limit.reschedule(until)
                    if claimed is not None:
                        return claimed, lease
                    self._next.clear()
                    self._lost_at = time.monotonic()
            if not jobs:
                await self._wait_for_job(revision)

    async def transact(self, request: rpc_pb2.TxnRequest) -> TxnResult:
        """Apply a repeatable transaction, without a time limit while no server responds or the node is busy."""
        return await self._send(lambda: calls.txn(request))

    async def release(self, job: Claimed) -> None:
        """Delete the claim on a job, so that another worker can begin the next attempt at once."""
        await self.transact(requests.leave(job.claim.key, job.claim.revision, lease=job.claim.lease))

    async def give_back(self, job: Claimed) -> None:
        """Release a job that has not failed, and leave it at least three attempts.

        The version of the job's key counts the attempts, and can only be reset by deleting and recreating the key. One
        transaction cannot do both, so the job moves to the failed jobs and back. If the process is killed between the
        two moves, the job stays among the failed jobs. It is therefore moved only when it has few attempts left.
        """
        if job.item.version - 1 < RENEWAL_ATTEMPT:
            await self.release(job)
        elif (failed := await self._move_to_failed(job.item)) is not None:
            job_id = self._store.id_of(job.item)
            try:
                await self.transact(self._store.retry(job_id, failed))
            except (RequestError, asyncio.CancelledError):
                log.error("job %s of %r was interrupted, and might be among the failed jobs", job_id, self._store.name)
                raise

    async def set_aside(self, job: KeyValue, reason: str) -> None:
        """Move a job to the failed jobs, unless another worker has taken or finished it in the meantime."""
        if await self._move_to_failed(job) is not None:
            log.error(
                "job %s of %r was moved to the failed jobs after %d attempts: %s",
                self._store.id_of(job),
                self._store.name,
                job.version - 1,
                reason,
            )

    async def _move_to_failed(self, job: KeyValue) -> KeyValue | None:
        """Return the key of the job among the failed jobs; None if the job is not there."""
        found = (await self.transact(self._store.set_aside(job))).responses[-1]
        assert isinstance(found, RangeResult), f"{found!r} is not the result of a read"
        return found.first

    async def _send(self, make: Callable[[], Operation[T]]) -> T:
        return await retried_while_busy(lambda: repeated(self._home, make, math.inf))

    def _granted(self) -> AsyncLease | None:
        granting = self._granting
        if granting is None or not granting.done() or granting.cancelled() or granting.exception() is not None:
            return None
        return granting.result()

    async def _lease(self) -> AsyncLease:
        """Return the lease of this worker, or a new lease if the old one was lost."""
        lease = self._granted()
        if lease is not None and not lease.validity.is_over:
            return lease
        if self._granting is None or self._granting.done():
            self._granting = asyncio.ensure_future(self._new_lease())
            self._granting.add_done_callback(take_error)
        return await asyncio.shield(self._granting)

    async def _new_lease(self) -> AsyncLease:
        return await retried_while_busy(
            lambda: AsyncLease(self._home, self._ttl, timeout=self._timeout, goes_with_client=True)
        )

    async def _find(self) -> tuple[int, list[KeyValue]]:
        """Return the revision of a read, and some of the oldest jobs that were free at this revision."""
        if self._interrupted:
            return 0, [job for job, _ in self._interrupted.values()]
        if self._next:
            return 0, [self._next.popleft()]
        revision, after, last = 0, self._store.jobs, self._near
        while True:
            done = await self.transact(self._store.page(after, last))
            revision = revision or done.revision
            jobs, taken = (found.items for found in done.responses if isinstance(found, RangeResult))
            if free := self._store.free(jobs, taken):
                self._near = last or jobs[-1].key
                lease = self._granted()
                others = sum(lease is None or claim.lease != lease.id for claim in taken)
                # Other workers can finish a job so quickly that this worker never sees their claims. If another worker
                # has recently taken a job first, assume that there are at least `RIVALS` other workers.
                if time.monotonic() - self._lost_at < RIVALS_S:
                    others = max(others, RIVALS)
                if not others:
                    self._next.extend(free[1:])
                    return revision, free[:1]
                # Choose at random, so that workers that read the queue at the same time do not all try to take the same
                # jobs.
                choice = free[: SPREAD * others + 1]
                return revision, random.sample(choice, min(TRIES, len(choice)))
            if len(jobs) == PAGE:
                after = jobs[-1].key
            elif last is not None:
                after, last = last, None
            else:
                return revision, []

    async def _wait_for_job(self, revision: int) -> None:
        """Wait until a job is added or returned to the queue after the given revision."""
        with contextlib.suppress(Compacted):
            async with watch_from(self._home, revision + 1, prefix=self._store.prefix) as events:
                async for batch in events:
                    if self._store.frees_job(batch):
                        return

    async def _claim(self, job: KeyValue, lease: AsyncLease) -> Claimed | None:
        """Take a job, and return it to the queue if the caller is cancelled. A request that a fork has interrupted is
        repeated, because it might have succeeded.
        """
        new_claim = job, f"{this_process()} {secrets.token_hex(8)}".encode()
        _, worker = self._interrupted.pop(job.key, new_claim)
        claiming = asyncio.ensure_future(self.transact(self._store.claim(job, index(lease), worker)))
        try:
            done = await asyncio.shield(claiming)
        except asyncio.CancelledError:
            try:
                self._home.usable().spawn(self._return(claiming, lease.id, worker))
            except Cancelled:
                self._interrupted[job.key] = job, worker
            raise
        except Cancelled:
            self._interrupted[job.key] = job, worker
            raise
        except NotFound as error:  # The lease does not exist any more.
            lease.revoke_soon(error.message)
            return None
        return self._store.claimed(done, lease.id, worker)

    async def _return(self, claiming: asyncio.Future[TxnResult], lease: int, worker: bytes) -> None:
        with contextlib.suppress(RequestError):
            claimed = self._store.claimed(await claiming, lease, worker)
            if claimed is not None:
                await self.give_back(claimed)

    async def _set_aside_abandoned(self, job: KeyValue) -> None:
        item = await self._send(lambda: calls.get(job.key))
        if item is not None and item.mod_revision == job.mod_revision:
            await self.set_aside(item, "the worker of the last attempt died or lost its lease")
