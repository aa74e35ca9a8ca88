"""Waits in a queue for a lock or a leadership, on behalf of a client of etcd's Lock or Election service.

The keys have the layout of `raftkv.pb.key_queue_requests`, which raftkv's own client uses, too. All calls in one queue
share a watch (`queue_view`). If the lease of a waiting call expires, its key is deleted, and the call ends. (etcd goes
on waiting, and then returns a lock that the client does not hold.) A call that fails while it waits deletes its key.

A client can repeat a call with the same lease, even at another node, before the failed call has deleted its key. The
repeated call finds the key, and writes it again. The failed call deletes the key only if no other call has written it
since. Otherwise, the repeated call could return a lock whose key is deleted a moment later.

A call that fails for lack of a quorum does not know whether it has written its key, and must not delete the key of
another call. It therefore deletes the key only when this node applies the write after all.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from raftkv.errors import STOPPED, Code, Compacted, DeadlineExceeded, Outcome, RequestError, Unavailable
from raftkv.net.listeners.call import whole
from raftkv.node.requests.deadlines import Unanswered
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.server.calls.context import Context, Signer
from raftkv.server.calls.tasks_per_iteration import TasksPerIteration
from raftkv.server.queues.inner_watch import InnerWatch
from raftkv.server.queues.queue_view import QueueView
from raftkv.server.services.kv import KvService
from raftkv.server.services.lease import LeaseService
from raftkv.server.services.watch import WatchService
from raftkv.system.shield import shielded

SESSION_TTL_S: Final = 60
"""TTL in seconds of the lease that a request gets if it names no lease."""
STEPS_AT_ONCE: Final = 50
"""Maximum number of waiting calls that continue in one iteration of the event loop, each for about 100 µs."""
LEAVE_AGAIN_S: Final = 0.5
"""Time in seconds between two attempts to delete an entry while there is no quorum."""
DEADLINE_TEXT: Final = "context deadline exceeded"


@dataclass(slots=True)
class QueueEntry:
    """An entry in a queue, which is stored as a key.

    Attributes:
        key: key of the entry.
        revision: revision at which the key was created.
        lease: lease to which the key is attached.
        has_waited: whether this call has created the key, or has seen another key before it. If neither is the case,
            the client might hold the lock already.
        header: header of the response to the transaction in which this call has written the key.
    """

    key: bytes
    revision: int
    lease: int
    has_waited: bool
    header: rpc_pb2.ResponseHeader

    def is_same(self, found: mvcc_pb2.KeyValue) -> bool:
        """Return whether `found` is this entry's key and is still attached to the entry's lease."""
        return (found.key, found.create_revision, found.lease) == (self.key, self.revision, self.lease)


class KeyQueues:
    """Enters and leaves the queues of locks and elections. Each entry in a queue is a key in the store.

    Args:
        timeout_s: timeout of each request to the store whose context has no deadline.
    """

    def __init__(self, kv: KvService, leases: LeaseService, watches: WatchService, *, timeout_s: float) -> None:
        self._kv = kv
        self._leases = leases
        self._watches = watches
        self._timeout_s = timeout_s
        self._pace = TasksPerIteration(STEPS_AT_ONCE)
        self._ended: deque[tuple[bytes, asyncio.Future[QueueEntry], Context]] = deque()
        """Calls that have failed, and whose queue entries must be deleted, with the prefixes of the queues."""
        self._leaving: asyncio.Task[None] | None = None
        self._views: dict[tuple[Signer, bytes], QueueView] = {}
        """One view per caller and queue prefix. Callers cannot share a view, because their permissions can differ."""

    async def take(
        self,
        name: bytes,
        lease: int,
        value: bytes | None,
        context: Context,
    ) -> tuple[QueueEntry, rpc_pb2.ResponseHeader]:
        """Enter a queue, and wait until the new entry is the first one. Returns the entry, and the header of the last
        response from the store.

        Args:
            name: name of the queue.
            lease: lease to which the entry is attached; 0 to grant a new lease.
            value: value of the entry's key; None to keep the value of an existing key.
            context: with the maximum time to wait, or infinity to wait until the client disconnects or the lease
                expires.

        Raises:
            RequestError: the entry has not become the first one in the queue, and is deleted.
        """
        deadline = asyncio.get_running_loop().time() + context.timeout_s
        context = context.with_timeout(math.inf)
        prefix = requests.prefix_of(name)
        await self._pace.wait()
        lease = lease or await self.new_lease(context)
        while True:
            # Let `_enter` run to its end even if the caller disconnects. If `_enter` were cancelled halfway, its key
            # could remain in the queue.
            entering = asyncio.create_task(self._enter(prefix, lease, value, context))
            try:
                entry = await shielded(entering)
                header = await self._wait_until_first(prefix, entry, deadline, context)
            except BaseException as error:
                if _might_have_entered(entering):
                    leaving = self._leave_later(prefix, entering, context)
                    if isinstance(error, Unavailable) and error.message == STOPPED:
                        # A stopping node waits for its calls, so delete the key before this call ends.
                        await asyncio.wait([leaving], timeout=LEAVE_AGAIN_S)
                if isinstance(error, RequestError) and not entering.cancelled() and entering.done():
                    error.outcome = Outcome.UNKNOWN  # It is unknown whether the key was deleted.
                raise
            if header is not None:
                return entry, header

    async def new_lease(self, context: Context) -> int:
        """Grant a lease for a request that names none. The server does not renew it."""
        granted = await self._leases.grant(rpc_pb2.LeaseGrantRequest(TTL=SESSION_TTL_S), self._bounded(context))
        return int(granted.ID)

    async def owner(self, name: bytes, context: Context) -> tuple[rpc_pb2.ResponseHeader, mvcc_pb2.KeyValue | None]:
        """Return the first key in a queue; None if the queue is empty."""
        return await self._find(lambda: requests.owner(requests.prefix_of(name)), context)

    def watch(self, context: Context, *watches: rpc_pb2.WatchCreateRequest) -> InnerWatch:
        return InnerWatch(self._watches, context, *watches)

    async def change(
        self, key: bytes, revision: int, operation: rpc_pb2.RequestOp, context: Context
    ) -> rpc_pb2.TxnResponse:
        """Execute an operation on a key, but only if the key was created at `revision`."""
        return await self._txn(requests.change(key, revision, operation), context)

    async def _enter(self, prefix: bytes, lease: int, value: bytes | None, context: Context) -> QueueEntry:
        key = requests.key_of(prefix, lease)
        request = _entering(key, lease, value)
        while True:
            try:
                done = await self._txn(request, context)
            except Unanswered as error:
                # The write was proposed. `late` gets its result if it is applied after all.
                error.late.then(partial(self._entered_late, prefix, lease, context))
                raise
            await self._pace.wait()
            if (entry := _entry_in(done, key, lease)) is not None:
                return entry

    def _entered_late(self, prefix: bytes, lease: int, context: Context, answers: Sequence[Any]) -> None:
        """Delete the entry of a call that had already failed when its transaction was applied."""
        (done,) = answers
        if isinstance(done, rpc_pb2.TxnResponse) and (entry := _entry_in(done, requests.key_of(prefix, lease), lease)):
            entered: asyncio.Future[QueueEntry] = asyncio.get_running_loop().create_future()
            entered.set_result(entry)
            self._leave_later(prefix, entered, context)

    async def _wait_until_first(
        self, prefix: bytes, entry: QueueEntry, deadline: float, context: Context
    ) -> rpc_pb2.ResponseHeader | None:
        """Wait until one revision shows this entry as the first in the queue; None if the entry was deleted."""
        while True:
            header, first = await self._find(lambda: requests.owner(prefix), context)
            if first is not None and entry.is_same(first):
                return header
            entry.has_waited = True
            own = await self._range(rpc_pb2.RangeRequest(key=entry.key), context)
            if not own.kvs or not entry.is_same(own.kvs[0]):
                return None
            await self._wait(prefix, entry, header.revision, deadline, context)

    async def _last_before(
        self, prefix: bytes, entry: QueueEntry, context: Context
    ) -> tuple[rpc_pb2.ResponseHeader, mvcc_pb2.KeyValue | None]:
        """Return the entry directly before this one in the queue."""
        return await self._find(lambda: requests.last_before(prefix, entry.revision), context)

    async def _wait(self, prefix: bytes, entry: QueueEntry, revision: int, deadline: float, context: Context) -> None:
        """Wait until this entry might have become the first one, or might have been deleted. `revision` is a revision
        at which it was not the first.
        """
        name = (context.signer, prefix)
        view = self._views.get(name)
        if view is None or view.has_ended:
            view = self._views[name] = QueueView(
                prefix, partial(self.contenders, prefix, context), partial(self.watch, context)
            )
        left_s = deadline - asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(None if left_s == math.inf else left_s):
                await view.wait(entry.key, entry.revision, revision)
        except TimeoutError:
            raise DeadlineExceeded(DEADLINE_TEXT, outcome=Outcome.NOT_APPLIED) from None
        finally:
            if not view.is_used:
                view.close()
                if self._views.get(name) is view:
                    del self._views[name]
        # After any other error, the next read reports it. A stopping node still answers reads.
        if view.error is not None and view.error.message == STOPPED:
            raise Unavailable(STOPPED, outcome=Outcome.NOT_APPLIED)

    async def contenders(
        self, prefix: bytes, context: Context, with_values: bool = False
    ) -> tuple[int, list[mvcc_pb2.KeyValue]]:
        """Return the keys of all entries in a queue (the *contenders* for its lock or leadership), and the revision at
        which they were read.
        """
        header, contenders = await self._find(lambda: requests.all_contenders(prefix, with_values=with_values), context)
        return header.revision, contenders

    async def _find(
        self, search: Callable[[], requests.Search], context: Context
    ) -> tuple[rpc_pb2.ResponseHeader, Any]:
        """Search for keys. Returns the header of the first response, and the result of the search."""
        while True:
            steps = search()
            response = await self._range(next(steps), context)
            header = response.header
            try:
                while True:
                    response = await self._range(steps.send((header.revision, response.kvs)), context)
            except StopIteration as end:
                return header, end.value
            except Compacted:
                continue  # The history was compacted during a long search, which must start again.

    async def _range(self, request: rpc_pb2.RangeRequest, context: Context) -> rpc_pb2.RangeResponse:
        response = whole(await self._kv.range(request, self._bounded(context)))
        await self._pace.wait()
        return rpc_pb2.RangeResponse.FromString(response)

    async def _txn(self, request: rpc_pb2.TxnRequest, context: Context) -> rpc_pb2.TxnResponse:
        response = await self._kv.txn(request, self._bounded(context))
        is_parsed = isinstance(response, rpc_pb2.TxnResponse)
        return response if is_parsed else rpc_pb2.TxnResponse.FromString(whole(response))

    def _bounded(self, context: Context) -> Context:
        """Return the context for one request to the store. A call that waits for other clients has no deadline."""
        return context.with_timeout(self._timeout_s) if context.deadline == math.inf else context

    def _leave_later(self, prefix: bytes, entering: asyncio.Future[QueueEntry], context: Context) -> asyncio.Task[None]:
        """Delete the queue entry of a call that has failed. Returns the task that deletes it."""
        self._ended.append((prefix, entering, context))
        if self._leaving is None or self._leaving.done():
            self._leaving = asyncio.create_task(self._leave_some_at_a_time(), name="raftkv-leave-queue")
        return self._leaving

    async def _leave_some_at_a_time(self) -> None:
        """Delete the entries of failed calls in small groups, because thousands can fail at the same time."""
        while self._ended:
            some = [self._ended.popleft() for _ in range(min(STEPS_AT_ONCE, len(self._ended)))]
            await asyncio.gather(*(self._leave(*one) for one in some))

    async def _leave(self, prefix: bytes, entering: asyncio.Future[QueueEntry], context: Context) -> None:
        """Delete the queue entry of a call that has failed. Without a quorum, repeat the deletion until there is one,
        because a client that renews its lease would otherwise keep all later entries waiting.
        """
        while True:
            try:
                entry = await entering
                request = requests.leave_unless_written(entry.key, entry.header.revision)
                if entry.has_waited:
                    await self._txn(request, context)
                    return
                # Another call with this lease might get the lock at any moment, unless an earlier entry still exists.
                while (before := (await self._last_before(prefix, entry, context))[1]) is not None:
                    leave = rpc_pb2.RequestOp(request_txn=request)
                    behind = requests.change(before.key, before.create_revision, leave, lease=before.lease)
                    if (await self._txn(behind, context)).succeeded:
                        break
                return
            except (Unavailable, DeadlineExceeded) as error:
                if error.message == STOPPED or entering.exception() is not None:
                    return  # The node has stopped, or the call has not entered the queue.
            except RequestError:
                return
            await asyncio.sleep(LEAVE_AGAIN_S)


def _entering(key: bytes, lease: int, value: bytes | None) -> rpc_pb2.TxnRequest:
    """Delete a key that was detached from its lease, and otherwise write it. The value can be large, so it occurs once."""
    detached = [requests.created_at(key, 0), requests.attached_to(key, lease)]
    for compare in detached:
        compare.result = rpc_pb2.Compare.NOT_EQUAL
    write = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))
    if value is None:
        keep = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, lease=lease, ignore_value=True))
        either = rpc_pb2.TxnRequest(compare=[requests.created_at(key, 0)], success=[write], failure=[keep])
        write = rpc_pb2.RequestOp(request_txn=either)
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
    before = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key, keys_only=True))
    return rpc_pb2.TxnRequest(compare=detached, success=[delete], failure=[before, write])


def _entry_in(done: rpc_pb2.TxnResponse, key: bytes, lease: int) -> QueueEntry | None:
    """Return the entry that the transaction of `_entering` has written; None if it has deleted a detached key."""
    if done.succeeded:
        return None
    if existing := done.responses[0].response_range.kvs:
        return QueueEntry(key, existing[0].create_revision, lease, False, done.header)
    return QueueEntry(key, done.header.revision, lease, True, done.header)


def _might_have_entered(entering: asyncio.Future[QueueEntry]) -> bool:
    """Return whether a call has entered its queue, or might still do so."""
    return not entering.done() or not (entering.cancelled() or entering.exception())


def unknown(text: str) -> RequestError:
    """Return an error with the code UNKNOWN, which all errors of etcd's Lock and Election services have."""
    return RequestError(text, code=Code.UNKNOWN)


def as_unknown(error: RequestError) -> RequestError:
    """Convert an error of the store into the form that etcd's Lock and Election services use."""
    if isinstance(error, (Unavailable, DeadlineExceeded)):
        return error  # For these two errors, clients repeat the request, so return the error unchanged.
    return RequestError(error.message, code=Code.UNKNOWN, outcome=error.outcome)
