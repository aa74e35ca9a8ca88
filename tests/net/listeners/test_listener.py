"""Counters over all connections of a listener, and the end of its connections."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import closing, suppress
from pathlib import Path

import pytest

from raftkv.config import ServerConfig
from raftkv.net.grpc_messages import framed
from raftkv.net.http2 import frames
from raftkv.net.http2.hpack import encode
from raftkv.net.listeners.call import Call
from raftkv.net.listeners.exchange import Exchange
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import MethodCounts, Rpc
from raftkv.net.tls_config import TlsConfig
from raftkv.pb.services import methods
from raftkv.server.certificates import open_tls
from tests.certificate_files import Authority
from tests.support import PROGRAM_S, eventually, free_port

BODY_BYTES = 40 << 20
"""Far more than the sockets' buffers hold."""
UNKNOWN_FRAME = 0xFF
"""A type of frame that servers ignore."""
FIELDS = encode([(b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/"), (b":authority", b"x")])
REQUESTS = {
    "HTTP/1.1": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "HTTP/2": frames.PREFACE
    + frames.settings({frames.Setting.INITIAL_WINDOW_SIZE: frames.WINDOW_LIMIT})
    + frames.window_update(0, frames.WINDOW_LIMIT - frames.WINDOW_DEFAULT)
    + frames.frame(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1, FIELDS),
}


async def answer_at_length(exchange: Exchange) -> None:
    await exchange.respond(200, (), bytes(BODY_BYTES))


@pytest.mark.parametrize("version", REQUESTS)
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_unread_response_bytes_are_counted_until_the_client_disconnects(
    version: str, scheme: str, tmp_path: Path
) -> None:
    ca = Authority(tmp_path)
    certificate, key = ca.issue("server", hosts=["127.0.0.1"])
    port = free_port()
    url = f"{scheme}://127.0.0.1:{port}"
    tls = open_tls(ServerConfig(listen_client_urls=(url,), tls=TlsConfig(cert_file=certificate, key_file=key)))
    listener = Listener([url], flag="--test", answer=answer_at_length, tls=tls)
    listener.bind()
    await listener.open()
    context = ssl.create_default_context(cafile=ca.file) if scheme == "https" else None

    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    writer.write(REQUESTS[version])

    await eventually(lambda: listener.memory.budget.used_bytes > BODY_BYTES // 2)
    writer.transport.abort()
    await eventually(lambda: listener.memory.budget.used_bytes == 0)
    await listener.close(0.0)


async def test_the_unsent_pieces_of_a_grpc_response_are_counted() -> None:
    async def serve(_request: bytes, _call: Call) -> list[bytes]:
        return [bytes(1 << 20)] * 40

    method = methods()["etcdserverpb.KV"]["Put"]
    port = free_port()
    rpcs = {method.path: Rpc(method=method, counts=MethodCounts(), unary=serve)}
    listener = Listener([f"http://127.0.0.1:{port}"], flag="--test", rpcs=rpcs, message_bytes_max=1 << 20)
    listener.bind()
    await listener.open()
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", method.path.encode()), (b":authority", b"x")]
    head = encode([*fields, (b"content-type", b"application/grpc")])

    _, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(frames.PREFACE + frames.settings({}) + frames.frame(frames.HEADERS, frames.END_HEADERS, 1, head))
    writer.write(frames.frame(frames.DATA, frames.END_STREAM, 1, framed(b"")))

    await eventually(lambda: listener.memory.budget.used_bytes > BODY_BYTES // 2)
    writer.transport.abort()
    await eventually(lambda: listener.memory.budget.used_bytes == 0)
    await listener.close(0.0)


async def next_frame(reader: asyncio.StreamReader, kind: int) -> bytes:
    """Read up to the next frame of this type, and return its payload."""
    while True:
        head = await reader.readexactly(frames.HEAD_BYTES)
        payload = await reader.readexactly(int.from_bytes(head[:3], "big"))
        if head[3] == kind:
            return payload


async def test_a_client_that_still_sends_while_the_port_closes_gets_its_last_response() -> None:
    """If the server closed first, its kernel would reset the connection, and the client's next write would fail."""
    may_answer = asyncio.Event()

    async def answer(exchange: Exchange) -> None:
        await may_answer.wait()
        await exchange.respond(200, (), b"last")

    port = free_port()
    listener = Listener([f"http://127.0.0.1:{port}"], flag="--test", answer=answer)
    listener.bind()
    await listener.open()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(REQUESTS["HTTP/2"])
    await next_frame(reader, frames.SETTINGS)
    closing = asyncio.create_task(listener.close(PROGRAM_S))
    writer.write(frames.frame(frames.PING, frames.ACK, 0, await next_frame(reader, frames.PING)))
    await next_frame(reader, frames.GOAWAY)

    may_answer.set()
    writer.write(frames.frame(UNKNOWN_FRAME, 0, 0, bytes(1 << 14)) * (BODY_BYTES >> 14))
    await writer.drain()

    assert await next_frame(reader, frames.DATA) == b"last"
    writer.write(frames.frame(frames.PING, frames.ACK, 0, await next_frame(reader, frames.PING)))
    assert await reader.read() == b""
    await closing
    writer.close()


@pytest.mark.parametrize("state", ["new", "half sent", "used", "in its handshake"])
async def test_a_closing_port_answers_a_request_that_is_on_its_way(state, tmp_path, monkeypatch):
    for module in ("listener", "http1"):
        monkeypatch.setattr(f"raftkv.net.listeners.{module}.LAST_REQUEST_S", PROGRAM_S)
    ca, port, request = Authority(tmp_path), free_port(), REQUESTS["HTTP/1.1"]
    certificate, key = ca.issue("server", hosts=["127.0.0.1"])
    url = f"{'https' if state == 'in its handshake' else 'http'}://127.0.0.1:{port}"
    tls = open_tls(ServerConfig(listen_client_urls=(url,), tls=TlsConfig(cert_file=certificate, key_file=key)))
    listener = Listener([url], flag="--test", answer=lambda exchange: exchange.respond(200, ()), tls=tls)
    listener.bind()
    await listener.open()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    if state == "used":
        writer.write(request)
        await reader.readuntil(b"\r\n\r\n")
    sent = 5 if state == "half sent" else 0
    writer.write(request[:sent])
    await turns()

    closing = asyncio.create_task(listener.close(PROGRAM_S))
    await turns()
    if state == "in its handshake":
        await writer.start_tls(ssl.create_default_context(cafile=ca.file), server_hostname="127.0.0.1")
    writer.write(request[sent:])

    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200")
    assert b"Connection: close" in head
    writer.close()
    await closing


async def turns() -> None:
    """Let the listener handle all that has arrived on the loopback interface."""
    for _ in range(20):
        await asyncio.sleep(0.001)


async def test_connections_beyond_the_limit_are_logged_once(monkeypatch, caplog):
    monkeypatch.setattr("raftkv.net.listeners.listener._connections_max", lambda: 0)
    port = free_port()
    listener = Listener([f"http://127.0.0.1:{port}"], flag="--listen-client-urls")
    listener.bind()
    await listener.open()

    for _ in range(3):
        with suppress(ConnectionError):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                await reader.read()
    await listener.close(0.0)

    assert caplog.text.count("refused a connection") == 1
