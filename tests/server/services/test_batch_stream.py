"""A stream of batches: the order of responses, the batches in progress, and its end. The contents of batches do not
matter here.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from raftkv.errors import STOPPED, InvalidArgument, Outcome, RequestError, Unavailable
from raftkv.net.listeners.listener import Listener
from raftkv.node.health.serving import Serving
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.server.calls import dispatch
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Services
from raftkv.server.services.batch_stream import (
    IN_FLIGHT_MAX,
    STREAMS_PER_CONNECTION_MAX,
    TOO_MANY_STREAMS,
    BatchStreams,
)
from tests.server.gates import anonymous_context, disabled_authenticator
from tests.server.http2_client import speaking_http2
from tests.support import eventually, free_port

HOLD_S = 7.0
REQUEST_BYTES_MAX = 1 << 20


class Work:
    """Executes batches on request: each has a name, and waits until it is allowed.

    Attributes:
        begun: batches with the time that they may wait, in order of arrival.
        cancelled: batches whose callers have given up.
        allowed: names of batches that need not wait.
        answer_bytes: size of every response.
        refusal: exception that is raised instead of a response.
    """

    def __init__(self) -> None:
        self.begun: dict[bytes, float] = {}
        self.cancelled: list[bytes] = []
        self.allowed: set[bytes] = set()
        self.answer_bytes = 0
        self.refusal: RequestError | None = None
        self._news = asyncio.Condition()

    async def allow(self, *names: bytes) -> None:
        async with self._news:
            self.allowed.update(names)
            self._news.notify_all()

    async def __call__(self, batch: bytes, context: Context) -> list[bytes]:
        self.begun[batch] = context.timeout_s
        try:
            async with self._news:
                await self._news.wait_for(lambda: batch in self.allowed or b"all" in self.allowed)
        except asyncio.CancelledError:
            self.cancelled.append(batch)
            raise
        if self.refusal is not None:
            raise self.refusal
        kv = {"value": bytes(self.answer_bytes)}
        answer = store_pb2.Answer(range=rpc_pb2.RangeResponse(kvs=[kv]))  # type: ignore[list-item]
        return [store_pb2.BatchResponse(answers=[answer]).SerializeToString()]


class Client:
    """The client's end of a stream."""

    def __init__(self, call: Any) -> None:
        self.call = call

    async def send(self, number: int, batch: bytes, hold_ms: int = 1000) -> None:
        frame = store_pb2.NumberedRequest(number=number, batch=batch, hold_ms=hold_ms)
        await self.call.write(frame.SerializeToString())

    async def next(self) -> store_pb2.NumberedResponse:
        return store_pb2.NumberedResponse.FromString(await self.call.read())

    async def ending(self) -> tuple[grpc.StatusCode, str, str | None]:
        """Read to the end. Returns the status, its text, and the outcome of unanswered batches."""
        try:
            while await self.call.read() is not grpc.aio.EOF:
                pass
        except grpc.aio.AioRpcError:
            pass
        trailing = dict(await self.call.trailing_metadata())
        return await self.call.code(), await self.call.details(), trailing.get("raftkv-outcome")


@asynccontextmanager
async def serving(work: Work, address: str = "") -> AsyncIterator[tuple[Listener, BatchStreams, grpc.aio.Channel]]:
    """A server for batches without a node, and a channel to it."""
    node: Any = SimpleNamespace(serving=Serving(timeout_s=1.0))
    batches = BatchStreams(work)
    rpcs = Services(
        node, {}, authenticator=disabled_authenticator(node), streams={paths.BATCHES: batches.serve}, timeout_s=HOLD_S
    ).rpcs
    address = address or f"127.0.0.1:{free_port()}"
    listener = Listener([f"http://{address}"], flag="--test", rpcs=rpcs, message_bytes_max=REQUEST_BYTES_MAX)
    listener.bind()
    await listener.open()
    async with grpc.aio.insecure_channel(address) as channel:
        yield listener, batches, channel
    await listener.close(0.0)


async def open_stream(channel: grpc.aio.Channel) -> Client:
    client = Client(channel.stream_stream(paths.BATCHES)())
    assert await client.next() == store_pb2.NumberedResponse(), "the server takes the stream"
    return client


@asynccontextmanager
async def stream_of(work: Work) -> AsyncIterator[Client]:
    async with serving(work) as (_, _, channel):
        yield await open_stream(channel)


# Answers


async def test_each_batch_on_a_stream_is_answered_as_soon_as_it_is_done() -> None:
    work = Work()
    async with stream_of(work) as client:
        for number, name in enumerate((b"a", b"b", b"c"), start=1):
            await client.send(number, name)
        for number, name in ((2, b"b"), (3, b"c"), (1, b"a")):
            await work.allow(name)
            answer = await client.next()
            assert (answer.number, answer.WhichOneof("result")) == (number, "response")


async def test_a_refused_batch_does_not_end_its_stream() -> None:
    work = Work()
    work.refusal = InvalidArgument("raftkv: too many")
    async with stream_of(work) as client:
        await client.send(1, b"refused")
        await client.send(2, b"fine")
        await work.allow(b"refused")
        refused = await client.next()
        work.refusal = None
        await work.allow(b"fine")
        fine = await client.next()

    failure = store_pb2.Failure(code=3, message="raftkv: too many", outcome=store_pb2.Failure.NOT_APPLIED)
    assert refused == store_pb2.NumberedResponse(number=1, failure=failure)
    assert (fine.number, fine.WhichOneof("result")) == (2, "response")


async def test_a_malformed_frame_ends_the_stream_after_earlier_batches() -> None:
    work = Work()
    async with stream_of(work) as client:
        await client.send(1, b"good")
        await client.call.write(b"\x0b" * 100)
        await client.send(2, b"behind it")
        await eventually(lambda: b"good" in work.begun)
        await work.allow(b"good")

        assert (await client.next()).number == 1
        code, text, outcome = await client.ending()

    assert (code, outcome) == (grpc.StatusCode.INTERNAL, "not-applied")
    assert text.startswith("grpc: error unmarshalling request: ")
    assert list(work.begun) == [b"good"]


async def test_the_time_a_batch_may_wait_is_limited(monkeypatch) -> None:
    monkeypatch.setattr("raftkv.server.calls.context.time", SimpleNamespace(monotonic=lambda: 100.0))
    work = Work()
    await work.allow(b"all")
    async with stream_of(work) as client:
        for number, hold_ms in enumerate((0, 1, 1000, 2**32 - 1), start=1):
            await client.send(number, b"%d" % hold_ms, hold_ms)
            assert (await client.next()).number == number

    assert work.begun == {
        b"0": pytest.approx(HOLD_S),
        b"1": pytest.approx(0.00075),
        b"1000": pytest.approx(0.98),
        b"%d" % (2**32 - 1): pytest.approx(86_400.0),
    }


async def test_an_unexpected_exception_ends_the_stream_of_batches() -> None:
    work = Work()

    async def fails(batch: bytes, context: Context) -> list[bytes]:
        if batch == b"bug":
            raise KeyError("a bug")
        return await work(batch, context)

    async with stream_of(fails) as client:  # type: ignore[arg-type]
        await client.send(1, b"waits")
        await client.send(2, b"bug")
        code, _, outcome = await client.ending()

    assert (code, outcome) == (grpc.StatusCode.UNKNOWN, "unknown")
    assert work.cancelled == [b"waits"]


# Bounds


async def test_the_number_of_batches_in_progress_on_a_stream_is_limited() -> None:
    work = Work()
    async with stream_of(work) as client:
        for number in range(IN_FLIGHT_MAX + 2):
            await client.send(number, b"%d" % number)
        await eventually(lambda: len(work.begun) == IN_FLIGHT_MAX)
        await work.allow(b"7")
        assert (await client.next()).number == 7
        await eventually(lambda: len(work.begun) == IN_FLIGHT_MAX + 1)
        await work.allow(b"all")
        numbers = {7} | {(await client.next()).number for _ in range(IN_FLIGHT_MAX + 1)}

    assert numbers == set(range(IN_FLIGHT_MAX + 2))


@pytest.mark.long
async def test_a_client_that_reads_a_long_response_slowly_stays_connected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "STALLED_S", 1.0)
    work, address = Work(), f"127.0.0.1:{free_port()}"
    work.answer_bytes, work.allowed = 2 << 20, {b"all"}

    def read_slowly() -> list[str]:
        with speaking_http2(address, window_bytes=65_535) as client:
            client.ask_often(paths.BATCHES, store_pb2.NumberedRequest(number=1).SerializeToString(), 1)
            while not client.statuses:
                client.read()
                time.sleep(0.05)  # A link of about 1 MB/s.
            return list(client.statuses.values())

    async with serving(work, address):
        assert await asyncio.to_thread(read_slowly) == ["0"]


@pytest.mark.long
async def test_a_client_that_never_reads_its_batch_responses_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "STALLED_S", 0.2)
    work = Work()
    work.answer_bytes = 1 << 20
    async with serving(work) as (_, _, channel):
        client, other = await open_stream(channel), await open_stream(channel)
        await work.allow(b"another", *(b"%d" % number for number in range(1000)))
        await client.send(1000, b"waits")

        async def send_for_ever() -> None:
            for number in range(1000):
                await client.send(number, b"%d" % number)

        sending = asyncio.create_task(send_for_ever())
        await eventually(lambda: work.cancelled == [b"waits"])

        begun = len(work.begun)
        assert begun < 200, "no more was carried out than the connection holds answers for"
        await other.send(1, b"another")
        assert (await other.next()).number == 1
        code, _, outcome = await client.ending()
        assert code is not grpc.StatusCode.OK
        assert outcome != "not-applied", "it was read, and its answers were thrown away"
        await asyncio.gather(
            sending, return_exceptions=True
        )  # It failed, unless the buffers held everything that it had to send.
        assert len(work.begun) == begun + 1


async def test_the_number_of_batch_streams_per_connection_is_limited() -> None:
    async with serving(Work()) as (_, _, channel):
        streams = [await open_stream(channel) for _ in range(STREAMS_PER_CONNECTION_MAX)]

        refused = Client(channel.stream_stream(paths.BATCHES)())

        assert await refused.ending() == (
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            TOO_MANY_STREAMS.format(count=STREAMS_PER_CONNECTION_MAX),
            "not-applied",
        )
        await streams[0].call.done_writing()
        assert (await streams[0].ending())[0] is grpc.StatusCode.OK
        await open_stream(channel)


async def test_an_oversized_frame_ends_only_its_own_stream() -> None:
    work = Work()
    await work.allow(b"all")
    async with serving(work) as (_, _, channel):
        client, other = await open_stream(channel), await open_stream(channel)
        await client.send(1, bytes(REQUEST_BYTES_MAX + 1))
        code, text, _ = await client.ending()
        await other.send(1, b"fine")
        assert (await other.next()).number == 1

    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert "larger than max" in text
    assert list(work.begun) == [b"fine"]


# The end


async def test_batches_are_cancelled_when_their_client_disconnects() -> None:
    work = Work()
    async with stream_of(work) as client:
        await client.send(1, b"a")
        await client.send(2, b"b")
        await eventually(lambda: len(work.begun) == 2)
        client.call.cancel()
        await eventually(lambda: sorted(work.cancelled) == [b"a", b"b"])


async def test_a_half_closed_stream_still_gets_all_its_responses() -> None:
    work = Work()
    async with stream_of(work) as client:
        await client.send(1, b"a")
        await client.send(2, b"b")
        await client.call.done_writing()
        await eventually(lambda: len(work.begun) == 2)
        await work.allow(b"all")
        assert {(await client.next()).number, (await client.next()).number} == {1, 2}
        assert await client.ending() == (grpc.StatusCode.OK, "", None)


async def test_a_stopping_server_answers_accepted_batches_and_refuses_others() -> None:
    work = Work()
    async with serving(work) as (listener, batches, channel):
        client, idle = await open_stream(channel), await open_stream(channel)
        await client.send(1, b"under way")
        await eventually(lambda: b"under way" in work.begun)
        batches.stop()

        assert await idle.ending() == (grpc.StatusCode.UNAVAILABLE, STOPPED, "not-applied")
        await work.allow(b"under way")
        assert (await client.next()).number == 1
        assert await client.ending() == (grpc.StatusCode.UNAVAILABLE, STOPPED, "not-applied")
        await asyncio.wait_for(listener.close(60.0), 30.0)


@pytest.mark.long
async def test_a_closing_port_waits_for_the_last_batch() -> None:
    work = Work()
    async with serving(work) as (listener, batches, channel):
        client = await open_stream(channel)
        await client.send(1, b"under way")
        await eventually(lambda: b"under way" in work.begun)
        stopping = asyncio.create_task(listener.close(60.0))
        batches.stop()
        await asyncio.wait([stopping], timeout=0.05)
        await work.allow(b"under way")

        assert (await client.next()).number == 1
        assert await client.ending() == (grpc.StatusCode.UNAVAILABLE, STOPPED, "not-applied")
        await asyncio.wait_for(stopping, 30.0)


async def test_a_server_that_stops_while_a_stream_opens_ends_it() -> None:
    batches = BatchStreams(Work())

    class Caller:
        connection_name, deadline, identity, metadata = "somebody", None, None, ()

        async def write(self, _message: bytes) -> None:
            batches.stop()

    async def silence() -> AsyncIterator[bytes]:
        await asyncio.Event().wait()
        yield b""

    with pytest.raises(Unavailable, match=STOPPED) as caught:
        await asyncio.wait_for(batches.serve(silence(), Caller(), anonymous_context(HOLD_S)), 30.0)

    assert caught.value.outcome is Outcome.NOT_APPLIED


async def test_responses_that_wait_for_a_paused_client_have_a_weight_until_it_reads() -> None:
    work, is_reading = Work(), asyncio.Event()
    work.answer_bytes = 30_000
    await work.allow(b"all")
    batches = BatchStreams(work)

    class Caller:
        connection_name, deadline, identity, metadata = "paused", None, None, ()

        async def write(self, message: bytes, **_options: float) -> None:
            if message:
                await is_reading.wait()

    async def requests() -> AsyncIterator[bytes]:
        for number in range(1, 12):
            yield store_pb2.NumberedRequest(number=number).SerializeToString()

    stream = asyncio.create_task(batches.serve(requests(), Caller(), anonymous_context(HOLD_S)))
    await eventually(lambda: batches.kept_bytes("paused") >= 300_000)
    assert batches.kept_bytes("other") == 0
    is_reading.set()
    await asyncio.wait_for(stream, 30.0)

    assert batches.kept_bytes("paused") == 0


async def test_a_stopping_server_refuses_new_batch_streams() -> None:
    async with serving(Work()) as (_, batches, channel):
        batches.stop()
        client = Client(channel.stream_stream(paths.BATCHES)())

        assert await client.ending() == (grpc.StatusCode.UNAVAILABLE, STOPPED, "not-applied")
