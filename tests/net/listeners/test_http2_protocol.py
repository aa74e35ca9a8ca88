"""HTTP/2 on a connection of the event loop, also with clients that disconnect at unfavourable moments."""

from __future__ import annotations

import asyncio
import gc
import gzip
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

import hpack
import pytest
from hyperframe.frame import HeadersFrame

from raftkv.errors import Code
from raftkv.net.grpc_messages import framed, prefix
from raftkv.net.http2 import ErrorCode, frames
from raftkv.net.http2.hpack import encode
from raftkv.net.listeners.call import Call
from raftkv.net.listeners.exchange import Answer, Exchange
from raftkv.net.listeners.grpc_call import UNREAD_BYTES_MAX
from raftkv.net.listeners.http2_protocol import Http2Protocol
from raftkv.net.listeners.rpc import MethodCounts, PendingCall, Rpc
from raftkv.pb.services import Method, methods
from tests.net.http2.raw_frames import frames_of
from tests.support import eventually

PUT = methods()["etcdserverpb.KV"]["Put"]
WATCH = methods()["etcdserverpb.Watch"]["Watch"]
MESSAGE_BYTES_MAX = 1 << 20
GRPC = b"application/grpc"
EXPECT = (b"expect", b"100-continue")


async def run_pending_callbacks() -> None:
    """Let the event loop run all scheduled callbacks."""
    for _ in range(3):
        await asyncio.sleep(0)


async def answer_nothing(_exchange: Exchange) -> None:
    """For tests without requests."""


class Wire(asyncio.Transport):
    """A transport that fails if something is written after its end, as uvloop's transports do."""

    def __init__(self) -> None:
        super().__init__()
        self.said = b""
        self.has_gone = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        assert not self.has_gone, "written to a connection that is gone"
        self.said += data

    def is_closing(self) -> bool:
        return self.has_gone


def port(wire: Wire | None = None, answer: Answer = answer_nothing, **serve: Any) -> Http2Protocol:
    """An open connection of a client, with one method."""
    method = WATCH if "streaming" in serve else PUT
    rpcs = {method.path: Rpc(method=method, counts=MethodCounts(), **serve)} if serve else {}
    protocol = Http2Protocol(rpcs, answer, message_bytes_max=MESSAGE_BYTES_MAX)
    protocol.connection_made(wire or Wire())
    protocol.data_received(frames.PREFACE + frames.settings({}))
    return protocol


def headers_in(said: bytes) -> list[dict[str, str]]:
    """Each header block that the server has sent."""
    return [dict(hpack.Decoder().decode(frame.data)) for frame in frames_of(said) if isinstance(frame, HeadersFrame)]


async def answered(*fields: tuple[bytes, bytes], answer: Answer = answer_nothing, **serve: Any) -> list[dict[str, str]]:
    """The header blocks in response to a request's headers, whose body is not sent."""
    wire = Wire()
    protocol = port(wire, answer, **serve)
    named = {b":method": b"POST", b":scheme": b"http", b":path": b"/", b"content-type": GRPC, **dict(fields)}
    protocol.data_received(frames.frame(frames.HEADERS, frames.END_HEADERS, 1, encode(named.items())))
    await run_pending_callbacks()
    return headers_in(wire.said)


def call(method: Method, number: int, *fields: tuple[bytes, bytes]) -> bytes:
    """The headers of a call."""
    named = [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", method.path.encode()),
        (b"content-type", b"application/grpc"),
        *fields,
    ]
    return frames.frame(frames.HEADERS, frames.END_HEADERS, number, encode(named))


def in_frames(number: int, message: bytes, size: int) -> bytes:
    """A complete body in frames of this size."""
    pieces = [message[start : start + size] for start in range(0, len(message), size)]
    return b"".join(frames.frame(frames.DATA, 0, number, piece) for piece in pieces) + frames.frame(
        frames.DATA, frames.END_STREAM, number
    )


@pytest.mark.parametrize("size", [1, 4, 100, 16_384])
async def test_a_grpc_message_may_be_split_into_any_frames(size: int) -> None:
    seen = []

    async def serve(request: bytes, _call: Call) -> bytes:
        seen.append(request)
        return b""

    protocol = port(unary=serve)
    message = bytes(range(256)) * 40
    protocol.data_received(call(PUT, 1) + in_frames(1, framed(message), size))
    await run_pending_callbacks()

    assert seen == [message]


@pytest.mark.parametrize(
    ("fields", "host"),
    [
        ([(b":authority", b"a.example"), (b"host", b"127.0.0.1")], ["a.example"]),
        ([(b"host", b"127.0.0.1")], ["127.0.0.1"]),
    ],
    ids=["with an authority", "without an authority"],
)
async def test_the_http2_authority_replaces_the_host_header(fields: list[tuple[bytes, bytes]], host: list[str]) -> None:
    seen: list[Exchange] = []

    async def answer(exchange: Exchange) -> None:
        seen.append(exchange)

    protocol = Http2Protocol({}, answer, message_bytes_max=0)
    protocol.connection_made(Wire())
    headers = encode([(b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/"), *fields])
    ends = frames.END_HEADERS | frames.END_STREAM
    protocol.data_received(frames.PREFACE + frames.settings({}) + frames.frame(frames.HEADERS, ends, 1, headers))
    await run_pending_callbacks()

    assert [value for name, value in seen[0].headers if name == "host"] == host


@contextmanager
def little_memory() -> Iterator[None]:
    """Asserts that the block leaves less than ten megabytes of memory in use."""
    tracemalloc.start()
    try:
        yield
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < 10 << 20


async def test_a_compressed_grpc_message_is_decompressed_when_it_is_read() -> None:
    may_take, taken = asyncio.Event(), []

    async def serve(requests: AsyncIterator[bytes], _call: Call) -> None:
        await may_take.wait()
        taken.extend([len(request) async for request in requests])

    protocol = port(streaming=serve)
    packed = gzip.compress(bytes(MESSAGE_BYTES_MAX))
    body = (prefix.pack(1, len(packed)) + packed) * 50
    with little_memory():
        protocol.data_received(call(WATCH, 1, (b"grpc-encoding", b"gzip")) + in_frames(1, body, 16_384))
        await run_pending_callbacks()
    may_take.set()
    await eventually(lambda: taken)

    assert taken == 50 * [MESSAGE_BYTES_MAX]


async def test_a_cancelled_grpc_call_releases_its_memory() -> None:
    async def serve(_request: bytes, _call: Call) -> bytes:
        return bytes(UNREAD_BYTES_MAX + 1)

    protocol = port(unary=serve)
    protocol.data_received(frames.settings({frames.Setting.INITIAL_WINDOW_SIZE: 0}))
    protocol.data_received(call(PUT, 1) + in_frames(1, framed(b""), 100))
    await run_pending_callbacks()

    with little_memory():
        for number in range(3, 103, 2):
            body = in_frames(number, framed(bytes(MESSAGE_BYTES_MAX)), 1 << 17)
            protocol.data_received(call(PUT, number) + body)
            protocol.data_received(frames.reset(number, ErrorCode.CANCEL))
        await run_pending_callbacks()


async def test_unread_requests_of_a_cancelled_stream_are_freed_without_a_garbage_collection() -> None:
    async def serve(_requests: AsyncIterator[bytes], _call: Call) -> None:
        await asyncio.Event().wait()

    protocol = port(streaming=serve)
    body = framed(bytes(MESSAGE_BYTES_MAX // 2))
    gc.disable()
    try:
        with little_memory():
            for number in range(1, 101, 2):
                protocol.data_received(call(WATCH, number) + in_frames(number, body, 1 << 17))
                await run_pending_callbacks()
                protocol.data_received(frames.reset(number, ErrorCode.CANCEL))
            await run_pending_callbacks()
    finally:
        gc.enable()


async def test_repeated_calls_of_an_unknown_method_leave_nothing_behind():
    protocol = port()

    with little_memory():
        for number in range(1, 101, 2):
            protocol.data_received(call(PUT, number) + in_frames(number, framed(bytes(MESSAGE_BYTES_MAX)), 1 << 17))
            await run_pending_callbacks()


async def waiting_calls(wire: Wire, count: int) -> list[PendingCall]:
    """Unary calls on one connection that wait for their responses."""
    calls: list[PendingCall] = []
    protocol = port(wire, grouped=lambda _, pending: not calls.append(pending))
    for number in range(1, 2 * count, 2):
        protocol.data_received(call(PUT, number) + in_frames(number, framed(b""), 100))
    await run_pending_callbacks()
    wire.said = b""
    return calls


async def test_the_response_to_the_only_open_call_is_written_at_once() -> None:
    wire = Wire()
    (only,) = await waiting_calls(wire, 1)

    only.answer(b"response")

    assert b"response" in wire.said


async def test_responses_to_simultaneous_calls_are_written_together_and_in_order() -> None:
    wire = Wire()
    first, second = await waiting_calls(wire, 2)

    first.answer(b"first")
    second.answer(b"second")

    assert wire.said == b""
    await run_pending_callbacks()
    assert 0 < wire.said.index(b"first") < wire.said.index(b"second")


async def test_nothing_is_written_to_a_closed_http2_connection() -> None:
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    wire, protocol = Wire(), Http2Protocol({}, answer_nothing, message_bytes_max=0)
    protocol.connection_made(wire)
    await run_pending_callbacks()
    preface = wire.said

    protocol.stop()
    wire.has_gone = True
    protocol.connection_lost(None)
    await run_pending_callbacks()

    assert preface
    assert (wire.said, errors) == (preface, [])


async def answer_body(exchange: Exchange) -> None:
    """Respond with the request's body."""
    await exchange.respond(200, [], await exchange.read())


async def echo(request: bytes, _call: Call) -> bytes:
    return request


async def read_all(requests: AsyncIterator[bytes], _call: Call) -> None:
    async for _ in requests:
        pass


@pytest.mark.parametrize(
    ("path", "serve"),
    [(b"/", {}), (PUT.path.encode(), {"unary": echo}), (WATCH.path.encode(), {"streaming": read_all})],
    ids=["plain HTTP", "a unary call", "a stream"],
)
async def test_an_http2_client_that_expects_100_continue_gets_it(path: bytes, serve: dict[str, Any]) -> None:
    content_type = (b"content-type", GRPC if serve else b"application/json")

    heads = await answered((b":path", path), EXPECT, content_type, answer=answer_body, **serve)

    assert heads == [{":status": "100"}]


async def test_an_http2_request_can_be_refused_without_100_continue() -> None:
    async def refuse(exchange: Exchange) -> None:
        await exchange.respond(403, [])

    (head,) = await answered((b"content-type", b"text/plain"), EXPECT, answer=refuse)

    assert head[":status"] == "403"


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        ([(b"content-type", b"application/grpc-web")], "415"),
        ([(b"content-type", b"application/grpc-web-text+proto")], "415"),
        ([(b"content-type", b"application/json"), (b":path", PUT.path.encode())], "415"),
        ([(b"content-type", b"Application/gRPC+proto"), (b":path", PUT.path.encode())], None),
    ],
)
async def test_only_requests_with_grpcs_content_type_are_served_as_grpc(
    fields: list[tuple[bytes, bytes]], status: str | None
) -> None:
    heads = await answered(*fields, EXPECT, unary=echo)

    assert [head[":status"] for head in heads] == [status or "100"]


async def test_the_connect_method_is_refused_over_http2_as_over_http1() -> None:
    wire = Wire()
    protocol = port(wire)
    connect = encode([(b":method", b"CONNECT"), (b":authority", b"x:1")])
    protocol.data_received(frames.frame(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1, connect))
    await run_pending_callbacks()

    assert [head[":status"] for head in headers_in(wire.said)] == ["501"]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        (b"grpc-timeout", b"1s"),
        (b"grpc-timeout", b""),
        (b"grpc-timeout", b"123456789m"),
        (b"grpc-timeout", b"-1S"),
        (b"grpc-timeout", b"1.5S"),
        (b"trace-bin", b"no base64!"),
    ],
)
async def test_an_unreadable_grpc_header_ends_the_call_with_an_error(name: bytes, value: bytes) -> None:
    (head,) = await answered((b":path", PUT.path.encode()), (name, value), unary=echo)

    assert head["grpc-status"] == str(int(Code.INTERNAL))
    assert head["grpc-message"].startswith("malformed")


@pytest.mark.parametrize("path", [b"/", b"/a", b"/a/", b"//", b"/etcdserverpb.KV/"])
async def test_the_error_for_an_unknown_method_is_a_valid_field_value(path: bytes) -> None:
    (head,) = await answered((b":path", path), unary=echo)

    assert head["grpc-status"] == str(int(Code.UNIMPLEMENTED))
    assert head["grpc-message"] == head["grpc-message"].strip()


async def test_a_malformed_http2_request_is_reset() -> None:
    wire = Wire()
    protocol = port(wire, unary=echo)

    protocol.data_received(call(PUT, 1, (b"transfer-encoding", b"chunked")))
    await run_pending_callbacks()

    assert wire.said.endswith(frames.reset(1, ErrorCode.PROTOCOL_ERROR))


@pytest.mark.parametrize(("is_alone", "expected"), [(False, [True, False]), (True, [True, True])])
async def test_responses_without_a_wait_are_collected_unless_they_are_alone(is_alone, expected) -> None:
    wire = Wire()
    written = []

    async def serve(_requests: AsyncIterator[bytes], watching: Call) -> None:
        await watching.write(b"created")
        await asyncio.sleep(0)
        for response in (b"first", b"second"):
            assert watching.write_now(response, is_alone=is_alone)
            written.append(response in wire.said)

    protocol = port(wire, streaming=serve)
    protocol.data_received(call(WATCH, 1))
    await eventually(lambda: b"second" in wire.said)

    assert written == expected


async def test_only_the_first_response_is_written_before_the_event_loop_continues() -> None:
    wire = Wire()
    written = []

    async def serve(_requests: AsyncIterator[bytes], watching: Call) -> None:
        for pair in ((b"first", b"second"), (b"third", b"fourth")):
            await asyncio.sleep(0)
            for response in pair:
                await watching.write(response)
                written.append(response in wire.said)

    protocol = port(wire, streaming=serve)
    protocol.data_received(call(WATCH, 1))
    await run_pending_callbacks()
    await run_pending_callbacks()

    assert written == [True, False, True, False]
    assert b"fourth" in wire.said
