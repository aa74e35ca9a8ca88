"""Takes jobs from a queue for the threads and tasks of one client.

    get() ─► Worker ─┐                  ┌─ JobSearch: which jobs are free?
    get() ─► Worker ─┼─► Dispatcher ────┤
    get() ─► Worker ─┘                  └─ one transaction claims a job for every waiting call

Each queue object has a `Worker`, with its own lease and rules. All workers of a client for the same queue share a
`Dispatcher`, so they never compete for a job.

A worker that finishes short jobs also claims its next jobs in advance. If such a job does not begin within `HOLD_S`, it
is returned without using up an attempt. If the process dies, it does use up one, so only first attempts are claimed in
advance, and only if two more are allowed.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from raftkv.client import calls
from raftkv.client.coordination.leasing import AsyncLease
from raftkv.client.operation import Operation
from raftkv.client.scheduling.attempts import REPORT_S, AttemptRules, log, retried_while_busy
from raftkv.client.scheduling.claims import Bid, Claim, QueueRequests
from raftkv.client.scheduling.finisher import Finisher
from raftkv.client.scheduling.job_search import JobSearch
from raftkv.client.scheduling.job_store import NO_NOTES, JobStore, StoredJob
from raftkv.client.scheduling.leading import this_process
from raftkv.client.sending import Sender, take_error
from raftkv.client.transport.engine import Engine
from raftkv.errors import Cancelled, DeadlineExceeded, Outcome, RequestError, Unavailable
from raftkv.pb import rpc_pb2

BATCH_MAX: Final = 64
"""Maximum number of jobs that one transaction claims, with two operations each."""
UNDO_MAX: Final = 90
"""Maximum number of unused claims that the last transaction of a client returns. Others use up an attempt."""
BATCH_BYTES: Final = 256 * 1024
AHEAD_MAX: Final = 32
AHEAD_S: Final = 1.0
"""A worker claims as many jobs in advance as it has finished within this time."""
AHEAD_SHARE: Final = 4
"""At most one in this many free jobs is claimed in advance, so that other workers are not left idle."""
HOLD_S: Final = 2.0
ALONE_ATTEMPTS: Final = 2
"""After its worker has died, a job makes this many last attempts alone, because it might kill its process."""
ALONE_S: Final = 300.0
"""A job that has run for this long neither delays a job that must be alone, nor is it left alone any longer."""
TICK_S: Final = 0.1
"""Interval at which claims are checked."""
GUARD_AFTER_S: Final = 0.3
"""Only a job that runs for this long gets a watch of its claim, because a watch costs more than a short job."""


class Worker:
    """The lease and the claims of one queue object. Its jobs return to the queue if it is garbage-collected."""

    def __init__(self, sender: Sender, rules: AttemptRules, ttl: int) -> None:
        self.rules = rules
        self.ready: deque[Claim] = deque()
        """Claims whose jobs have not begun. Any thread can take one."""
        self.finished_at: deque[float] = deque(maxlen=AHEAD_MAX)
        self.is_stopped = False
        self._repeats_from = 0.0
        """Time before which this worker takes no job that has lost its worker; see `REPORT_S`."""
        self._has_had_lease = False
        self._home = sender.home
        self._timeout = sender.timeout
        self._ttl = ttl
        self._granting: asyncio.Future[AsyncLease] | None = None

    def __del__(self) -> None:
        if (lease := self._granted()) is not None:
            lease.let_expire()

    def begin_next(self) -> Claim | None:
        """Begin a job that is already claimed, if there is one. Thread-safe."""
        with contextlib.suppress(IndexError):
            while (claim := self.ready.popleft()).is_over:
                claim.is_ended = True
            claim.began_at = time.monotonic()
            return claim
        return None

    def wanted_ahead(self) -> int:
        """Return the number of jobs to claim in advance."""
        if self.is_stopped or self.rules.attempts <= ALONE_ATTEMPTS:
            return 0
        times = tuple(self.finished_at)
        return max(0, len(times) - bisect_left(times, time.monotonic() - AHEAD_S) - 1)

    def attempts_left(self, job: StoredJob) -> int:
        return self.rules.attempts - job.attempts_used

    def runs_alone(self, job: StoredJob) -> bool:
        return job.notes.has_died and self.attempts_left(job) <= ALONE_ATTEMPTS

    def awaits_report(self, job: StoredJob) -> bool:
        return job.notes.has_died and time.monotonic() < self._repeats_from

    def valid_lease(self) -> AsyncLease | None:
        lease = self._granted()
        return None if lease is None or lease.validity.is_over else lease

    async def renew_lease(self) -> None:
        """Request a new lease."""
        if self._granting is None or self._granting.done():
            home, ttl, timeout = self._home, self._ttl, self._timeout
            granting = retried_while_busy(lambda: AsyncLease(home, ttl, timeout=timeout, goes_with_client=True))
            self._granting = asyncio.ensure_future(granting)
            self._granting.add_done_callback(take_error)
        await asyncio.shield(self._granting)
        if self._has_had_lease:
            self._repeats_from = time.monotonic() + REPORT_S
        self._has_had_lease = True

    def _granted(self) -> AsyncLease | None:
        granting = self._granting
        if granting is None or not granting.done() or granting.cancelled() or granting.exception() is not None:
            return None
        return granting.result()


@dataclass(slots=True, eq=False)
class _Call:
    """A call that waits for a job.

    Attributes:
        is_loop: whether the call is a step of `for job in queue`, which `stop` ends.
        is_overdue: whether the call ends as soon as the claims in flight are answered.
    """

    worker: Worker
    result: asyncio.Future[Claim | None]
    is_loop: bool
    is_overdue: bool = False


class Dispatcher:
    """Claims the jobs of one queue for all workers of a client, on its event loop. It is a `LoopTask` while it has bids
    or claims.
    """

    def __init__(self, sender: Sender, store: JobStore) -> None:
        self.finisher = Finisher(sender, store)
        self._requests = QueueRequests(sender, store)
        self._home = sender.home
        self._timeout = sender.timeout
        self._all = sender.dispatchers
        self._waits_to_be_alone = False
        """Whether the next job must run alone. The client's other queues then begin only such jobs."""
        self._search = JobSearch(self._requests)
        self._batch_size = 4
        """Number of jobs to claim at once. It follows the size of their values, which the claims return."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._calls: dict[_Call, None] = {}
        self._bids: list[Bid] = []
        """Bids whose result is unknown. If a fork interrupts them, they are sent again."""
        self._claims: dict[Claim, asyncio.Task[None] | None] = {}
        """The claims, each with the task that guards or returns it."""
        self._serving: asyncio.Task[None] | None = None
        self._tending: asyncio.Task[None] | None = None

    async def take(self, worker: Worker, timeout: float | None, *, is_loop: bool) -> Claim | None:
        """Wait for a job, and begin it. Returns None after the timeout, or if the worker's loop was stopped."""
        self._loop = loop = asyncio.get_running_loop()
        if is_loop and worker.is_stopped:
            return None
        if (claim := worker.begin_next()) is not None:
            return claim
        call = _Call(worker, loop.create_future(), is_loop)
        timer = None if timeout is None else loop.call_later(timeout, self._dismiss, call)
        self._calls[call] = None
        try:
            self._start_serving()
            return await call.result
        except asyncio.CancelledError:
            result = call.result
            if result.done() and not result.cancelled() and not result.exception() and (claim := result.result()):
                self._take_back(claim)
            raise
        finally:
            self._calls.pop(call, None)
            if timer is not None:
                timer.cancel()
            if not self._calls and not self._bids and self._serving is not None:
                self._serving.cancel()
            del call  # The exception of its future refers to this frame, and would keep the worker alive.

    def _take_back(self, claim: Claim) -> None:
        """Offer a job to the other calls, because its call was cancelled before it could return the job."""
        if claim in self._claims:  # Otherwise, the client is closed.
            if (guard := self._claims[claim]) is not None:
                guard.cancel()
            self._claims[claim] = claim.began_at = None
            claim.bid.ready.appendleft(claim)
            self._deliver()
            with contextlib.suppress(Cancelled):  # After a fork, `use` is called anyway.
                self._start_tending()

    def wake_stopped(self) -> None:
        """End the loops of stopped workers. Can be called on any thread, and in a signal handler."""
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # The event loop is closed, so no call waits.
                self._loop.call_soon_threadsafe(self._dismiss_stopped)

    def _dismiss_stopped(self) -> None:
        for call in list(self._calls):
            if call.is_loop and call.worker.is_stopped:
                self._dismiss(call)

    def _dismiss(self, call: _Call) -> None:
        """End a call without a job. If a claim for it is in flight, first wait for the response."""
        if call.result.done():
            return
        if not call.is_overdue and any(bid.ready is call.worker.ready for bid in self._bids):
            call.is_overdue = True
            call.result.get_loop().call_later(self._timeout, self._dismiss, call)
        else:
            call.result.set_result(None)

    def _waiting(self) -> list[_Call]:
        return [call for call in self._calls if not call.result.done()]

    def _deliver(self) -> None:
        for call in self._waiting():
            if (claim := call.worker.begin_next()) is not None or call.is_overdue:
                call.result.set_result(claim)

    # Claiming jobs.

    def _start_serving(self) -> None:
        if self._serving is None or self._serving.get_loop().is_closed():
            self._serving = self._home.usable().spawn(self._serve())
            self._serving.add_done_callback(self._served)

    def _served(self, task: asyncio.Task[None]) -> None:
        """Start a new task for the calls that came too late for this one."""
        self._serving = None
        if not task.cancelled() and (bug := task.exception()) is not None:
            self._fail_calls(bug)
        elif self._waiting():
            try:
                self._start_serving()
            except Cancelled as error:
                self._fail_calls(error)

    def _fail_calls(self, error: BaseException) -> None:
        for call in self._waiting():
            call.result.set_exception(error)

    async def _serve(self) -> None:
        try:
            while self._bids or self._waiting():
                if not self._bids:
                    await self._prepare_bids()
                if self._bids:
                    await self._send_bids()
                    self._deliver()
        except RequestError as error:
            self._fail_calls(error)
        finally:
            await self._search.stop_watching()

    async def _prepare_bids(self) -> None:
        """Take the next step towards bids: wait for free jobs, get leases, give up a job, or choose the jobs."""
        if self._search.has_claims:  # The loss of a lease reveals an outage, after which others get `REPORT_S`.
            await _renew_leases(call.worker for call in self._waiting() if call.is_loop)
        if not await self._search.wait(len(self._seats())):
            return
        seats = self._seats()
        if await _renew_leases(worker for worker, _ in seats):
            return
        jobs = self._search.choose(len(seats)) if seats else []
        if jobs and await self._held_back(jobs[0], seats[0][0]):
            return
        bids: list[Bid] = []
        token = f"{this_process()} {secrets.token_hex(8)}".encode()
        for job, (worker, is_ahead) in zip(jobs, seats, strict=False):
            lease, is_alone = worker.valid_lease(), worker.runs_alone(job)
            is_special = is_alone or worker.awaits_report(job) or worker.attempts_left(job) <= 0
            if lease is None or (is_ahead and job.notes is not NO_NOTES) or (bids and is_special):
                break
            bids.append(_bid(job, worker, lease, token, is_ahead=is_ahead, is_alone=is_alone))
            if is_alone:
                break
        self._search.forget(bid.job for bid in bids)
        self._bids = bids

    async def _held_back(self, job: StoredJob, worker: Worker) -> bool:
        """Return False at once if the worker may claim a job now. Otherwise pause, or give the job up."""
        is_alone, queues = worker.runs_alone(job), list(self._all.values())
        if worker.awaits_report(job):
            await asyncio.sleep(TICK_S)
        elif worker.attempts_left(job) <= 0:
            await self._give_up(job, worker.rules)
        elif any(queue.excludes(is_alone=is_alone) for queue in queues):
            self._waits_to_be_alone = is_alone
            try:
                await asyncio.sleep(TICK_S)
            finally:
                self._waits_to_be_alone = False
        else:
            return False
        return True

    def excludes(self, *, is_alone: bool) -> bool:
        """Return whether this queue keeps the client from beginning another job, in any of its queues."""
        if is_alone:
            return bool(self._bids) or any(map(_is_recent, self._claims))
        runs_alone = any(claim.bid.is_alone and _is_recent(claim) for claim in self._claims)
        return runs_alone or self._waits_to_be_alone or any(bid.is_alone for bid in self._bids)

    def _seats(self) -> list[tuple[Worker, bool]]:
        """Return a worker for each job to claim, and whether the job is claimed in advance."""
        seats = [(call.worker, False) for call in self._waiting()[: self._batch_size]]
        room = min(self._batch_size - len(seats), self._search.backlog // AHEAD_SHARE)
        for worker in dict.fromkeys(worker for worker, _ in seats) if room else ():
            count = min(room, worker.wanted_ahead())
            seats += [(worker, True)] * count
            room -= count
        return seats

    async def _give_up(self, job: StoredJob, rules: AttemptRules) -> None:
        """Move a free job that has no attempts left to the failed jobs."""
        item = await self._requests.get(job.item.key)
        if item is not None and item.mod_revision == job.item.mod_revision:
            notes = replace(job.notes, failed_ns=job.notes.failed_ns or time.time_ns(), due_ns=0)
            if await self._requests.set_aside(StoredJob(job.key, item, notes), notes) and rules.on_abandoned:
                rules.on_abandoned(job.id)
        self._search.forget([job])

    async def _send_bids(self) -> None:
        self._start_tending()
        try:
            claims = await self._requests.claim(self._bids)
        except RequestError as error:
            if error.outcome is Outcome.NOT_APPLIED and not isinstance(error, Cancelled):
                self._bids = []
            raise
        if len(claims) == len(self._bids):
            self._search.won()
        else:
            self._search.lost()
        bids, self._bids = self._bids, []
        for claim in claims:
            self._claims[claim] = None
            claim.bid.ready.append(claim)
        if claims:
            largest = max(len(claim.job.item.value) for claim in claims)
            self._batch_size = max(1, min(BATCH_MAX, BATCH_BYTES // (largest + 1)))
        self._start_tending()
        if any(bid.lease.validity.is_over for bid in bids):
            await self._search.stop_watching()  # The job of such a bid is still free, and no event will report it.

    # Looking after claims.

    def _start_tending(self) -> None:
        if self._tending is None or self._tending.done():
            self._home.add(self)

    def use(self, engine: Engine) -> None:
        if self._tending is None or self._tending.done() or self._tending.get_loop().is_closed():
            self._tending = engine.spawn(self._tend(engine))

    async def _tend(self, engine: Engine) -> None:
        """Start a task for each claim that needs one. Ends when all claims have a task."""
        for claim, task in self._claims.items():
            if task is not None and (task.done() or task.get_loop().is_closed()):  # A fork has ended the task.
                self._claims[claim] = None
        with contextlib.suppress(Cancelled):
            while self._bids or None in self._claims.values():
                await asyncio.sleep(TICK_S)
                if self._bids:
                    self._start_serving()
                now = time.monotonic()
                for claim in [claim for claim, task in self._claims.items() if task is None]:
                    if claim.is_ended and not claim.is_timed_out:
                        del self._claims[claim]
                    elif _needs_task(claim, now):
                        self._claims[claim] = engine.spawn(self._see_through(claim))
            self._rest_if_idle()

    async def _see_through(self, claim: Claim) -> None:
        try:
            await (claim.give_back() if claim.began_at is None else claim.guard())
        except Cancelled:
            return  # The client is closed, or `use` starts this task again after a fork.
        except RequestError as error:
            log.warning("a request for job %s of %r has failed: %s", claim.job.id, self._requests.store.label, error)
        self._claims.pop(claim, None)
        self._rest_if_idle()

    def _rest_if_idle(self) -> None:
        if not self._claims and not self._bids:
            self._home.discard(self)

    def end_with_client(self) -> Operation[None] | None:
        """Return the jobs that have not begun, so that they keep their attempts. Warn about unfinished ones."""
        begun = [claim for claim in list(self._claims) if claim.began_at is not None]
        if unfinished := [claim.job.id for claim in begun if not claim.is_ending and not claim.is_ended]:
            log.warning(
                "the client is closed with unfinished jobs of %r (%d, such as %s), so their attempts have failed; "
                "finish each job with `with job:`, job.done() or job.fail()",
                *(self._requests.store.label, len(unfinished), unfinished[0]),
            )
        unused = [claim.bid for claim in list(self._claims) if claim.began_at is None and claim.withdraw()]
        undo = [self._requests.store.undo_claim(bid.job, bid.token) for bid in (*self._bids, *unused)]
        self._bids, self._claims = [], {}
        if not undo:
            return None
        request = calls.txn(rpc_pb2.TxnRequest(success=undo[:UNDO_MAX], usesReserve=True))
        return Operation(request.kind, request.request, lambda _: None)

    def leave_to_parent(self) -> None:
        self._bids, self._claims = [], {}


async def _renew_leases(workers: Iterable[Worker]) -> bool:
    """Request a lease for each worker that lacks one. Returns False at once if none does."""
    if without_lease := {worker for worker in workers if worker.valid_lease() is None}:
        # If a server fails, the next attempt goes to another one.
        with contextlib.suppress(Unavailable, DeadlineExceeded):
            await asyncio.gather(*(worker.renew_lease() for worker in without_lease))
    return bool(without_lease)


def _bid(job: StoredJob, worker: Worker, lease: AsyncLease, token: bytes, *, is_ahead: bool, is_alone: bool) -> Bid:
    if job.attempts_used + 1 == worker.rules.attempts:
        job = StoredJob(job.key, job.item, replace(job.notes, begun_by=this_process()))
    return Bid(job, token, lease, worker.rules, worker.ready, HOLD_S if is_ahead else TICK_S, is_alone)


def _is_recent(claim: Claim) -> bool:
    """Return whether the worker still has a job, and took it less than `ALONE_S` ago."""
    return not claim.is_ended and not claim.is_over and time.monotonic() < claim.taken_at + ALONE_S


def _needs_task(claim: Claim, now: float) -> bool:
    """Return whether a job needs a guard, or was withdrawn because it has not begun in time."""
    if (began_at := claim.began_at) is None:
        return now > claim.taken_at + claim.bid.hold_s and claim.withdraw()
    return now > began_at + min(GUARD_AFTER_S, claim.bid.rules.time_limit_s or GUARD_AFTER_S)
