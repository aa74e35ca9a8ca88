"""The stream that carries a client's batches: answers in any order, and the outcome of batches when it breaks or
ends.

A *batch* is one request with several operations. docs/glossary.md explains *session*. `node` is the address of a
one-node cluster. `store` is a `FakeStore`, a gRPC server in this process.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest

import raftkv
from raftkv import Limits, Outcome
from raftkv.client.transport.batch_stream import BatchStream
from raftkv.client.transport.channel import Channel
from raftkv.client.transport.outcomes import CallFailed, Failure
from raftkv.errors import Code
from raftkv.pb import paths, store_pb2
from tests.client.fakes import ArrivedBatch, FakeStore
from tests.support import WAIT_S, eventually

NewStore = Callable[..., Awaitable[FakeStore]]
EIGHT = Limits(flights_max=8, operations_max=1, stall_s=WAIT_S)


class Held:
    """Holds the batches of a store, of one command each, until their keys are released."""

    def __init__(self, store: FakeStore) -> None:
        self.arrived: list[bytes] = []
        self.ends = asyncio.Event()
        """When set, the stream of a held batch ends as if its connection broke."""
        self._free: dict[bytes, asyncio.Event] = {}
        store.on_batch = self._hold

    def let_go(self, *keys: bytes) -> None:
        for key in keys:
            self._of(key).set()

    def _of(self, key: bytes) -> asyncio.Event:
        return self._free.setdefault(key, asyncio.Event())

    async def _hold(self, request: store_pb2.BatchRequest, arrived: ArrivedBatch) -> None:
        (command,) = request.commands
        key = command.put.key or command.range.key
        self.arrived.append(key)
        ways = [asyncio.ensure_future(way.wait()) for way in (self._of(key), self.ends)]
        await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        for way in ways:
            way.cancel()
        if self.ends.is_set():
            await arrived.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")


# Answers


@pytest.mark.long
async def test_batches_on_one_stream_are_answered_in_any_order(store: FakeStore) -> None:
    keys = [b"k%d" % number for number in range(8)]
    store.data = {key: b"of " + key for key in keys}
    answered: list[bytes] = []
    async with raftkv.aio.connect(store.address, limits=EIGHT) as kv:
        await kv.get("warm")
        held = Held(store)

        async def ask(key: bytes) -> None:
            item = await kv.get(key)
            assert item is not None
            assert item.value == b"of " + key
            answered.append(key)

        asking = [asyncio.create_task(ask(key)) for key in keys]
        await eventually(lambda: len(held.arrived) == 8)
        for key in reversed(keys):
            held.let_go(key)
            await eventually(lambda key=key: key in answered)  # type: ignore[misc]
        await asyncio.gather(*asking)

    assert answered == keys[::-1]
    assert store.streams == 1


@pytest.mark.long
async def test_a_late_batch_response_is_ignored(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address, limits=EIGHT) as kv:
        await kv.put("warm", "up")
        held = Held(store)
        with pytest.raises(raftkv.DeadlineExceeded) as caught:
            await kv.put("late", "v", timeout=0.1)
        held.let_go(b"late", b"next")
        await kv.put("next", "v")

    assert caught.value.outcome is Outcome.UNKNOWN
    assert store.applied == [b"warm", b"late", b"next"]
    assert store.streams == 1


@pytest.mark.long
async def test_a_batch_in_flight_needs_no_task_of_its_own(store: FakeStore) -> None:
    """Each task would add an iteration of the event loop before the request is sent, and another one after the response."""
    async with raftkv.aio.connect(store.address, limits=EIGHT) as kv:
        await kv.put("warm", "up")
        held = Held(store)
        before = asyncio.all_tasks()
        putting = asyncio.create_task(kv.put("held", "v"))
        await eventually(lambda: held.arrived == [b"held"])
        more = {task for task in asyncio.all_tasks() - before if "raftkv/client" in str(task)}
        held.let_go(b"held")
        await putting

    assert more == {putting}


async def test_a_malformed_batch_response_fails_only_its_batch(store: FakeStore) -> None:
    async def nonsense(request: store_pb2.BatchRequest, arrived: ArrivedBatch) -> None:
        if request.commands[0].put.key == b"bad":
            await arrived.answer(response=b"\x0b")

    async with raftkv.aio.connect(store.address, limits=EIGHT) as kv:
        await kv.put("warm", "up")
        store.on_batch = nonsense
        bad, good = await asyncio.gather(kv.put("bad", "v"), kv.put("good", "v"), return_exceptions=True)

    assert isinstance(bad, raftkv.RequestError)
    assert (bad.code, bad.outcome) == (Code.INTERNAL, Outcome.UNKNOWN)
    assert "sent a malformed response" in bad.message
    assert isinstance(good, raftkv.PutResult)
    assert store.streams == 1


@pytest.mark.long
async def test_a_refused_batch_has_the_servers_text_and_outcome(store: FakeStore) -> None:
    async def refuse(request: store_pb2.BatchRequest, arrived: ArrivedBatch) -> None:
        outcome = store_pb2.Failure.NOT_APPLIED
        await arrived.answer(failure=store_pb2.Failure(code=3, message="raftkv: too many", outcome=outcome))

    store.on_batch = refuse
    async with raftkv.aio.connect(store.address) as kv:
        with pytest.raises(raftkv.InvalidArgument, match="raftkv: too many") as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.NOT_APPLIED


@pytest.mark.long
async def test_an_oversized_batch_fails_alone(node: str) -> None:
    limits = Limits(operations_max=1, bytes_max=32 << 20)
    async with raftkv.aio.connect(node, limits=limits) as kv:
        await kv.put("size", "v")
        results = await asyncio.gather(
            kv.put("size/larger than gRPC takes", bytes(10 << 20)),
            kv.put("size/larger than a value may be", bytes(5 << 20)),
            *(kv.put(f"size/{number}", bytes(1 << 19)) for number in range(4)),
            return_exceptions=True,
        )

    assert [type(result) for result in results] == [
        raftkv.ResourceExhausted,
        raftkv.InvalidArgument,
        *[raftkv.PutResult] * 4,
    ]


# The end of a stream


@pytest.mark.long
async def test_unanswered_writes_on_a_broken_stream_have_an_unknown_outcome(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address, limits=EIGHT) as kv:
        await kv.put("warm", "up")
        held = Held(store)
        writes = [asyncio.create_task(kv.put(f"k{number}", "v")) for number in range(4)]
        await eventually(lambda: len(held.arrived) == 4)
        held.let_go(b"k2")
        await writes[2]
        held.ends.set()
        results = await asyncio.gather(*writes, return_exceptions=True)

    assert [type(result) for result in results] == [
        raftkv.Unavailable,
        raftkv.Unavailable,
        raftkv.PutResult,
        raftkv.Unavailable,
    ]
    assert {result.outcome for result in results if isinstance(result, raftkv.Unavailable)} == {Outcome.UNKNOWN}


async def test_session_writes_on_a_broken_stream_are_applied_once(new_store: NewStore) -> None:
    memory: dict[tuple[int, int], Any] = {}
    first, second = await new_store(sessions=memory), await new_store(sessions=memory)
    async with raftkv.aio.connect([first.address, second.address], limits=EIGHT) as kv:
        await kv.put("warm", "up")
        held = Held(first)
        writes = [asyncio.create_task(kv.put(f"k{number}", "v")) for number in range(4)]
        await eventually(lambda: len(held.arrived) == 4)
        first.loses_answers = True
        held.let_go(b"k2")
        results = await asyncio.gather(*writes)

    assert first.applied == [b"warm", b"k2"]
    assert sorted(second.applied) == [b"k0", b"k1", b"k3"]
    assert sorted(command.sequence for command in second.commands) == [2, 3, 4, 5]
    assert len({result.revision for result in results}) >= 3


@pytest.mark.long
async def test_an_idle_stream_that_ended_is_replaced(new_store: NewStore) -> None:
    store = await new_store(sessions={})
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("k", "v")
        await store.end_streams()
        put = await kv.put("k", "v")

    assert put.revision == 3
    assert store.streams == 2


# The stream alone

Behaviour = Callable[[AsyncIterator[bytes], Any], Awaitable[None]]


@asynccontextmanager
async def stream_to(behaviour: Behaviour) -> AsyncIterator[BatchStream]:
    """A stream to a server with this behaviour."""
    server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
    handlers = {"Batches": grpc.stream_stream_rpc_method_handler(behaviour)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("raftkv.store.Store", handlers),))
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    channel = await Channel.connect(address, None)
    stream = BatchStream(channel.begin(paths.BATCHES), address)
    try:
        yield stream
    finally:
        stream.close()
        await channel.close()
    await server.stop(None)


async def failure_of(call: Awaitable[Any]) -> Failure:
    with pytest.raises(CallFailed) as caught:
        await call
    return caught.value.failure


async def take(context: Any) -> None:
    await context.write(store_pb2.NumberedResponse().SerializeToString())


async def answer(context: Any, raw: bytes) -> None:
    """Send an empty response."""
    number = store_pb2.NumberedRequest.FromString(raw).number
    response = store_pb2.BatchResponse().SerializeToString()
    await context.write(store_pb2.NumberedResponse(number=number, response=response).SerializeToString())


@pytest.mark.long
async def test_no_batch_is_sent_before_the_server_accepts_the_stream() -> None:
    arrived: list[bytes] = []

    async def mute(requests: AsyncIterator[bytes], context: Any) -> None:
        arrived.extend([raw async for raw in requests])

    async with stream_to(mute) as stream:
        failure = await failure_of(stream.call(b"", 0.1))

    assert (failure.code, failure.outcome) == (Code.DEADLINE_EXCEEDED, Outcome.NOT_APPLIED)
    assert arrived == []


@pytest.mark.long
async def test_a_batch_expires_at_its_own_deadline_if_an_earlier_batch_has_more_time() -> None:
    async def mute(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        _ = [raw async for raw in requests]

    async with stream_to(mute) as stream:
        patient = asyncio.create_task(failure_of(stream.call(b"", 600.0)))
        await asyncio.sleep(0)
        hasty = await failure_of(stream.call(b"", 0.1))
        is_waiting = not patient.done()
        stream.close()

    assert hasty.code is Code.DEADLINE_EXCEEDED
    assert is_waiting
    assert (await patient).code is Code.CANCELLED


async def test_batches_on_a_stream_that_was_never_accepted_are_not_applied() -> None:
    async def refuses(requests: AsyncIterator[bytes], context: Any) -> None:
        await context.abort(grpc.StatusCode.INTERNAL, "something")

    async with stream_to(refuses) as stream:
        failures = await asyncio.gather(*(failure_of(stream.call(b"", 30.0)) for _ in range(2)))

    assert failures == [Failure(Code.INTERNAL, "something", Outcome.NOT_APPLIED)] * 2


async def test_etcd_refuses_the_batch_stream_and_gets_plain_calls(etcd: str) -> None:
    channel = await Channel.connect(etcd.removeprefix("http://"), None)
    for _ in range(20):
        stream = BatchStream(channel.begin(paths.BATCHES), etcd)
        failure = await failure_of(stream.call(b"", 30.0))
        stream.close()
        assert (failure.code, failure.outcome) == (Code.UNIMPLEMENTED, Outcome.NOT_APPLIED)
    await channel.close()


@pytest.mark.long
async def test_a_batch_that_times_out_before_it_was_sent_is_not_applied() -> None:
    """The server reads nothing, so the first frame fills the buffers and the second one waits."""
    is_to_end = asyncio.Event()

    async def does_not_read(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        await is_to_end.wait()

    async with stream_to(does_not_read) as stream:
        batches = ((bytes(16 << 20), 30.0), (b"", 0.2))
        first, second = (asyncio.create_task(failure_of(stream.call(*batch))) for batch in batches)
        late = await second
        is_to_end.set()
        unknown = await first

    assert (late.code, late.outcome) == (Code.DEADLINE_EXCEEDED, Outcome.NOT_APPLIED)
    assert (unknown.code, unknown.outcome) == (Code.UNAVAILABLE, Outcome.UNKNOWN)


@pytest.mark.long
@pytest.mark.parametrize("outcome", ["not-applied", "unknown"])
async def test_a_server_can_report_the_outcome_of_unanswered_batches(outcome: str) -> None:
    async def stops(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        async for _ in requests:
            break
        await context.abort(grpc.StatusCode.UNAVAILABLE, "server stopped", (("raftkv-outcome", outcome),))

    async with stream_to(stops) as stream:
        failure = await failure_of(stream.call(b"", 30.0))

    expected = Outcome.NOT_APPLIED if outcome == "not-applied" else Outcome.UNKNOWN
    assert failure == Failure(Code.UNAVAILABLE, "server stopped", expected)


async def test_unanswered_batches_are_unknown_if_a_proxy_refuses_the_running_stream() -> None:
    async def credentials_expire(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        async for _ in requests:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "expired")

    async with stream_to(credentials_expire) as stream:
        failure = await failure_of(stream.call(b"", 30.0))

    assert (failure.code, failure.outcome) == (Code.UNAUTHENTICATED, Outcome.UNKNOWN)


@pytest.mark.long
async def test_unanswered_batches_are_unknown_if_the_server_gives_no_outcome() -> None:
    async def returns(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        async for _ in requests:
            break

    async with stream_to(returns) as stream:
        failure = await failure_of(stream.call(b"", 30.0))

    assert failure == Failure(Code.UNAVAILABLE, "the server closed the call", Outcome.UNKNOWN)


async def test_a_malformed_frame_of_the_server_ends_the_stream() -> None:
    async def nonsense(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        async for _ in requests:
            await context.write(b"\x0b")

    async with stream_to(nonsense) as stream:
        failure = await failure_of(stream.call(b"", 30.0))
        assert not stream.is_open

    assert (failure.code, failure.outcome) == (Code.INTERNAL, Outcome.UNKNOWN)
    assert "sent a malformed response" in failure.message


async def test_an_idle_batch_stream_is_closed_cleanly() -> None:
    ends: list[str] = []

    async def attentive(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        try:
            async for raw in requests:
                await answer(context, raw)
            ends.append("in good order")
        except asyncio.CancelledError:
            ends.append("cancelled")
            raise

    async with stream_to(attentive) as stream:
        await stream.call(b"", WAIT_S)
        stream.close()

        await eventually(lambda: ends)
    assert ends == ["in good order"]


@pytest.mark.long
async def test_batches_not_yet_sent_are_dropped_when_the_stream_closes() -> None:
    arrived: list[bytes] = []

    async def hesitant(requests: AsyncIterator[bytes], context: Any) -> None:
        arrived.extend([raw async for raw in requests])

    async with stream_to(hesitant) as stream:
        call = asyncio.create_task(failure_of(stream.call(b"", WAIT_S)))
        await asyncio.sleep(0)  # It waits for the server to accept the stream.
        stream.close()

        assert (await call).outcome is Outcome.NOT_APPLIED
    assert not arrived


async def test_closing_a_batch_stream_fails_its_batches() -> None:
    async def silent(requests: AsyncIterator[bytes], context: Any) -> None:
        await take(context)
        async for _ in requests:
            arrived.set()

    arrived = asyncio.Event()
    before = asyncio.all_tasks()
    async with stream_to(silent) as stream:
        call = asyncio.create_task(failure_of(stream.call(b"", 30.0)))
        await arrived.wait()
        stream.close()
        failure = await call
        stream.close()

    assert (failure.code, failure.outcome) == (Code.CANCELLED, Outcome.UNKNOWN)
    await eventually(lambda: asyncio.all_tasks() <= before | {asyncio.current_task()})  # type: ignore[operator]
