"""Lets raftkv choose the jobs of a worker, so that workers neither search nor compete. `job_search` is the other way.

    wait at a node ─► woken ─► order ─► job ─► one request finishes it and orders the next ─► … ─► none is free: wait

An *order* is one command `claim`, which is applied at most once (`transport/session.py`). If its response is lost for
good, the order is *in doubt*: the worker's lease might have claims that the client does not know. They are found by the
order's token, and returned.

`claims.py` defines claims and bids. A job is *free* if it has no claim, and is claimed *ahead* if the program has not
asked for it yet. `job_store.py` defines a job's *notes* (its history), and *foreign* keys, which are no jobs.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from raftkv.client import calls
from raftkv.client.coordination import lease_calls
from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.client.coordination.loop_tasks import PAUSE_S
from raftkv.client.operation import Kind, Operation
from raftkv.client.scheduling.attempts import AttemptRules, is_outage, log, retried_while_busy
from raftkv.client.scheduling.claims import Bid, Claim, QueueRequests
from raftkv.client.scheduling.job_store import NO_NOTES, STOP_WORDS, StoredJob, notes_of, ranges_in, shows_foreign
from raftkv.client.scheduling.worker import Worker, bid_for, signed
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.values import KeyValue
from raftkv.errors import Cancelled, Code, NotFound, Outcome, RequestError
from raftkv.pb import paths, rpc_pb2, store_pb2

CLAIM: Final = Kind(name="claim", is_batched=True, path="", parse=store_pb2.ClaimResponse.FromString)
WAIT_FOR_JOBS: Final = Kind(
    name="wait_for_jobs", path=paths.WAIT_FOR_JOBS, parse=store_pb2.WaitForJobsResponse.FromString, reads=True
)
ORDER_S: Final = 10.0
WAIT_S: Final = 30.0
"""Duration of one call in which an idle worker waits at a node."""
ASK_AGAIN_S: Final = 30.0
"""Interval at which a store without the command is asked again, because raftkv might have replaced it."""
POLL_S: Final = 1.0
"""Interval of reads while a node refuses to let this worker wait."""
OUTAGE_S: Final = 1.0
"""A store that takes this long to answer after a failure has had an outage, which might have ended leases."""
DOUBT_S: Final = 1200.0
"""After twice the lifetime of a session, an order can no longer be applied."""


@dataclass(slots=True, eq=False)
class Order:
    """A request for jobs. Like a `Bid`, it does not keep its worker alive.

    Attributes:
        is_in_flight: whether its sender still waits for the response.
    """

    request: store_pb2.ClaimRequest
    lease: LeaseKeeper
    rules: AttemptRules
    ready: deque[Claim]
    is_in_flight: bool = True

    def operation(self) -> Operation[store_pb2.ClaimResponse]:
        return Operation(CLAIM, self.request.SerializeToString(), lambda response: response)

    def bid(self, job: StoredJob, *, is_ahead: bool) -> Bid:
        return bid_for(job, self.request.token, self.lease, self.rules, self.ready, is_ahead=is_ahead)


class JobOrders:
    """The orders of one client for one queue, and what their responses have shown of it. Coroutines must run on the
    client's event loop.

    Attributes:
        is_offered: whether the store is known to hand out jobs.
        free_count, due_ns, is_held_up: as in the last `ClaimResponse`: how many jobs are free, when the next delayed one
            is due, and whether the store leaves the oldest free one to the client's search.
        outage_ended_at: when the store last answered after an outage.
    """

    def __init__(self, requests: QueueRequests) -> None:
        self.is_offered = self.is_held_up = False
        self.free_count = self.due_ns = 0
        self.outage_ended_at = float("-inf")
        self._requests = requests
        self._store = requests.store
        self._asks_from = 0.0
        self._failed_at: float | None = None
        self._is_refused = False

    async def ask(self) -> bool:
        """Return whether the store hands out jobs. Unless that is known, ask it, through any outage."""
        if self.is_offered or time.monotonic() < self._asks_from:
            return self.is_offered
        request = store_pb2.WaitForJobsRequest(prefix=self._store.prefix).SerializeToString()
        try:
            seen = await self._requests.send(lambda: Operation(WAIT_FOR_JOBS, request, lambda response: response))
            samples = [rpc_pb2.RequestOp(request_range=read) for read in self._store.samples(self._store.jobs)]
            found = ranges_in(await self._requests.transact(rpc_pb2.TxnRequest(success=samples)))
        except Cancelled:
            raise
        except RequestError:  # The search reports what affects it, too.
            self.suspend()
            return False
        now, failed_at, self._failed_at = time.monotonic(), self._failed_at, None
        if failed_at is not None and now > failed_at + OUTAGE_S:
            self.outage_ended_at = now
        if shows_foreign(self._store.jobs, found):
            self.suspend()
            return False
        self.is_offered = True
        self.free_count, self.due_ns = seen.free_count, seen.due_ns
        return True

    def suspend(self) -> None:
        """Let the client search for a while: the store hands out no jobs, or would hand out foreign keys, too."""
        self.is_offered, self._asks_from = False, time.monotonic() + ASK_AGAIN_S

    async def wait(self, count: int) -> None:
        """Wait until a node wakes this client, which could take `count` jobs, or until the call ends otherwise."""
        request = store_pb2.WaitForJobsRequest(
            prefix=self._store.prefix,
            wait_ms=int(1000 * WAIT_S),
            count=count,
            worker=self._requests.worker_name(),
            now_ns=time.time_ns(),
        )
        pool = self._requests.engine_provider.current_engine().watch_pool()
        try:
            seen = await pool.wait(WAIT_FOR_JOBS, request.SerializeToString(), WAIT_S + ORDER_S)
        except CallFailed as failed:
            if failed.failure.code is Code.RESOURCE_EXHAUSTED and not self._is_refused:
                log.warning("%r is read once a second: %s", self._store.label, failed.failure.message)
                self._is_refused = True
            await self._start_over(PAUSE_S if failed.failure.is_transient else POLL_S)
        else:
            self.free_count, self.due_ns, self._is_refused = seen.free_count, seen.due_ns, False

    def make(self, worker: Worker, lease: LeaseKeeper, *, count: int, ahead: int, ends: Claim | None = None) -> Order:
        """Return an order, which also finishes the job of the claim `ends`."""
        request = store_pb2.ClaimRequest(
            prefix=self._store.prefix, lease=lease.id, token=self._requests.new_token(), count=count, ahead=ahead
        )
        if ends is not None:
            request.finishes.extend(self._store.finished_names(ends.job))
            request.finishes_revision = ends.job.item.mod_revision
        else:
            request.stop_words.extend(STOP_WORDS)
            if (notes := signed(NO_NOTES, 0, worker.rules)) is not NO_NOTES:
                request.first_notes = bytes(notes)
        return Order(request, lease, worker.rules, worker.ready)

    async def send(self, order: Order) -> list[Claim] | None:
        """Return the claims whose jobs may begin; None if the outcome of the order is unknown."""
        requests = self._requests
        try:
            response = await retried_while_busy(
                lambda: requests.engine_provider.current_engine().perform(order.operation(), ORDER_S),
                is_repeatable=False,
            )
        except NotFound as error:
            order.lease.revoke_soon(error.message)
            return []
        except RequestError as error:
            if isinstance(error, Cancelled) or (error.outcome is Outcome.NOT_APPLIED and not is_outage(error)):
                raise
            await self._start_over(PAUSE_S)
            return None if error.outcome is Outcome.UNKNOWN else []
        claims = self.claims_in(order, response)
        repeated = [claim for claim, found in zip(claims, response.jobs, strict=True) if found.HasField("notes")]
        try:
            await asyncio.gather(*map(self._repeat, repeated))
        except RequestError as error:
            error.outcome = Outcome.UNKNOWN  # The order itself was applied.
            raise
        return [claim for claim in claims if not claim.is_ended]

    def claims_in(self, order: Order, response: store_pb2.ClaimResponse) -> list[Claim]:
        """Read a response, on any thread."""
        if response.revision:
            self.free_count, self.due_ns, self.is_held_up = response.free_count, response.due_ns, response.is_held_up
        claims = []
        for position, found in enumerate(response.jobs):
            old = calls.key_value(found.job)
            notes = notes_of(old, calls.key_value(found.notes)) if found.HasField("notes") else NO_NOTES
            job = StoredJob(old.key[len(self._store.jobs) :], old, notes)
            item = KeyValue(old.key, old.value, old.create_revision, response.revision, old.version + 1)
            if job.is_foreign:
                self.suspend()
            is_ahead = position >= order.request.count and not job.is_foreign
            claims.append(Claim(self._requests, order.bid(job, is_ahead=is_ahead), item))
        return claims

    async def clear_doubt(self, order: Order) -> None:
        """Call `undo` with growing pauses, because a paused member can propose the order late."""
        pause_s = PAUSE_S
        while not await self.undo(order) and pause_s < DOUBT_S and not order.lease.validity.is_over:  # noqa: ASYNC110
            await asyncio.sleep(pause_s := 2 * pause_s)

    async def undo(self, order: Order) -> bool:
        """Return the jobs of an order without using up their attempts. Returns whether it has claimed any."""
        requests, store = self._requests, self._store
        keys = await requests.send(partial(lease_calls.keys, order.lease.id))
        taken = await asyncio.gather(*map(requests.get, keys))
        ours = [claim for claim in taken if claim is not None and claim.value == order.request.token]

        async def give_back(claim: KeyValue) -> None:
            key = claim.key[len(store.taken) :]
            item, notes = (found.first for found in ranges_in(await requests.transact(store.read(key))))
            if item is not None and item.mod_revision == claim.mod_revision:
                job = StoredJob(key, item, notes_of(item, notes))
                if job.notes.version < item.version:  # Otherwise, another task has just returned it.
                    await Claim(requests, order.bid(job, is_ahead=False), item).give_back()

        await asyncio.gather(*map(give_back, ours))
        return bool(ours)

    async def _repeat(self, claim: Claim) -> None:
        """For a job with notes, do what a search does before the claim: give it up, or record its last worker."""
        job, rules = claim.job, claim.bid.rules
        if job.is_foreign:
            return
        if rules.is_used_up(claim.bid.job.attempts_used):
            claim.is_ended = True
            unbegun = replace(job.notes, earlier=job.notes.earlier - 1)
            await self._requests.give_up(StoredJob(job.key, job.item, unbegun), rules)
        elif job.notes.begun_by is not None:
            claim.is_ended = not (await self._requests.transact(self._store.write_notes(job))).succeeded

    async def _start_over(self, pause_s: float) -> None:
        self.is_offered, self._failed_at = False, time.monotonic() + pause_s
        await asyncio.sleep(pause_s)
