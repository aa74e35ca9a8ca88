"""Calls that wait for a lock, on fake stores: their key is deleted, the node stops, or there is no quorum."""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextlib import suppress
from typing import Any

import pytest

from raftkv.errors import NO_LEADER, STOPPED, DeadlineExceeded, Outcome, RequestError, Unavailable
from raftkv.node.requests.deadlines import LateResult, Unanswered
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.server.queues import key_queues
from raftkv.server.queues.key_queues import KeyQueues
from tests.server.gates import anonymous_context
from tests.support import eventually


def is_entering(request: rpc_pb2.TxnRequest) -> bool:
    return bool(request.failure)


def entered(revision: int) -> rpc_pb2.TxnResponse:
    return rpc_pb2.TxnResponse(header={"revision": revision}, responses=[{"response_range": {}}, {"response_txn": {}}])


class HeldLock:
    """A fake store in which lease 1 holds the lock and lease 2 waits. The first deletions find no quorum."""

    def __init__(self, *, failures: int) -> None:
        self.failures = failures
        self.deleted: list[bytes] = []

    async def txn(self, request: rpc_pb2.TxnRequest, _context: object) -> rpc_pb2.TxnResponse:
        if is_entering(request):
            return entered(3)
        operation = request.success[0]
        if operation.HasField("request_delete_range"):
            if self.failures:
                self.failures -= 1
                raise Unavailable(NO_LEADER, outcome=Outcome.NOT_APPLIED)
            self.deleted.append(operation.request_delete_range.key)
        return rpc_pb2.TxnResponse(succeeded=True, header=rpc_pb2.ResponseHeader(revision=3))

    async def range(self, request: rpc_pb2.RangeRequest, _context: object) -> bytes:
        queue = [mvcc_pb2.KeyValue(key=b"lock/%x" % one, create_revision=one + 1, lease=one) for one in (1, 2)]
        last = request.max_create_revision or 3
        found = [one for one in queue if (request.range_end or one.key == request.key) and one.create_revision <= last]
        return rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=3), kvs=found).SerializeToString()

    async def watch(self, *_: object) -> None:
        await asyncio.Event().wait()


async def test_a_call_that_fails_without_a_quorum_leaves_the_queue_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_queues, "LEAVE_AGAIN_S", 0.001)
    store: Any = HeldLock(failures=3)
    queues = KeyQueues(store, store, store, timeout_s=10.0)

    with pytest.raises(DeadlineExceeded):
        await queues.take(b"lock", 2, None, anonymous_context(0.01))

    await eventually(lambda: store.deleted == [b"lock/2"])


class LosingQuorum(HeldLock):
    """The store of a node that loses its quorum while it writes a new key."""

    def __init__(self) -> None:
        super().__init__(failures=0)
        self.late = LateResult()

    async def txn(self, request: rpc_pb2.TxnRequest, context: object) -> rpc_pb2.TxnResponse:
        if is_entering(request):
            raise Unanswered(NO_LEADER, self.late)
        return await super().txn(request, context)


async def test_a_key_that_is_written_after_its_call_has_failed_is_deleted() -> None:
    store: Any = LosingQuorum()
    with pytest.raises(Unavailable):
        await KeyQueues(store, store, store, timeout_s=10.0).take(b"lock", 2, None, anonymous_context(10.0))
    assert store.deleted == []

    store.late.set([entered(3)])

    await eventually(lambda: store.deleted == [b"lock/2"])


class StoppingNode(HeldLock):
    """The store of a node that stops. It still answers reads and writes, but accepts no watch."""

    async def watch(self, *_: object) -> None:
        raise Unavailable(STOPPED, outcome=Outcome.NOT_APPLIED)


async def test_a_call_that_waits_for_a_lock_leaves_the_queue_before_the_node_stops() -> None:
    store: Any = StoppingNode(failures=0)
    queues = KeyQueues(store, store, store, timeout_s=10.0)

    with pytest.raises(Unavailable, match=STOPPED):
        await queues.take(b"lock", 2, None, anonymous_context(0.5))

    assert store.deleted == [b"lock/2"]


class RefusingLock(HeldLock):
    """The store of a node without a quorum. If `refuses` is set, it also refuses new calls. `refusal` refers to the
    last error, as long as this error exists.
    """

    refuses = False
    refusal: weakref.ref[RequestError]

    async def txn(self, request: rpc_pb2.TxnRequest, context: object) -> rpc_pb2.TxnResponse:
        if not self.refuses or not is_entering(request):
            return await super().txn(request, context)
        error = Unavailable(NO_LEADER, outcome=Outcome.NOT_APPLIED)
        self.refusal = weakref.ref(error)
        raise error


async def test_refused_lock_requests_need_no_memory_during_an_outage() -> None:
    """Clients might repeat them for hours, while the node waits for a quorum to delete the key of an earlier call."""
    store: Any = RefusingLock(failures=1_000_000)
    queues = KeyQueues(store, store, store, timeout_s=10.0)
    with pytest.raises(DeadlineExceeded):
        await queues.take(b"lock", 2, None, anonymous_context(0.01))
    await asyncio.sleep(0.01)

    store.refuses = True
    with suppress(Unavailable):
        await queues.take(b"lock", 3, None, anonymous_context(1.0))

    def is_forgotten() -> bool:
        gc.collect()
        return store.refusal() is None

    await eventually(is_forgotten)


class EmptiedQueue:
    """A fake store that deletes the first key directly after the transaction that has created it."""

    def __init__(self) -> None:
        self.keys: list[mvcc_pb2.KeyValue] = []
        self.requests = 0

    async def txn(self, request: rpc_pb2.TxnRequest, _context: object) -> rpc_pb2.TxnResponse:
        self.requests += 1
        key = request.compare[0].key
        if self.requests > 1:
            self.keys = [mvcc_pb2.KeyValue(key=key, create_revision=self.requests, lease=request.compare[1].lease)]
        return entered(self.requests)

    async def range(self, request: rpc_pb2.RangeRequest, _context: object) -> bytes:
        self.requests += 1
        return rpc_pb2.RangeResponse(kvs=[] if request.max_create_revision else self.keys).SerializeToString()


@pytest.mark.parametrize("value", [None, b"us"], ids=["Lock", "Campaign"])
async def test_a_call_whose_key_is_deleted_before_it_reads_the_queue_enters_again(value: bytes | None) -> None:
    store: Any = EmptiedQueue()

    place, _ = await KeyQueues(store, store, store, timeout_s=10.0).take(b"lock", 2, value, anonymous_context(10.0))

    assert [(key.key, key.create_revision) for key in store.keys] == [(place.key, place.revision)]


async def test_a_free_lock_needs_one_write_and_one_read() -> None:
    store: Any = EmptiedQueue()
    store.requests = before = 1

    await KeyQueues(store, store, store, timeout_s=10.0).take(b"lock", 2, None, anonymous_context(10.0))

    assert store.requests - before == 2
