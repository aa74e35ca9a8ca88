"""gRPC calls to methods of a test: metadata, errors, cancellation, and idle connections."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.config import ServerConfig, TlsConfig
from raftkv.errors import Code, Outcome, RequestError
from raftkv.net.blocking_channel import Channel
from raftkv.net.grpc_messages import Metadata
from raftkv.net.http2 import ErrorCode
from raftkv.net.listeners import grpc_call, http1, listener, tls_server
from raftkv.net.listeners.call import Call
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import MethodCounts, PendingCall, Rpc
from raftkv.pb.services import methods
from raftkv.server.calls import dispatch
from raftkv.server.certificates import open_tls
from tests.certificate_files import Authority
from tests.server.http2_client import Http2Client, speaking_http2
from tests.support import eventually, free_port

PUT = methods()["etcdserverpb.KV"]["Put"]
WATCH = methods()["etcdserverpb.Watch"]["Watch"]
WAIT_S = 20.0


@asynccontextmanager
async def served(**serve: Any) -> AsyncIterator[tuple[str, grpc.aio.Channel]]:
    """A port with one method, its address, and a channel to it."""
    method = WATCH if "streaming" in serve else PUT
    rpcs = {method.path: Rpc(method=method, counts=MethodCounts(), **serve)}
    address = f"127.0.0.1:{free_port()}"
    port = Listener([f"http://{address}"], flag="--test", rpcs=rpcs, message_bytes_max=1 << 20)
    port.bind()
    await port.open()
    async with grpc.aio.insecure_channel(address) as channel:
        yield address, channel
    await port.close(0.0)


async def echo(request: bytes, _call: Call) -> bytes:
    return request


async def test_a_grpc_method_gets_the_clients_metadata() -> None:
    seen: list[Metadata] = []

    async def serve(request: bytes, call: Call) -> bytes:
        seen.append(call.metadata)
        return request

    sent = (("token", "a b"), ("trace-bin", bytes(range(256))), ("empty-bin", b""), ("token", "c"))
    async with served(unary=serve) as (_, channel):
        await channel.unary_unary(PUT.path)(b"", metadata=sent, timeout=WAIT_S)

    assert sorted(seen[0]) == sorted(sent)


@pytest.mark.parametrize(
    "text", ["100 %", "%41", "größer als 1 µs; 键", "two\r\nlines\t", "", "x" * 5_000, "\U0001f511~ "]
)
async def test_the_text_of_a_grpc_error_arrives_unchanged(text: str) -> None:
    async def serve(_request: bytes, _call: Call) -> bytes:
        raise RequestError(text, code=Code.FAILED_PRECONDITION, outcome=Outcome.NOT_APPLIED)

    async with served(unary=serve) as (_, channel):
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary(PUT.path)(b"", timeout=WAIT_S)

    assert (caught.value.code(), caught.value.details()) == (grpc.StatusCode.FAILED_PRECONDITION, text)
    assert dict(caught.value.trailing_metadata())["raftkv-outcome"] == "not-applied"


@pytest.mark.parametrize("size", [0, 3 << 20])
async def test_a_call_that_is_not_admitted_is_refused_as_not_applied(size: int) -> None:
    decisions = [True, False]

    async with served(unary=echo, admit=lambda _: decisions.pop()) as (_, channel):
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary(PUT.path)(bytes(size), timeout=WAIT_S)
        assert await channel.unary_unary(PUT.path)(b"next", timeout=WAIT_S) == b"next"

    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert dict(caught.value.trailing_metadata())["raftkv-outcome"] == "not-applied"


async def test_a_response_in_pieces_arrives_as_one_message() -> None:
    pieces = [bytes([number]) * 100_000 for number in range(30)]

    async def serve(_request: bytes, _call: Call) -> list[bytes]:
        return list(pieces)

    async with served(unary=serve) as (_, channel):
        call = channel.unary_unary(PUT.path)
        responses = [await call(b"", timeout=WAIT_S) for _ in range(3)]

    assert responses == [b"".join(pieces)] * 3


async def test_a_call_that_is_executed_in_a_batch_can_be_answered_in_pieces() -> None:
    pieces = [bytes([number]) * 100_000 for number in range(30)]

    def gather(_request: bytes, call: PendingCall) -> bool:
        call.answer(list(pieces))
        return True

    async with served(unary=echo, grouped=gather) as (_, channel):
        call = channel.unary_unary(PUT.path)
        responses = [await call(b"", timeout=WAIT_S) for _ in range(3)]

    assert responses == [b"".join(pieces)] * 3


async def test_a_response_of_a_stream_can_be_sent_in_pieces() -> None:
    pieces = [bytes([number]) * 100_000 for number in range(30)]

    async def serve(_requests: AsyncIterator[bytes], call: Call) -> None:
        await call.write(b"before")
        await call.write(list(pieces))
        await call.write(b"after")

    async with served(streaming=serve) as (_, channel):
        call = channel.stream_stream(WATCH.path)(iter([b""]), timeout=WAIT_S)
        responses = [response async for response in call]

    assert responses == [b"before", b"".join(pieces), b"after"]


@pytest.mark.long
async def test_two_thousand_idle_connections_are_closed_and_block_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "SILENCE_S", 1.0)
    with ExitStack() as connections:
        async with served(unary=echo) as (address, channel):
            host, _, port = address.rpartition(":")
            silent = [
                connections.enter_context(socket.create_connection((host, int(port)), timeout=WAIT_S))
                for _ in range(2_000)
            ]
            call = channel.unary_unary(PUT.path)
            assert await call(b"before", timeout=WAIT_S, wait_for_ready=True) == b"before"

            heard = await asyncio.to_thread(lambda: {connection.recv(1) for connection in silent})

            assert heard == {b""}
            assert await call(b"after", timeout=WAIT_S, wait_for_ready=True) == b"after"


@pytest.mark.long
async def test_connections_without_a_tls_handshake_are_closed_and_block_no_other(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """CVE-2026-73500, GHSA-6vch-q96h-7gc3."""
    monkeypatch.setattr(tls_server, "HANDSHAKE_S", 2.0)
    ca = Authority(tmp_path)
    certificate, key = ca.issue("server", hosts=["127.0.0.1"])
    port = free_port()
    url = f"https://127.0.0.1:{port}"
    tls = open_tls(ServerConfig(listen_client_urls=(url,), tls=TlsConfig(cert_file=certificate, key_file=key)))
    rpcs = {PUT.path: Rpc(method=PUT, counts=MethodCounts(), unary=echo)}
    served = Listener([url], flag="--test", rpcs=rpcs, message_bytes_max=1 << 20, tls=tls)
    served.bind()
    await served.open()
    credentials = grpc.ssl_channel_credentials(ca.file.read_bytes())
    with ExitStack() as connections:
        silent = [
            connections.enter_context(socket.create_connection(("127.0.0.1", port), timeout=WAIT_S)) for _ in range(500)
        ]
        async with grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials) as channel:
            call = channel.unary_unary(PUT.path)
            assert await call(b"meanwhile", timeout=WAIT_S, wait_for_ready=True) == b"meanwhile"

        assert await asyncio.to_thread(lambda: {connection.recv(1) for connection in silent}) == {b""}
    await served.close(0.0)


@pytest.mark.long
async def test_an_idle_grpc_stream_is_never_timed_out(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name in (
        (listener, "SILENCE_S"),
        (tls_server, "HANDSHAKE_S"),
        (http1, "HEAD_S"),
        (http1, "KEEPALIVE_S"),
        (dispatch, "STALLED_S"),
    ):
        monkeypatch.setattr(module, name, 0.05)
    event = asyncio.Event()

    async def serve(_requests: AsyncIterator[bytes], call: Call) -> None:
        await event.wait()
        await call.write(b"event")

    async with served(streaming=serve) as (_, channel):
        stream = channel.stream_stream(WATCH.path)(
            wait_for_ready=True
        )  # With these limits it may be too slow at first.
        asyncio.get_running_loop().call_later(0.5, event.set)
        assert await stream.read() == b"event"


async def test_a_grpc_method_is_cancelled_when_its_client_disconnects() -> None:
    began, ended = asyncio.Event(), asyncio.Event()

    async def serve(_request: bytes, _call: Call) -> bytes:
        began.set()
        try:
            return await asyncio.Event().wait()  # type: ignore[return-value]
        finally:
            ended.set()

    async with served(unary=serve) as (_, channel):
        call = channel.unary_unary(PUT.path)(b"")
        await eventually(began.is_set)
        call.cancel()
        await eventually(ended.is_set)


@pytest.mark.long
async def test_a_slow_reader_of_several_long_responses_gets_them_all(monkeypatch: pytest.MonkeyPatch) -> None:
    """The connection's window lets one response advance at a time, so each waits for longer than `STALLED_S`."""
    monkeypatch.setattr(grpc_call, "STALLED_S", 2.0)

    async def serve(_request: bytes, _call: Call) -> bytes:
        return bytes(100_000)

    def read_slowly(address: str) -> list[str]:
        with speaking_http2(address, window_bytes=65_535) as client:
            client.ask_often(PUT.path, b"", 40)
            for _ in range(40):
                time.sleep(0.1)
                client.read()
            client.read_until(lambda: len(client.statuses) == 40)
            return list(client.statuses.values())

    async with served(unary=serve) as (address, _):
        assert await asyncio.to_thread(read_slowly, address) == ["0"] * 40


@pytest.mark.long
@pytest.mark.parametrize("is_in_parts", [True, False])
async def test_a_client_that_reads_nothing_of_a_long_response_loses_its_call(
    is_in_parts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its host acknowledges the data, so TCP does not time out, and the response would stay in memory for ever."""
    monkeypatch.setattr(grpc_call, "STALLED_S", 0.1)

    async def serve(_request: bytes, _call: Call) -> bytes | list[bytes]:
        return [bytes(1 << 20)] * 30 if is_in_parts else bytes(30 << 20)

    address = f"127.0.0.1:{free_port()}"
    rpcs = {PUT.path: Rpc(method=PUT, counts=MethodCounts(), unary=serve)}
    port = Listener([f"http://{address}"], flag="--test", rpcs=rpcs, message_bytes_max=1 << 20)
    port.bind()
    await port.open()
    channel = await asyncio.to_thread(Channel, address, None, timeout_s=WAIT_S)
    call = channel.begin(PUT.path)
    call.send(b"")
    call.finish()
    await asyncio.to_thread(channel.exchange, time.monotonic() + WAIT_S)  # Sends the request, and reads no further.

    await eventually(lambda: port.memory.budget.used_bytes)
    await eventually(lambda: not port.memory.budget.used_bytes)

    channel.close()
    await port.close(0.0)


def ended_call(address: str, *headers: tuple[str, str]) -> Http2Client:
    """Make one call whose client has no deadline of its own, and leaves no room for the response."""
    with speaking_http2(address, window_bytes=0) as client:
        client.ask_often(PUT.path, b"", 1, *headers)
        client.read_until(lambda: client.statuses or client.resets)
        return client


@pytest.mark.parametrize(("is_repeatable", "code"), [(False, ErrorCode.INTERNAL_ERROR), (True, ErrorCode.CANCEL)])
async def test_the_unread_response_to_a_write_gets_a_reset_that_etcds_go_client_does_not_repeat(
    is_repeatable: bool, code: ErrorCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc_call, "STALLED_S", 0.01)

    async def serve(_request: bytes, _call: Call) -> bytes:
        return bytes(100_000)

    async with served(unary=serve, is_repeatable=is_repeatable) as (address, _):
        assert (await asyncio.to_thread(ended_call, address)).resets == {1: code}


@pytest.mark.parametrize("code", [Code.CANCELLED, Code.DEADLINE_EXCEEDED])
@pytest.mark.parametrize("outcome", Outcome)
async def test_only_a_write_that_was_not_applied_gets_a_status_that_etcds_go_client_repeats(
    code: Code, outcome: Outcome
) -> None:
    async def serve(_request: bytes, _call: Call) -> bytes:
        raise RequestError("too late", code=code, outcome=outcome)

    async with served(unary=serve) as (address, _):
        client = await asyncio.to_thread(ended_call, address)

    assert int(client.statuses[1]) == (Code.UNAVAILABLE if outcome is Outcome.UNKNOWN else code)


@pytest.mark.parametrize(("is_repeatable", "code"), [(False, Code.UNAVAILABLE), (True, Code.DEADLINE_EXCEEDED)])
async def test_a_write_is_unavailable_if_its_deadline_passes_earlier_at_the_server(
    is_repeatable: bool, code: Code
) -> None:
    async def hang(_request: bytes, _call: Call) -> bytes:
        return await asyncio.Future()

    async with served(unary=hang, is_repeatable=is_repeatable) as (address, _):
        client = await asyncio.to_thread(ended_call, address, ("grpc-timeout", "10m"))

    assert int(client.statuses[1]) == code
