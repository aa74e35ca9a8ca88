"""Looks after the claims that one client has in a queue, or might have.

A job that runs for long gets a *guard*, a task that watches its claim and its time limit. A job returns to the queue if
it does not begin in time, or if the program can no longer end it. Threads only add entries and set flags, and the event
loop polls them, so a short job never wakes it.

`claims.py` defines claims and *bids*, the requests for single claims. An *order* lets raftkv choose the jobs
(`job_orders.py`). A job that might have killed its last worker runs *alone*, without another job of this client
(`worker.py`). A *foreign* key lies among the jobs but is none (`job_store.py`). `usesReserve` lets a full store accept
a request, within the space that it has set aside for emptying queues.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from raftkv.client import calls
from raftkv.client.coordination.loop_tasks import CLEANUP_S, wait_despite_cancellation
from raftkv.client.operation import Operation
from raftkv.client.scheduling.attempts import log
from raftkv.client.scheduling.claims import Bid, Claim, QueueRequests
from raftkv.client.scheduling.job_orders import JobOrders, Order
from raftkv.client.scheduling.worker import TICK_S
from raftkv.client.transport.engine import Engine
from raftkv.errors import Cancelled, PermissionDenied, RequestError
from raftkv.pb import rpc_pb2

UNDO_MAX: Final = 90
"""Maximum number of unused claims that the last transaction of a client returns. Others use up an attempt."""
RETURN_S: Final = 2.0
"""Maximum time for which a closing client waits for the claims in flight, and returns unused ones."""
ALONE_S: Final = 300.0
"""A job that has run for this long neither delays a job that must be alone, nor is it left alone any longer."""
GUARD_AFTER_S: Final = 0.3
"""Only a job that runs for this long gets a watch of its claim, because a watch costs more than a short job."""


class HeldJobs:
    """A background task of the client (`LoopTask`) while it has bids, orders or claims. It calls `on_tick` before each
    check.

    Attributes:
        bids: those whose result is unknown. They are sent again until it is known.
        orders: those whose result is unknown, each with the task that finds and returns its claims.
    """

    def __init__(self, requests: QueueRequests, ordering: JobOrders, on_tick: Callable[[], None]) -> None:
        self.bids: list[Bid] = []
        self.orders: dict[Order, asyncio.Task[None] | None] = {}
        self._claims: dict[Claim, asyncio.Task[None] | None] = {}
        """The claims, each with the task that guards or returns it."""
        self._requests = requests
        self._ordering = ordering
        self._engine_provider = requests.engine_provider
        self._on_tick = on_tick
        self._tending: asyncio.Task[None] | None = None

    def in_flight(self) -> list[Bid | Order]:
        return [*self.bids, *(order for order in list(self.orders) if order.is_in_flight)]

    def is_busy(self) -> bool:
        """Return whether a job that must be alone has to wait for this queue."""
        return bool(self.in_flight()) or any(map(is_recent, list(self._claims)))

    def runs_alone(self) -> bool:
        is_running = any(claim.bid.is_alone and is_recent(claim) for claim in list(self._claims))
        return is_running or any(bid.is_alone for bid in self.bids)

    def add(self, claims: list[Claim], order: Order | None = None) -> None:
        """Offer new claims to their workers. On a thread, an interrupt at any step leaves none unattended."""
        self._claims.update(dict.fromkeys(claims))
        if order is not None:
            self.orders.pop(order, None)
        for claim in claims:
            if not claim.job.is_foreign:  # Otherwise, it is returned at the next check.
                claim.bid.ready.append(claim)

    def take_back(self, claim: Claim) -> None:
        """Offer a job again, because its call was cancelled before it could return the job."""
        if claim in self._claims:  # Otherwise, the client is closed.
            if (guard := self._claims[claim]) is not None:
                guard.cancel()
            self._claims[claim] = None
            claim.offer_again()

    async def settle(self) -> None:
        """Wait briefly for the results of orders. An interrupted program is about to close its client, which can return
        only the jobs that it knows.
        """

        async def until_known() -> None:
            with contextlib.suppress(TimeoutError, RequestError):  # `clear_doubt` goes on.
                async with asyncio.timeout(CLEANUP_S):
                    while any(order.is_in_flight for order in orders):  # noqa: ASYNC110 - threads send orders, too
                        await asyncio.sleep(0.002)
                    await asyncio.gather(*(self._ordering.undo(order) for order in orders if order in self.orders))

        if orders := list(self.orders):
            await wait_despite_cancellation(self._engine_provider.current_engine().spawn(until_known()))

    async def return_unused(self) -> None:
        """Before the client closes, return all jobs that the program has not received, also those still in flight."""
        engine, end = self._engine_provider.current_engine(), time.monotonic() + RETURN_S
        returning: dict[Claim | Order, asyncio.Task[None]] = {}

        async def undo(order: Order) -> None:
            await self._ordering.undo(order)

        self._on_tick()
        while not engine.is_closed and time.monotonic() < end:
            is_known = not self.in_flight()  # First, because a thread adds its claims before its order ends.
            for order in list(self.orders):
                if not order.is_in_flight and order in self.orders and order not in returning:
                    returning[order] = engine.spawn(self._see_through(order, partial(undo, order)))
            for claim in list(self._claims):
                if claim not in returning and claim.recall():
                    returning[claim] = engine.spawn(self._see_through(claim, claim.give_back))
            if is_known and all(task.done() for task in returning.values()):
                return
            await asyncio.sleep(0.002)

    def start(self) -> None:
        if self._tending is None or self._tending.done():
            self._engine_provider.add(self)

    def start_on(self, engine: Engine) -> None:
        if self._tending is None or self._tending.done() or self._tending.get_loop().is_closed():
            self._tending = engine.spawn(self._tend(engine))

    async def _tend(self, engine: Engine) -> None:
        """Check the orders and claims at intervals, until none is left."""
        with contextlib.suppress(Cancelled):
            while self.bids or self.orders or self._claims:
                await asyncio.sleep(TICK_S if self._is_urgent() else GUARD_AFTER_S)
                self._on_tick()
                for order, task in self.orders.copy().items():
                    if not order.is_in_flight and order in self.orders and not _is_running(task):
                        work = partial(self._ordering.clear_doubt, order)
                        self.orders[order] = engine.spawn(self._see_through(order, work))
                for claim, task in self._claims.copy().items():
                    self._check(claim, task if _is_running(task) else None, engine)
            self._engine_provider.discard(self)

    def _is_urgent(self) -> bool:
        unguarded = [claim for claim, task in self._claims.copy().items() if task is None]
        requests = [*self.in_flight(), *(claim.bid for claim in unguarded)]
        limits_s = (request.rules.time_limit_s or math.inf for request in requests)
        return any(claim.began_at is None for claim in unguarded) or min(limits_s, default=math.inf) < 2 * GUARD_AFTER_S

    def _check(self, claim: Claim, task: asyncio.Task[None] | None, engine: Engine) -> None:
        """Start the task that a claim needs, or forget the claim."""
        if claim.notice_abandoned() and task is not None:
            task.cancel()
        elif task is not None:
            return
        if claim.is_settled and not claim.is_timed_out:
            del self._claims[claim]
        elif (work := claim.leftover or _work_for(claim)) is not None:
            self._claims[claim] = engine.spawn(self._see_through(claim, work))

    async def _see_through(self, subject: Claim | Order, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work`, log its failure, and then drop the claim or order."""
        try:
            await work()
        except Cancelled:
            return  # The client is closed.
        except RequestError as error:
            job = f"job {subject.job.id}" if isinstance(subject, Claim) else "a job"
            level = logging.ERROR if isinstance(error, PermissionDenied) else logging.WARNING
            log.log(level, "a request for %s of %r has failed: %s", job, self._requests.store.label, error)
        if isinstance(subject, Claim):
            self._claims.pop(subject, None)
        else:
            self.orders.pop(subject, None)

    def on_client_close(self) -> Operation[None] | None:
        """Return the jobs that have not begun, so that they keep their attempts. Warn about unfinished ones."""
        begun = [claim for claim in list(self._claims) if claim.began_at is not None and claim.is_delivered]
        if unfinished := [claim.job.id for claim in begun if not claim.is_ending and not claim.is_ended]:
            log.warning(
                "the client is closed with unfinished jobs of %r (%d, such as %s), so their attempts have failed; "
                "finish each job with `with job:`, job.done() or job.fail()",
                *(self._requests.store.label, len(unfinished), unfinished[0]),
            )
        unused = [claim.bid for claim in list(self._claims) if claim.recall()]
        undo = [self._requests.store.undo_claim(bid.job, bid.token) for bid in (*self.bids, *unused)]
        self.bids, self.orders, self._claims = [], {}, {}
        if not undo:
            return None
        request = calls.txn(rpc_pb2.TxnRequest(success=undo[:UNDO_MAX], usesReserve=True))
        return Operation(request.kind, request.request, lambda _: None)

    def after_fork_in_child(self) -> None:
        self.bids, self.orders, self._claims = [], {}, {}


def is_recent(claim: Claim) -> bool:
    """Return whether the worker still has a job, and took it less than `ALONE_S` ago."""
    return not claim.is_ended and not claim.is_over and time.monotonic() < claim.taken_at + ALONE_S


def _is_running(task: asyncio.Task[None] | None) -> bool:
    return task is not None and not task.done() and not task.get_loop().is_closed()


def _work_for(claim: Claim) -> Callable[[], Awaitable[None]] | None:
    """Return what a job needs now: a guard, or its return because it has not begun in time."""
    now = time.monotonic()
    if (began_at := claim.began_at) is None:
        return claim.give_back if now > claim.taken_at + claim.bid.hold_s and claim.withdraw() else None
    is_long = now > began_at + min(GUARD_AFTER_S, claim.bid.rules.time_limit_s or GUARD_AFTER_S)
    return claim.guard if is_long and (claim.is_timed_out or not claim.is_ending) else None
