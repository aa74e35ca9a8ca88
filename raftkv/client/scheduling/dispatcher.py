"""Takes jobs from a queue for the threads and tasks of one client.

    get() ─► Worker ─┐                  ┌─ JobOrders: raftkv hands out the oldest free jobs
    get() ─► Worker ─┼─► Dispatcher ────┤
    get() ─► Worker ─┘        │         └─ JobSearch: the client finds free jobs, and bids for them
                              └─► HeldJobs looks after the claims

All workers of a client for the same queue share a `Dispatcher`, so they never compete for a job. It searches with etcd,
and while the oldest free job has lost its worker, because such a job might have to wait.

A job is *free* if no worker has a claim on it (`claims.py`). A *bid* requests the claim of one job that the client has
found, and an *order* lets raftkv choose (`job_orders.py`). A worker can claim jobs *ahead*, before the program asks for
them. A job that might have killed its last worker runs *alone*, without another job of this client (`worker.py`).
*Foreign* keys lie among the jobs but are none (`job_store.py`). To *promote* is to move delayed jobs to the waiting
ones.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice
from typing import Final
from weakref import WeakValueDictionary

from raftkv.client.scheduling.attempts import log
from raftkv.client.scheduling.claims import Bid, Claim, LivenessToken, QueueRequests
from raftkv.client.scheduling.finisher import Finisher
from raftkv.client.scheduling.held_jobs import HeldJobs, is_recent
from raftkv.client.scheduling.job_orders import JobOrders, Order
from raftkv.client.scheduling.job_search import JobSearch
from raftkv.client.scheduling.job_store import NO_NOTES, JobStore, StoredJob
from raftkv.client.scheduling.worker import HOLD_S, TICK_S, Worker, bid_for, runs_alone
from raftkv.client.sending import Sender
from raftkv.client.transport.engine import closed_error
from raftkv.client.transport.rights import prefix_text
from raftkv.errors import Cancelled, DeadlineExceeded, Outcome, PermissionDenied, RequestError, Unavailable
from raftkv.state.replicated_limits import AHEAD_SHARE, CLAIMED_BYTES, CLAIMS_MAX

RECHECK_S: Final = 0.01
"""Time after which a call whose `WaitMode` is not `FULL` first checks whether a job is still waiting."""
CONFIRMED_MAX: Final = 16
"""Number of claims that one read confirms. Few workers begin more jobs within `worker.TRUST_S`."""


class WaitMode(Enum):
    """How long a call waits for a job, within its timeout."""

    FULL = auto()
    UNTIL_EMPTY = auto()
    """It ends as soon as no job is waiting."""
    NONE = auto()
    """It also ends if the client may not begin the next job yet."""


@dataclass(slots=True, eq=False)
class _Call:
    """A call that waits for a job.

    Attributes:
        liveness_token: see `LivenessToken`. None for a call that takes no job, and ends when one is free.
        is_for_statement: whether the call is a step of `for job in queue`, which `stop` ends.
        is_overdue: whether the call ends as soon as the claims in flight are answered.
    """

    worker: Worker
    liveness_token: LivenessToken | None
    result: asyncio.Future[Claim | None]
    is_for_statement: bool
    wait_mode: WaitMode
    is_overdue: bool = False


class Dispatcher:
    """Claims the jobs of one queue for all workers of a client, on its event loop."""

    def __init__(self, sender: Sender, store: JobStore) -> None:
        self.finisher = Finisher(sender, store)
        self._requests = QueueRequests(sender, store)
        self._engine_provider = sender.engine_provider
        self._timeout = sender.timeout
        self._access = sender.access
        self._all = sender.dispatchers
        self.waits_to_be_alone = False
        """Whether the next job must run alone. The client's other queues then begin only such jobs."""
        self.idle_turns = WeakValueDictionary[tuple[bytes, ...], asyncio.Lock]()
        """The locks with which the idle calls of a `QueueOrder` take turns, by the names of its queues, of which this
        one is the first.
        """
        self._search = JobSearch(self._requests)
        self._orders = JobOrders(self._requests)
        self.held = HeldJobs(self._requests, self._orders, self._on_tick)
        self._batch_size = 4
        """Number of jobs to claim at once. It follows the size of their values, which the claims return."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._calls: dict[_Call, None] = {}
        self._serving: asyncio.Task[None] | None = None
        self._is_ordering = False

    async def take(
        self,
        worker: Worker,
        liveness_token: LivenessToken,
        timeout: float | None,
        *,
        is_for_statement: bool,
        wait_mode: WaitMode,
    ) -> Claim | None:
        """Wait for a job, and begin it. Returns None after the timeout, or if the worker's loop was stopped."""
        self._loop = loop = asyncio.get_running_loop()
        if is_for_statement and worker.is_stopped:
            return None
        if self._all.is_closed:
            raise closed_error()
        began = loop.time()
        try:
            claim = await self._begin_claimed(worker, liveness_token, timeout, is_for_statement=is_for_statement)
        except TimeoutError:
            return None
        if claim is not None or (is_for_statement and worker.is_stopped):
            return claim
        end = None if timeout is None else began + timeout
        return await self._result_of(
            _Call(worker, liveness_token, loop.create_future(), is_for_statement, wait_mode), end
        )

    async def until_free(self, worker: Worker, *, is_for_statement: bool) -> None:
        """Wait until a job is free, without claiming it. Meanwhile, do all else that a waiting worker does."""
        if self._all.is_closed:
            raise closed_error()
        if not worker.ready:
            loop = asyncio.get_running_loop()
            await self._result_of(_Call(worker, None, loop.create_future(), is_for_statement, WaitMode.FULL), None)

    def expects_job(self, worker: Worker) -> bool:
        """Return whether the last response has shown a job for this worker."""
        return bool(worker.ready or (self._orders.free_count if self._orders.is_offered else self._search.backlog))

    async def has_waiting(self) -> bool:
        """Read whether a job is waiting, through any outage."""
        try:
            return await self._requests.reader().has_waiting()
        except PermissionDenied:
            return True  # The attempt to take one then reports which rights a worker needs.

    async def _result_of(self, call: _Call, end: float | None) -> Claim | None:
        timer = None if end is None else call.result.get_loop().call_at(end, self._dismiss, call)
        self._calls[call] = None
        checking = None
        try:
            self._start_serving()
            if call.wait_mode is not WaitMode.FULL:
                checking = self._engine_provider.current_engine().spawn(self._dismiss_if_empty(call))
            return await call.result
        except asyncio.CancelledError:
            result = call.result
            if result.done() and not result.cancelled() and not result.exception() and (claim := result.result()):
                self.held.take_back(claim)
                self._deliver()
            raise
        finally:
            self._calls.pop(call, None)
            if timer is not None:
                timer.cancel()
            if checking is not None:
                checking.cancel()
            if not self._calls and not self.held.bids and not self._is_ordering and self._serving is not None:
                self._serving.cancel()
            del call  # The exception of its future refers to this frame, and would keep the worker alive.

    async def _begin_claimed(
        self, worker: Worker, liveness_token: LivenessToken, timeout: float | None, *, is_for_statement: bool
    ) -> Claim | None:
        """Begin a job that was claimed in advance, and has not been deleted since. Returns None if there is none.

        Raises:
            TimeoutError: the store has not answered in time.
        """
        claim = worker.begin_next(liveness_token)
        if claim is not None or not worker.ready:
            return claim
        async with asyncio.timeout(None if timeout is None else max(timeout, TICK_S)):
            while claim is None and (first := list(worker.ready)[:CONFIRMED_MAX]):
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(HOLD_S):  # After that, the jobs are returned anyway.
                        await self._requests.confirm(first)
                if self._all.is_closed:
                    raise closed_error()
                if is_for_statement and worker.is_stopped:
                    return None
                claim = worker.begin_next(liveness_token)
        return claim

    async def finish_and_claim(self, claim: Claim, worker: Worker, sender: Sender, timeout: float) -> bool:
        """Finish a job with a request that also claims the next ones, on the job's own thread or task. Returns False if
        nothing was written, so that the caller must finish the job in the general way.
        """
        orders = self._orders
        has_backlog = orders.is_offered and orders.free_count >= AHEAD_SHARE and not orders.is_held_up
        if not has_backlog or worker.ready or not worker.is_looping() or self._should_promote() or not is_recent(claim):
            return False
        if self._all.is_closed:
            return False
        # While this job runs, no other can begin alone. `valuerefs` is safe on any thread.
        if claim.bid.is_alone or any((queue := one()) and queue.waits_to_be_alone for one in self._all.valuerefs()):
            return False
        order = orders.make(worker, claim.bid.lease, count=0, ahead=max(1, worker.ordered_ahead()), ends=claim)
        try:
            self.held.orders[order] = None
            response = await sender.send(order.operation(), timeout)
            self.held.add(orders.claims_in(order, response), order)
        except RequestError as error:
            if error.outcome is not Outcome.NOT_APPLIED:
                raise
            self.held.add([], order)
            return False
        finally:
            order.is_in_flight = False
        return bool(response.revision)

    async def settle(self, sender: Sender) -> None:
        """Wait briefly for the results of the orders in flight. An interrupted thread or task calls this."""
        with contextlib.suppress(RequestError):  # The client is closed.
            await sender.run(lambda _: self.held.settle())

    async def close(self) -> None:
        """End the waiting calls, and return the jobs that the program has not received."""
        self._fail_calls(closed_error())
        await self.held.return_unused()

    def wake_stopped(self) -> None:
        """End the loops of stopped workers. Can be called on any thread, and in a signal handler."""
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # The event loop is closed, so no call waits.
                self._loop.call_soon_threadsafe(self._dismiss_stopped)

    def _dismiss_stopped(self) -> None:
        for call in list(self._calls):
            if call.is_for_statement and call.worker.is_stopped:
                self._dismiss(call)

    async def _dismiss_if_empty(self, call: _Call) -> None:
        """End a call when other workers have taken the waiting jobs."""
        pause_s = RECHECK_S
        with contextlib.suppress(RequestError):  # The search for a job reports what affects it, too.
            await asyncio.sleep(pause_s)
            while await self.has_waiting():
                pause_s = min(2 * pause_s, TICK_S)
                await asyncio.sleep(pause_s)
            self._deliver()
            self._dismiss(call)

    async def _hold_back(self) -> None:
        """Pause, because the client may not begin the next job yet. Calls with `WaitMode.NONE` end instead."""
        self._deliver()
        for call in self._waiting():
            if call.wait_mode is WaitMode.NONE:
                self._dismiss(call)
        await asyncio.sleep(TICK_S)

    def _dismiss(self, call: _Call) -> None:
        """End a call without a job. If a claim for it is in flight, first wait for the response."""
        if call.result.done():
            return
        if not call.is_overdue and self._is_claiming_for(call.worker):
            call.is_overdue = True
            call.result.get_loop().call_later(self._timeout, self._dismiss, call)
        else:
            call.result.set_result(None)

    def _is_claiming_for(self, worker: Worker) -> bool:
        requests = self.held.in_flight() if self._is_ordering else self.held.bids
        return any(request.ready is worker.ready for request in requests)

    def _waiting(self) -> list[_Call]:
        return [call for call in self._calls if not call.result.done()]

    def _report_free(self) -> None:
        for call in self._waiting():
            if call.liveness_token is None:
                call.result.set_result(None)

    def _deliver(self) -> None:
        for call in self._waiting():
            if call.liveness_token is None:
                if call.worker.ready:
                    call.result.set_result(None)
                continue
            claim = call.worker.begin_next(call.liveness_token, has_waited=True)
            if claim is not None or (call.is_overdue and not self._is_claiming_for(call.worker)):
                call.result.set_result(claim)

    # Claiming jobs.

    def _start_serving(self) -> None:
        if self._serving is None or self._serving.get_loop().is_closed():
            self._serving = self._engine_provider.current_engine().spawn(self._serve())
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
        waiting, store = self._waiting(), self._requests.store
        if waiting and isinstance(error, PermissionDenied):  # The exception might only end a thread or a task.
            log.error(
                "a worker of %r is refused: its user needs read and write access to %s (%s)",
                *(store.label, prefix_text(store.prefix, self._access), error.message),
            )
        for call in waiting:
            call.result.set_exception(error)

    def _on_tick(self) -> None:
        self._deliver()
        if self.held.bids:
            self._start_serving()

    async def _serve(self) -> None:
        try:
            while self.held.bids or self._waiting():
                if not self.held.bids:
                    await self._step()
                if self.held.bids:
                    await self._send_bids()
                    self._deliver()
        except RequestError as error:
            self._fail_calls(error)
        finally:
            await self._search.stop_watching()

    async def _step(self) -> None:
        """Take the next step towards claims or bids, in the way that the store and the oldest job allow."""
        search, orders = self._search, self._orders
        if not await orders.ask():
            if search.has_claims:  # A lost lease reveals an outage; see `attempts.REPORT_S`.
                await _renew_leases(call.worker for call in self._waiting() if call.is_for_statement)
            if await search.wait(len(self._seats())):
                await self._prepare_bids()
        elif orders.is_held_up:  # The store leaves the oldest free job to the client's search.
            if await search.has_free_job(len(self._seats())):
                await self._prepare_bids()
            orders.is_held_up = search.has_abandoned_next()
            if search.has_foreign:
                orders.suspend()
        else:
            await search.start_over()
            await self._order()

    # Ordering jobs from the store.

    def _should_promote(self) -> bool:
        return self._is_due() and (not self._orders.free_count or time.monotonic() >= self._search.due.pauses_until)

    def _is_due(self) -> bool:
        return 0 < self._orders.due_ns <= time.time_ns()

    async def _order(self) -> None:
        search, orders = self._search, self._orders
        workers_max = CLAIMS_MAX
        if not orders.free_count:
            await orders.wait(len(self._waiting()))
            workers_max = orders.free_count or CLAIMS_MAX
            if self._is_due() and orders.free_count > 0:
                search.due.expect_rival()
        if self._should_promote():
            promoted = await search.promote_due(has_free_jobs=bool(orders.free_count))
            orders.free_count, orders.due_ns = orders.free_count + promoted, 0
        if not orders.free_count:
            return
        self._report_free()
        if not self._waiting():
            return
        await _renew_leases(self._wanted(workers_max))
        if any(queue.excludes(is_alone=False) for queue in list(self._all.values())):
            await self._hold_back()
            return
        self._report_free()  # Further calls might have come meanwhile.
        self._deliver()
        await self._send_orders(self._wanted(workers_max))
        self._deliver()

    def _wanted(self, workers_max: int) -> dict[Worker, int]:
        """Return the number of waiting calls of the first workers. Each worker needs a lease and an order."""
        return dict(islice(Counter(call.worker for call in self._waiting()[:CLAIMS_MAX]).items(), workers_max))

    async def _send_orders(self, counts: dict[Worker, int]) -> None:
        async def send(order: Order) -> None:
            try:
                if (claims := await self._orders.send(order)) is not None:
                    self.held.add(claims, order)
            except RequestError as error:
                if error.outcome is Outcome.NOT_APPLIED:
                    self.held.add([], order)
                self._fail_calls(error)

        orders = [
            self._orders.make(worker, lease, count=count, ahead=min(worker.ordered_ahead(), CLAIMS_MAX - count))
            for worker, count in counts.items()
            if (lease := worker.valid_lease()) is not None
        ]
        try:
            self._is_ordering = True
            self.held.orders.update(dict.fromkeys(orders))
            self.held.start()
            await (send(orders[0]) if len(orders) == 1 else asyncio.gather(*map(send, orders)))
        finally:
            self._is_ordering = False
            for order in orders:
                order.is_in_flight = False

    # Bidding for jobs that the search has found.

    async def _prepare_bids(self) -> None:
        """Take the next step towards bids: get leases, give up a job, or choose the jobs."""
        self._report_free()
        seats = self._seats()
        if await _renew_leases(worker for worker, _ in seats):
            return
        jobs = self._search.choose(len(seats)) if seats else []
        if jobs and await self._held_back(jobs[0], seats[0][0]):
            return
        bids: list[Bid] = []
        token = self._requests.new_token()
        for job, (worker, is_ahead) in zip(jobs, seats, strict=False):
            lease, is_alone = worker.valid_lease(), runs_alone(job, worker.rules)
            must_wait = worker.awaits_report(job, self._orders.outage_ended_at)
            is_special = is_alone or must_wait or worker.rules.is_used_up(job.attempts_used)
            if lease is None or (is_ahead and job.notes is not NO_NOTES) or (bids and is_special):
                break
            bids.append(bid_for(job, token, lease, worker.rules, worker.ready, is_ahead=is_ahead))
            if is_alone:
                break
        self._search.forget(bid.job for bid in bids)
        self.held.bids = bids

    async def _held_back(self, job: StoredJob, worker: Worker) -> bool:
        """Return False at once if the worker may claim a job now. Otherwise pause, or give the job up."""
        is_alone, queues = runs_alone(job, worker.rules), list(self._all.values())
        if worker.awaits_report(job, self._orders.outage_ended_at):
            await self._hold_back()
        elif worker.rules.is_used_up(job.attempts_used):
            await self._requests.give_up(job, worker.rules)
            self._search.forget([job])
        elif any(queue.excludes(is_alone=is_alone) for queue in queues):
            self.waits_to_be_alone = is_alone
            try:
                await self._hold_back()
            finally:
                self.waits_to_be_alone = False
        else:
            return False
        return True

    def excludes(self, *, is_alone: bool) -> bool:
        """Return whether this queue keeps the client from beginning another job, in any of its queues."""
        return self.held.is_busy() if is_alone else self.waits_to_be_alone or self.held.runs_alone()

    def _seats(self) -> list[tuple[Worker, bool]]:
        """Return a worker for each job to claim, and whether the job is claimed in advance."""
        seats = [(call.worker, False) for call in self._waiting()[: self._batch_size]]
        room = min(self._batch_size - len(seats), self._search.backlog // AHEAD_SHARE)
        for worker in dict.fromkeys(worker for worker, _ in seats) if room else ():
            count = min(room, worker.wanted_ahead())
            seats += [(worker, True)] * count
            room -= count
        return seats

    async def _send_bids(self) -> None:
        self.held.start()
        try:
            claims = await self._requests.claim(self.held.bids)
        except RequestError as error:
            if error.outcome is Outcome.NOT_APPLIED and not isinstance(error, Cancelled):
                self.held.bids = []
            raise
        if len(claims) == len(self.held.bids):
            self._search.won()
        else:
            self._search.lost()
        bids, self.held.bids = self.held.bids, []
        self.held.add(claims)
        if claims:
            largest = max(len(claim.job.item.value) for claim in claims)
            self._batch_size = max(1, min(CLAIMS_MAX, CLAIMED_BYTES // (largest + 1)))
        self.held.start()
        if any(bid.lease.validity.is_over for bid in bids):
            await self._search.stop_watching()  # The job of such a bid is still free, and no event will report it.


async def _renew_leases(workers: Iterable[Worker]) -> bool:
    """Request a lease for each worker that lacks one. Returns False at once if none does."""
    if without_lease := {worker for worker in workers if worker.valid_lease() is None}:
        # If a server fails, the next attempt goes to another one.
        with contextlib.suppress(Unavailable, DeadlineExceeded):
            await asyncio.gather(*(worker.renew_lease() for worker in without_lease))
    return bool(without_lease)
