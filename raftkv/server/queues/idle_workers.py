"""Lets the idle workers of job queues wait at this node, and wakes as many as there are *free* (unclaimed) jobs.

    watch of the queue ──► count the free jobs ──► answer one waiting call ──► its worker sends the command `claim`

A worker *claims* a job by writing a key under `TAKEN`. The jobs are under `JOBS`, and the delayed ones under `DUE`
(`raftkv.pb.job_keys`).

A waiting call changes nothing, so a worker that leaves takes no job with it, and can repeat the call at any node. If a
woken worker claims nothing, two more are woken, because a failed host leaves the calls of all its workers behind. The
worker that came last is woken first, so that those which are never needed have no lease to renew.

Nodes do not know each other's waiters. The node whose worker has claimed the last job wakes one at once, and the others
give it a head start.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftkv.errors import InvalidArgument, Outcome, RequestError, ResourceExhausted, Unavailable, request_error
from raftkv.node import Node
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.job_keys import DUE, JOBS, TAKEN
from raftkv.pb.key_queue_requests import end_of
from raftkv.server.calls.context import Context, Signer
from raftkv.server.calls.dispatch import Serve
from raftkv.server.queues.inner_watch import InnerWatch
from raftkv.server.services.watch import WatchService
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.validate import check_queue
from raftkv.state.replicated_limits import CLAIMS_MAX

WAITERS_MAX: Final = 20_000
TOO_MANY_WAITERS: Final = "raftkv: too many idle workers: this member has {count}, the limit; use other members"
WORKER_BYTES_MAX: Final = 1024
CLAIM_S: Final = 0.2
"""Time for a woken worker to claim its job, before another one is woken."""
HEAD_START_S: Final = 0.03
"""It doubles, up to `CLAIM_S`, whenever a worker was woken in vain, because claims take longer with slow disks or links."""
RECENT_MAX: Final = 64
"""The claims of this many last woken workers count as those of their node."""
LINGER_S: Final = 2.0
"""A queue is watched for this long after its last waiter, who usually returns after a job."""
WAIT_MAX_S: Final = 600.0


@dataclass(slots=True, eq=False)
class _Waiter:
    """A waiting call. `offset_s` converts the event loop's time to the worker's, which decides when a job is due."""

    worker: bytes
    count: int
    offset_s: float
    result: asyncio.Future[RequestError | None]


class IdleWorkers:
    """Implements `Store.WaitForJobs`. `timeout_s` is the timeout of each read."""

    def __init__(self, node: Node, watches: WatchService, *, timeout_s: float) -> None:
        self._node = node
        self._watches = watches
        self._timeout_s = timeout_s
        self._count = 0
        self._waiters_by_queue: dict[tuple[Signer, bytes], _QueueWaiters] = {}
        """Callers cannot share these objects, because their permissions can differ."""

    def methods(self) -> dict[str, Serve]:
        return {paths.WAIT_FOR_JOBS: self.wait}

    async def wait(self, request: store_pb2.WaitForJobsRequest, context: Context) -> store_pb2.WaitForJobsResponse:
        """Respond when this worker should claim a job, or after `wait_ms`.

        Raises:
            ResourceExhausted: too many calls wait.
            Unavailable: this node cannot follow the queue any more.
        """
        check_queue(request.prefix)
        if len(request.worker) > WORKER_BYTES_MAX:
            raise InvalidArgument(f"raftkv: the name of a worker has more than {WORKER_BYTES_MAX} bytes")
        if not request.wait_ms:
            return await _poll(self._node, request.prefix, context, timeout_s=context.timeout_s, is_local=False)
        if self._count >= WAITERS_MAX:
            raise ResourceExhausted(TOO_MANY_WAITERS.format(count=WAITERS_MAX))
        name = (context.signer, request.prefix)
        if name not in self._waiters_by_queue:
            poll_jobs = partial(_poll, self._node, request.prefix, context, timeout_s=self._timeout_s, is_local=True)
            watch = partial(InnerWatch, self._watches, context, ends_if_not_serving=True)
            self._waiters_by_queue[name] = _QueueWaiters(
                request.prefix, poll_jobs, watch, partial(self._waiters_by_queue.pop, name)
            )
        self._count += 1
        try:
            return await self._waiters_by_queue[name].wait(
                request, min(request.wait_ms / 1000, context.timeout_s, WAIT_MAX_S)
            )
        finally:
            self._count -= 1


class _QueueWaiters:
    """The waiters of one queue, who share a watch. `on_end` is called when this object takes no more of them."""

    def __init__(
        self,
        prefix: bytes,
        poll_jobs: Callable[[], Awaitable[store_pb2.WaitForJobsResponse]],
        watch: Callable[..., InnerWatch],
        on_end: Callable[[], object],
    ) -> None:
        self._poll = poll_jobs
        self._watch = watch
        self._prefix = prefix
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[_Waiter, None] = {}
        self._woken: dict[bytes, tuple[float, int]] = {}
        """By worker: until when its claim is expected, and for how many jobs."""
        self._unclaimed = 0
        """Number of expected claims that have not come, since the last one that did."""
        self._seen = store_pb2.WaitForJobsResponse()
        self._is_stale = self._is_ended = False
        self._recent: deque[bytes] = deque(maxlen=RECENT_MAX)
        self._is_first = True
        """Whether one of these workers has claimed the last job."""
        self._head_start_s = HEAD_START_S
        self._wakes_from = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._polling: asyncio.Task[None] | None = None
        self._following = asyncio.create_task(self._follow(), name="raftkv-idle-workers")

    async def wait(self, request: store_pb2.WaitForJobsRequest, wait_s: float) -> store_pb2.WaitForJobsResponse:
        offset_s = request.now_ns / 1e9 - self._loop.time()
        waiter = _Waiter(request.worker, max(1, request.count), offset_s, self._loop.create_future())
        self._waiters[waiter] = None
        self._woken.pop(waiter.worker, None)
        try:
            self._advance()
            async with asyncio.timeout(wait_s):
                error = await waiter.result
        except TimeoutError:
            return store_pb2.WaitForJobsResponse()
        finally:
            if waiter in self._waiters:
                del self._waiters[waiter]
                self._advance()
        if error is not None:
            raise request_error(error.code, error.message, outcome=Outcome.NOT_APPLIED)
        return self._seen

    async def _follow(self) -> None:
        """If a compaction or a change of permissions ends the watch, begin again with a read."""
        request = rpc_pb2.WatchCreateRequest(key=self._prefix, range_end=end_of(self._prefix), fragment=True)
        try:
            while True:
                self._seen = await self._poll()
                request.start_revision = self._seen.revision + 1
                self._advance()
                async with self._watch(request) as changes:
                    while not (response := await changes.next()).canceled:
                        self._note(response)
                await asyncio.sleep(CLAIM_S)
        except RequestError as error:
            self._end(error)
        finally:
            self._end(Unavailable("raftkv: this member no longer follows the queue"))

    def _note(self, response: rpc_pb2.WatchResponse) -> None:
        released, finished = set(), set()
        for event in response.events:
            item = event.kv
            name = item.key[len(self._prefix) :]
            if name.startswith(TAKEN) and not item.version:
                released.add(name[len(TAKEN) :])
            elif name.startswith(TAKEN) and item.value:
                self._note_claim(item.value)
            elif name.startswith(JOBS) and not item.version:
                finished.add(name[len(JOBS) :])
            elif name.startswith((JOBS, DUE)):
                self._is_stale = True
        if released - finished or self._seen.free_count:
            self._is_stale = True
        if self._is_stale and self._waiters:
            self._advance()

    def _note_claim(self, token: bytes) -> None:
        worker = token.rpartition(b".")[0]
        self._woken.pop(worker, None)
        self._unclaimed = 0
        self._is_first = worker in self._recent
        if self._is_first:
            self._head_start_s = HEAD_START_S
        elif self._woken:
            self._head_start_s = min(2 * self._head_start_s, CLAIM_S)

    async def _poll_again(self) -> None:
        try:
            self._is_stale = False
            self._seen = await self._poll()
        except RequestError as error:
            self._end(error)
        else:
            self._wake()  # Even if the queue has changed again, because a busy one always has.
            self._polling = None
            self._advance()

    def _advance(self) -> None:
        """Take the step that is due now, or set the timer for it."""
        if self._timer is not None:
            self._timer.cancel()
        if self._is_ended or self._polling is not None:
            return
        if self._waiters and self._is_stale:
            self._polling = asyncio.create_task(self._poll_again(), name="raftkv-idle-workers")
            return
        again_at = self._wake()
        if not self._waiters:
            self._timer = self._loop.call_later(LINGER_S, self._end, None)
        elif again_at < math.inf:
            self._timer = self._loop.call_at(again_at, self._advance)

    def _wake(self) -> float:
        """Wake workers for the jobs that no woken worker is about to claim. Returns the time at which to check again."""
        now, seen = self._loop.time(), self._seen
        if not self._waiters:
            return math.inf
        due_at = seen.due_ns / 1e9 - next(reversed(self._waiters)).offset_s if seen.due_ns else math.inf
        if not (jobs := seen.free_count or int(due_at <= now)):
            self._wakes_from, self._unclaimed = math.inf, 0
            return due_at
        self._wakes_from = min(self._wakes_from, now if self._is_first else now + self._head_start_s)
        if now < self._wakes_from:
            return self._wakes_from
        self._unclaimed += sum(count for until, count in self._woken.values() if until <= now)
        self._woken = {worker: one for worker, one in self._woken.items() if one[0] > now}
        jobs += self._unclaimed - sum(count for _, count in self._woken.values())
        while jobs > 0 and self._waiters:
            waiter, _ = self._waiters.popitem()
            if not waiter.result.done():
                waiter.result.set_result(None)
                self._woken[waiter.worker] = now + CLAIM_S, min(jobs, waiter.count)
                self._recent.append(waiter.worker)
                jobs -= waiter.count
        return min((until for until, _ in self._woken.values()), default=math.inf)

    def _end(self, error: RequestError | None) -> None:
        if not self._is_ended:
            self._is_ended = True
            self._on_end()
            self._following.cancel()
            for waiter in self._waiters:
                with suppress(asyncio.InvalidStateError):  # The call was cancelled.
                    waiter.result.set_result(error)


async def _poll(
    node: Node, prefix: bytes, context: Context, *, timeout_s: float, is_local: bool
) -> store_pb2.WaitForJobsResponse:
    caller = context.caller

    def read(machine: StateMachine) -> store_pb2.WaitForJobsResponse:
        free, due_ns = machine.first_jobs(prefix, CLAIMS_MAX, caller)
        version = machine.records.cluster_version
        return store_pb2.WaitForJobsResponse(
            revision=machine.revision, free_count=len(free), due_ns=due_ns, cluster_version=version
        )

    return await (node.read_local if is_local else node.read)(read, timeout_s=timeout_s)
