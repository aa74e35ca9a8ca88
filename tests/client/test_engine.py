"""Batches: which operations share one, their size and number, and waiting when the queue is full.

The *engine* is the part of the client that queues operations, and sends several in one request, a *batch*. `store` is
a `FakeStore`, a gRPC server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import raftkv
from raftkv import Limits, Outcome
from raftkv.client.operation import Operation
from raftkv.client.transport.engine import Engine
from raftkv.errors import BATCH_ANSWERS_TOO_LARGE
from tests.client.fakes import FakeStore, failure
from tests.support import WAIT_S, eventually

NewStore = Callable[..., Awaitable[FakeStore]]


@pytest.mark.long
async def test_simultaneous_operations_are_sent_in_few_batches(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        results = await asyncio.gather(*(kv.put(f"k{i}", "v") for i in range(1000)))

    assert len({result.revision for result in results}) == 1000
    assert sum(store.batches) == 1000
    assert len(store.batches) <= 5


@pytest.mark.long
async def test_operations_queued_during_a_request_are_sent_as_one_batch(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("warm", "up")
        store.may_proceed.clear()
        first = [asyncio.create_task(kv.put("first", "v"))]
        await eventually(lambda: len(store.batches) == 2)
        for _ in range(3):
            first.append(asyncio.create_task(kv.put("more", "v")))
            await eventually(lambda: sum(store.batches) == len(first) + 1)
        rest = [asyncio.create_task(kv.put(f"k{i}", "v")) for i in range(50)]
        store.may_proceed.set()
        await asyncio.gather(*first, *rest)

    assert store.batches == [1, 1, 1, 1, 1, 50]
    assert store.in_flight_max == 4


@pytest.mark.long
async def test_a_single_operation_is_sent_without_delay(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("warm", "up")
        took = []
        for _ in range(20):
            start = time.monotonic()
            await kv.put("k", "v")
            took.append(time.monotonic() - start)

    assert min(took) < 0.02
    assert store.batches == [1] * 21


@pytest.mark.long
async def test_batches_are_limited_in_operations_and_bytes(store: FakeStore) -> None:
    limits = Limits(operations_max=10, bytes_max=1000)
    async with raftkv.aio.connect(store.address, limits=limits) as kv:
        await asyncio.gather(*(kv.put(f"k{i}", "v") for i in range(95)))
        assert max(store.batches) == 10

        store.batches.clear()
        await asyncio.gather(*(kv.put(f"k{i}", "v" * 300) for i in range(30)))
        assert max(store.batches) == 3

        await kv.put("large", "v" * 2000)
        assert store.batches[-1] == 1


@pytest.mark.long
async def test_operations_of_one_task_are_applied_in_order(store: FakeStore) -> None:
    async def caller(kv: raftkv.AsyncClient, name: str) -> None:
        for i in range(20):
            await kv.put(f"{name}/{i:02}", "v")

    async with raftkv.aio.connect(store.address, limits=Limits(operations_max=7)) as kv:
        await asyncio.gather(*(caller(kv, f"c{i}") for i in range(20)))

    for i in range(20):
        mine = [key for key in store.applied if key.startswith(b"c%d/" % i)]
        assert mine == sorted(mine)
        assert len(mine) == 20


@pytest.mark.long
async def test_operations_of_several_threads_share_batches(store: FakeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    submitted: list[Operation[Any]] = []
    submit = Engine.submit

    def submit_and_tell(engine: Engine, operation: Operation[Any]) -> None:
        submit(engine, operation)
        if engine is kv._sender.runner.current_engine():  # Clients of other tests might still renew their leases.
            submitted.append(operation)

    def callers(kv: raftkv.Client) -> None:
        from concurrent.futures import ThreadPoolExecutor

        with ThreadPoolExecutor(20) as threads:
            list(threads.map(lambda i: kv.put(f"k{i}", "v", timeout=WAIT_S), range(20)))

    store.may_proceed.clear()
    with raftkv.connect(store.address) as kv:
        monkeypatch.setattr(Engine, "submit", submit_and_tell)
        work = asyncio.create_task(asyncio.to_thread(callers, kv))
        await eventually(lambda: len(store.batches) == 1 and len(submitted) == 20)
        store.may_proceed.set()
        await work

    assert sum(store.batches) == 20
    assert len(store.batches) <= 2


async def test_every_operation_of_a_batch_gets_its_own_result(store: FakeStore) -> None:
    store.on_command = lambda command: (
        failure(5, "etcdserver: requested lease not found", not_applied=True) if command.put.lease else None
    )
    async with raftkv.aio.connect(store.address) as kv:
        put, refused, item, txn, gone = await asyncio.gather(
            kv.put("a", "1"),
            kv.put("b", "1", lease=9),
            kv.get("a"),
            kv.txn().then(kv.op.put("c", "1")).commit(),
            kv.delete("none"),
            return_exceptions=True,
        )

    assert store.batches == [5]
    assert isinstance(put, raftkv.PutResult)
    assert isinstance(refused, raftkv.NotFound)
    assert refused.outcome is Outcome.NOT_APPLIED
    assert isinstance(item, raftkv.KeyValue)
    assert isinstance(txn, raftkv.TxnResult)
    assert isinstance(gone, raftkv.DeleteResult)


@pytest.mark.long
async def test_a_read_too_large_for_its_batch_is_repeated_alone(store: FakeStore) -> None:
    """Servers limit the size of the responses to one batch, and the limit must not fail a read that fits by itself."""
    store.on_command = lambda command: (
        failure(8, BATCH_ANSWERS_TOO_LARGE, not_applied=True) if command.range.key == b"large" else None
    )
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("large", "v")
        large, small = await asyncio.gather(kv.get("large"), kv.get("small"))
        await kv.put("after", "v")

    assert large is not None
    assert large.value == b"v"
    assert small is None
    assert (store.unary, store.batches) == (1, [1, 2, 1])


@pytest.mark.long
async def test_a_server_without_batches_gets_plain_calls(new_store: NewStore) -> None:
    store = await new_store(batching=False)
    async with raftkv.aio.connect(store.address, timeout=WAIT_S) as kv:
        await asyncio.gather(*(kv.put(f"k{i}", "v") for i in range(200)))
        assert (await kv.get("k7")) is not None

    assert (store.unary, store.batches) == (201, [])


@pytest.mark.long
async def test_operations_wait_when_the_queue_is_full(store: FakeStore) -> None:
    limits = Limits(queue_operations_max=10, operations_max=5)
    store.may_proceed.clear()
    async with raftkv.aio.connect(store.address, limits=limits) as kv:
        calls = [asyncio.create_task(kv.put(f"k{i}", "v")) for i in range(100)]
        await eventually(lambda: len(store.batches) == 1)
        store.may_proceed.set()
        await asyncio.gather(*calls)

    assert sorted(store.applied) == sorted(b"k%d" % i for i in range(100))
    assert max(store.batches) <= 5


@pytest.mark.long
async def test_an_operation_that_times_out_in_a_full_queue_is_not_applied(store: FakeStore) -> None:
    limits = Limits(queue_operations_max=1, operations_max=1)
    async with raftkv.aio.connect(store.address, limits=limits) as kv:
        await kv.put("warm", "up")
        store.batches.clear()
        store.may_proceed.clear()
        calls = [asyncio.create_task(kv.put(f"k{i}", "v", timeout=0.3)) for i in range(10)]
        results = await asyncio.gather(*calls, return_exceptions=True)

        errors = [result for result in results if isinstance(result, raftkv.DeadlineExceeded)]
        assert len(errors) == 10
        outcomes = [error.outcome for error in errors]
        # An operation sent just before its own timeout, when another one gave up, is unknown as well.
        await eventually(lambda: len(store.batches) == outcomes.count(Outcome.UNKNOWN))

    assert 1 <= len(store.batches) < 10
    assert outcomes.count(Outcome.NOT_APPLIED) == 10 - len(store.batches)


@pytest.mark.long
async def test_a_cancelled_operation_in_the_queue_is_never_sent(store: FakeStore) -> None:
    store.may_proceed.clear()
    async with raftkv.aio.connect(store.address) as kv:
        first = asyncio.create_task(kv.put("first", "v"))
        await eventually(lambda: len(store.batches) == 1)
        second, third = asyncio.create_task(kv.put("second", "v")), asyncio.create_task(kv.put("third", "v"))
        await asyncio.wait([second], timeout=0)
        second.cancel()
        store.may_proceed.set()
        await asyncio.gather(first, third)

    assert store.applied == [b"first", b"third"]


async def test_a_batch_response_with_missing_results_is_an_error(store: FakeStore) -> None:
    from raftkv.pb import store_pb2

    async def one_too_few(request: store_pb2.BatchRequest, context: object) -> store_pb2.BatchResponse:
        return store_pb2.BatchResponse()

    store.on_batch = one_too_few
    async with raftkv.aio.connect(store.address) as kv:
        with pytest.raises(raftkv.RequestError, match="0 answers to 1 operations") as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.UNKNOWN
