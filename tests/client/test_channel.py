"""A single connection of the client, to real gRPC servers and to scripted ones."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest
import uvloop

from raftkv.client.transport import channel as channel_module
from raftkv.client.transport.channel import Channel
from raftkv.errors import Code
from raftkv.net.blocking_channel import Channel as BlockingChannel
from raftkv.net.client_tls import ClientTls
from raftkv.net.grpc_status import CallEnded, End, NotConnected
from raftkv.net.http2 import frames
from raftkv.net.http2.errors import ErrorCode
from raftkv.net.http2.hpack import encode
from tests.support import WAIT_S, eventually, free_port
from tests.tls.certificates import Authority

MEGABYTE = 1 << 20
ECHO = "/test.Echo/Echo"


@asynccontextmanager
async def connected(address: str) -> AsyncIterator[Channel]:
    channel = await Channel.connect(address, None)
    try:
        yield channel
    finally:
        await channel.close()


@asynccontextmanager
async def echo() -> AsyncIterator[Channel]:
    """A channel to a server that returns its requests, a hundred times on a stream, or fails as requested."""

    async def unary(request: bytes, context: Any) -> bytes:
        if request == b"fail":
            await context.abort(grpc.StatusCode.NOT_FOUND, "größer: 100 %", (("raftkv-outcome", "not-applied"),))
        return request + dict(context.invocation_metadata()).get("mark", "").encode()

    async def stream(requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
        async for request in requests:
            for _ in range(100):
                yield request

    server = grpc.aio.server(options=[("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)])
    handlers = {
        "Echo": grpc.unary_unary_rpc_method_handler(unary),
        "Many": grpc.stream_stream_rpc_method_handler(stream),
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Echo", handlers),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with connected(f"127.0.0.1:{port}") as channel:
        yield channel
    await server.stop(None)


@asynccontextmanager
async def saying(answer: bytes | Callable[[], bytes]) -> AsyncIterator[Channel]:
    """A channel to a server that sends its settings, and these bytes as the answer to the first request."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(frames.settings({}))
        seen = b""
        while b"Echo" not in seen and (chunk := await reader.read(65536)):
            seen += chunk
        writer.write(answer() if callable(answer) else answer)
        await reader.read()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with connected(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") as channel:
        yield channel
    server.close()
    await server.wait_closed()


async def end_of(channel: Channel) -> End:
    with pytest.raises(CallEnded) as caught:
        await channel.ask("/test.Echo/Echo", b"x", WAIT_S)
    return caught.value.end


@pytest.mark.long
@pytest.mark.parametrize("size", [0, 1, 65_536, 10 * MEGABYTE])
async def test_grpc_messages_of_any_size_are_sent_and_received(size: int) -> None:
    async with echo() as channel:
        assert await channel.ask(ECHO, bytes(size), WAIT_S, metadata=(("mark", "!"),)) == bytes(size) + b"!"
        assert not channel._connection.streams


async def test_a_grpc_error_has_its_text_and_the_outcome_of_the_write() -> None:
    async with echo() as channel:
        with pytest.raises(CallEnded) as caught:
            await channel.ask(ECHO, b"fail", WAIT_S)

    assert caught.value.end == End(Code.NOT_FOUND, "größer: 100 %", "not-applied")


@pytest.mark.long
async def test_a_stream_sends_no_more_than_its_reader_has_room_for() -> None:
    async with echo() as channel:
        call = channel.begin("/test.Echo/Many")
        call.send_message(bytes(MEGABYTE // 4))
        await eventually(lambda: call._unread_bytes > 0)
        other = await channel.ask(ECHO, b"goes on", WAIT_S)
        held = call._unread_bytes
        call.finish()
        count = 0
        while await call.read() is not None:
            count += 1

    assert other == b"goes on"
    assert held <= 2 * MEGABYTE
    assert count == 100


async def test_a_cancelled_call_ends_its_reader() -> None:
    async with echo() as channel:
        call = channel.begin("/test.Echo/Many")
        call.cancel()

        with pytest.raises(CallEnded, match="cancelled"):
            await call.read()
        assert not channel._connection.streams


HEADERS_ONLY = frames.END_HEADERS | frames.END_STREAM
REFUSED = End(Code.UNAVAILABLE, "the server takes no more calls", was_refused=True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("answer", "end"),
    [
        (frames.reset(1, ErrorCode.REFUSED_STREAM), REFUSED),
        (frames.goaway(0, ErrorCode.NO_ERROR), REFUSED),
        (frames.reset(1, ErrorCode.CANCEL), End(Code.UNAVAILABLE, "the server closed the call")),
        (frames.reset(1, ErrorCode.INTERNAL_ERROR), End(Code.UNAVAILABLE, "the server broke the call off")),
        (frames.reset(1, ErrorCode.PROTOCOL_ERROR), End(Code.INTERNAL, "the server broke the call off with code 1")),
        (
            frames.frame(frames.HEADERS, HEADERS_ONLY, 1, encode([(b":status", b"503")])),
            End(Code.UNAVAILABLE, "Received http2 header with status: 503"),
        ),
        (
            frames.frame(frames.HEADERS, HEADERS_ONLY, 1, encode([(b":status", b"200")])),
            End(Code.INTERNAL, "the server ended the call without a status"),
        ),
        (b"no frame of HTTP/2", End(Code.UNAVAILABLE, "the server broke HTTP/2: ")),
    ],
)
async def test_a_call_without_a_response_reports_the_reason(answer: bytes, end: End) -> None:
    async with saying(answer) as channel:
        found = await end_of(channel)

    assert (found.code, found.was_refused) == (end.code, end.was_refused)
    assert found.message.startswith(end.message)


async def test_a_channel_to_a_closing_server_gets_no_new_calls() -> None:
    async with saying(frames.goaway(2**31 - 1, ErrorCode.NO_ERROR)) as channel:
        channel.begin(ECHO)
        await eventually(lambda: not channel.is_open)


@pytest.mark.long
async def test_a_server_that_does_not_answer_a_ping_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel_module, "ASK_AFTER_S", 0.1)
    monkeypatch.setattr(channel_module, "SIGN_S", 0.1)
    async with saying(b"") as channel:
        assert await end_of(channel) == End(Code.UNAVAILABLE, "the server does not respond to a ping")
        assert not channel.is_open


@pytest.mark.long
async def test_an_abandoned_connection_attempt_logs_no_error() -> None:
    """The attempt is cancelled at various moments."""
    complaints: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: complaints.append(context))
    callers: list[asyncio.StreamWriter] = []

    async def say_nothing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        callers.append(writer)
        with contextlib.suppress(ConnectionResetError):
            await reader.read()
        writer.close()

    silent = await asyncio.start_server(say_nothing, "127.0.0.1", 0)
    for turns in range(12):
        connecting = asyncio.create_task(Channel.connect(f"127.0.0.1:{silent.sockets[0].getsockname()[1]}", None))
        for _ in range(turns):
            await asyncio.sleep(0)
        connecting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await connecting
        del connecting
        gc.collect()
    await eventually(lambda: all(caller.is_closing() for caller in callers))
    silent.close()
    assert callers
    assert not complaints


@pytest.mark.parametrize("turns", range(12))
def test_a_connection_attempt_on_uvloop_ends_whenever_it_is_cancelled(turns: int) -> None:
    """Closing a client waits for its attempts. A joining node closes two before it starts."""

    async def has_ended(port: int) -> bool:
        connecting = asyncio.create_task(Channel.connect(f"127.0.0.1:{port}", None))
        for _ in range(turns):
            await asyncio.sleep(0)
        connecting.cancel()
        await asyncio.wait([connecting], timeout=WAIT_S)
        return connecting.cancelled()

    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert uvloop.run(has_ended(silent.getsockname()[1]))


@pytest.mark.parametrize("server_end", ["abort", "close", "none"])
async def test_a_tls_channel_can_be_closed_twice_also_after_its_server_has_ended_it(tmp_path, server_end):
    authority, writers = Authority(tmp_path), []
    issued = authority.issue("server", "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(issued.cert, issued.key)
    context.set_alpn_protocols(["h2"])

    def greet(_, writer):
        writers.append(writer)  # Without a reference, it would close its connection.
        writer.write(frames.settings({}))

    async with await asyncio.start_server(greet, "127.0.0.1", 0, ssl=context) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        channel = await Channel.connect(url, ClientTls(ca_cert=authority.cert))
        if server_end != "none":
            getattr(writers[0].transport, server_end)()
            await eventually(lambda: not channel.is_open)

        await channel.close()
        await channel.close()

        await eventually(writers[0].is_closing)
        assert not channel.is_open


async def test_a_refused_connection_is_reported() -> None:
    with pytest.raises(NotConnected, match=r"^connection refused$"):
        await Channel.connect(f"127.0.0.1:{free_port()}", None)


@pytest.mark.long
@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "it does not speak HTTP/2: it sent 'HTTP/1.1 400 Bad Request'"),
        (b"SSH-2.0-OpenSSH\r\n", "it does not speak HTTP/2: it sent 'SSH-2.0-OpenSSH'"),
        (b"\x15\x03\x01\x00\x02\x02\x46", "it wants TLS (https://)"),
        (
            frames.settings({frames.Setting.MAX_FRAME_SIZE: 1}),
            "the server broke HTTP/2: invalid SETTINGS_MAX_FRAME_SIZE",
        ),
        (b"", "it closed the connection at once: it wants TLS"),
    ],
)
async def test_a_server_without_http2_is_reported_with_its_response(answer: bytes, reason: str) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(answer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    with pytest.raises(NotConnected) as caught:
        await Channel.connect(address, None)
    with pytest.raises(NotConnected) as of_commands:
        await asyncio.to_thread(BlockingChannel, address, None, timeout_s=WAIT_S)

    server.close()
    assert str(caught.value).startswith(reason)
    assert str(of_commands.value) == str(caught.value)


@pytest.mark.parametrize(
    "connect",
    [
        lambda address: Channel.connect(address, None),
        lambda address: asyncio.to_thread(BlockingChannel, address, None, timeout_s=WAIT_S),
    ],
    ids=["library", "commands"],
)
async def test_a_server_that_breaks_http2_is_told_so(connect: Callable[[str], Awaitable[object]]) -> None:
    """RFC 9113 section 5.4.1."""
    received: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(frames.settings({}) + frames.frame(frames.PING, 0, 1, bytes(8)))
        received.set_result(await reader.read())
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    with pytest.raises(NotConnected, match="broke HTTP/2"):
        await connect(address)

    goaway = frames.frame(frames.GOAWAY, 0, 0, frames.two_numbers.pack(0, ErrorCode.PROTOCOL_ERROR))
    assert goaway[3:] in await received
    server.close()
