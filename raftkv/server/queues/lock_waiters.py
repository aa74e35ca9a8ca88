"""Lets raftkv's own clients wait at this node for a lock, a shared lock, a slot of a semaphore, or a leadership.

Unlike in `key_queues`, the client writes and deletes its key itself. A call changes nothing, so the client keeps its
position in the queue if the call fails. The response needs no further read: new contenders (clients that want the lock)
join at the end of a queue, so one that was an owner at some revision stays one for as long as it has its key.
"""

from __future__ import annotations

import asyncio
import math
from functools import partial
from typing import Final

from raftkv.errors import InvalidArgument, Outcome, ResourceExhausted, request_error
from raftkv.pb import paths, store_pb2
from raftkv.pb.key_queue_requests import key_of
from raftkv.server.calls.context import Context, Signer
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.tasks_per_iteration import TasksPerIteration
from raftkv.server.queues.inner_watch import InnerWatch
from raftkv.server.queues.key_queues import STEPS_AT_ONCE, KeyQueues
from raftkv.server.queues.queue_view import READERS, QueueView
from raftkv.server.services.watch import WatchService
from raftkv.state.mvcc.validate import check_queue

WAITERS_MAX: Final = 20_000
TOO_MANY_WAITERS: Final = "raftkv: too many waiters for locks: this member has {count}, the limit; use other members"
LINGER_S: Final = 0.5
"""A queue is watched for this long after its last waiter, because a busy lock soon has another."""

_Name = tuple[Signer, bytes, int]
"""The caller, the prefix and the slots. Callers cannot share a view, because their permissions can differ."""


class LockWaiters:
    """Implements `Store.WaitForTurn`."""

    def __init__(self, queues: KeyQueues, watches: WatchService) -> None:
        self._queues = queues
        self._watches = watches
        self._pace = TasksPerIteration(STEPS_AT_ONCE)
        self._count = 0
        self._views: dict[_Name, QueueView] = {}
        self._closing: dict[QueueView, asyncio.TimerHandle] = {}

    def methods(self) -> dict[str, Serve]:
        return {paths.WAIT_FOR_TURN: self.wait}

    async def wait(self, request: store_pb2.WaitForTurnRequest, context: Context) -> store_pb2.WaitForTurnResponse:
        """Respond when the contender is an owner, or has lost its key.

        Raises:
            ResourceExhausted: too many calls wait.
            RequestError: this node cannot follow the queue, or the caller may not read it.
        """
        check_queue(request.prefix)
        created = request.create_revision
        if created < 1 or (request.slots == 0) != request.is_reader:
            raise InvalidArgument("raftkv: create_revision and slots must be at least 1, but a reader has no slots")
        if self._count >= WAITERS_MAX:
            raise ResourceExhausted(TOO_MANY_WAITERS.format(count=WAITERS_MAX))
        name = (context.signer, request.prefix, request.slots)
        view = self._open(name, context)
        self._count += 1
        try:
            revision = await view.wait(key_of(request.prefix, request.lease), created, created)
        finally:
            self._count -= 1
            if not view.is_used:
                self._closing[view] = asyncio.get_running_loop().call_later(LINGER_S, self._close, name, view)
        if not revision:
            await self._pace.wait()  # This can happen to all waiters at once.
            if view.error is not None:
                raise request_error(view.error.code, view.error.message, outcome=Outcome.NOT_APPLIED)
        return store_pb2.WaitForTurnResponse(revision=revision)

    def _open(self, name: _Name, context: Context) -> QueueView:
        view = self._views.get(name)
        if view is None or view.has_ended:
            _, prefix, slots = name
            context = context.with_timeout(math.inf)
            watch = partial(InnerWatch, self._watches, context, ends_if_not_serving=True)
            read = partial(self._queues.contenders, prefix, context, slots == READERS)
            view = self._views[name] = QueueView(prefix, read, watch, slots)
        elif view in self._closing:
            self._closing.pop(view).cancel()
        return view

    def _close(self, name: _Name, view: QueueView) -> None:
        del self._closing[view]
        view.close()
        if self._views.get(name) is view:
            del self._views[name]
