"""Streaming methods whose clients do not read, disconnect, or are refused."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from types import MappingProxyType, SimpleNamespace
from typing import Any

import grpc
import pytest

from raftkv.errors import CORRUPT, NO_LEADER, TOO_MANY_REQUESTS, Code, RequestError, ResourceExhausted
from raftkv.net.grpc_messages import framed
from raftkv.net.http2 import ErrorCode, frames, hpack
from raftkv.net.listeners.listener import Listener
from raftkv.node.health.serving import Serving
from raftkv.pb import paths, rpc_pb2
from raftkv.server.calls import dispatch
from raftkv.server.calls.dispatch import Services
from tests.server.gates import disabled_authenticator
from tests.support import eventually, free_port

PATH = "/etcdserverpb.Maintenance/Snapshot"
UNARY_PATH = "/etcdserverpb.Maintenance/Status"


class Endless:
    """Yields without end, and records whether it was closed."""

    def __init__(self) -> None:
        self.given = 0
        self.closed = 0

    async def __call__(self, _request: Any, _context: Any = None) -> AsyncGenerator[rpc_pb2.SnapshotResponse, None]:
        try:
            while True:
                self.given += 1
                yield rpc_pb2.SnapshotResponse(blob=bytes(256 * 1024))
        finally:
            self.closed += 1


async def refuses(_request: Any, _context: Any) -> AsyncGenerator[rpc_pb2.SnapshotResponse, None]:
    yield rpc_pb2.SnapshotResponse(blob=b"first")
    raise ResourceExhausted("etcdserver: too many requests")


@asynccontextmanager
async def port_of(serve: Any, unary: Mapping[str, Any] = MappingProxyType({})) -> AsyncIterator[int]:
    """The port of a server, without a node, that serves this method."""
    node: Any = SimpleNamespace(serving=Serving(timeout_s=1.0))
    rpcs = Services(node, unary, authenticator=disabled_authenticator(node), many={PATH: serve}, timeout_s=1.0).rpcs
    port = free_port()
    listener = Listener([f"http://127.0.0.1:{port}"], flag="--test", rpcs=rpcs, message_bytes_max=1 << 20)
    listener.bind()
    await listener.open()
    yield port
    await listener.close(0.0)


@asynccontextmanager
async def call_of(serve: Any, *unary: Mapping[str, Any], path: str = PATH) -> AsyncIterator[Any]:
    """One call of a client."""
    async with port_of(serve, *unary) as port, grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        yield channel.unary_stream(path)(b"")


async def ending(call: Any) -> grpc.StatusCode:
    """Read to the end, and return the status."""
    try:
        while await call.read():
            pass
    except grpc.aio.AioRpcError as error:
        return error.code()
    return await call.code()


@pytest.mark.long
async def test_a_streaming_call_whose_client_stops_reading_is_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "STALLED_S", 0.2)
    endless = Endless()
    async with call_of(endless) as call:
        await call.read()
        await eventually(lambda: endless.closed == 1)
        given = endless.given
        assert given < 1000, "no more was made than the connection holds"
        assert await ending(call) is grpc.StatusCode.DEADLINE_EXCEEDED
        assert endless.given == given


async def test_a_streaming_call_ends_when_its_client_disconnects() -> None:
    """Writing to a closed connection returns at once and raises nothing. A method that never waits would then block the
    event loop.
    """
    endless = Endless()
    async with call_of(endless) as call:
        await call.read()
        call.cancel()
        await eventually(lambda: endless.closed == 1)


async def test_a_streaming_call_cancelled_at_once_never_starts() -> None:
    endless = Endless()
    headers = hpack.encode(
        [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", PATH.encode()),
            (b"content-type", b"application/grpc"),
        ]
    )
    async with port_of(endless) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(
            frames.PREFACE
            + frames.settings({})
            + frames.frame(frames.HEADERS, frames.END_HEADERS, 1, headers)
            + frames.frame(frames.DATA, frames.END_STREAM, 1, framed(b""))
            + frames.reset(1, ErrorCode.CANCEL)
            + frames.frame(frames.PING, 0, 0, b"is there")
        )
        await reader.readuntil(b"is there")
        writer.close()
        await writer.wait_closed()
    assert endless.given == 0


@pytest.mark.parametrize("path", [PATH, UNARY_PATH])
async def test_a_cancelled_call_leaves_no_reference_cycle(path: str) -> None:
    """A cancelled call must not be part of a reference cycle: its response, which may be large, would stay until
    Python's next garbage collection.
    """
    held: list[weakref.ref[Any]] = []

    async def hold(_request: Any, _context: Any) -> None:
        answer = Endless()
        held.append(weakref.ref(answer))
        await asyncio.get_running_loop().create_future()
        await answer(None).aclose()

    async def hold_many(request: Any, context: Any) -> AsyncGenerator[rpc_pb2.SnapshotResponse, None]:
        await hold(request, context)
        yield rpc_pb2.SnapshotResponse()

    gc.disable()
    try:
        async with call_of(hold_many, {UNARY_PATH: hold}, path=path) as call:
            await eventually(lambda: held)
            call.cancel()
            await eventually(lambda: held[0]() is None)
    finally:
        gc.enable()


async def test_an_error_after_the_first_response_reaches_the_client_unchanged() -> None:
    async with call_of(refuses) as call:
        assert rpc_pb2.SnapshotResponse.FromString(await call.read()).blob == b"first"
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call.read()
        assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert caught.value.details() == "etcdserver: too many requests"


@pytest.mark.parametrize(
    ("path", "text", "code"),
    [
        (paths.WATCH, TOO_MANY_REQUESTS, Code.UNAVAILABLE),
        (paths.WATCH, "etcdserver: too many watch streams", Code.RESOURCE_EXHAUSTED),
        (paths.BATCHES, TOO_MANY_REQUESTS, Code.RESOURCE_EXHAUSTED),
    ],
)
async def test_only_a_watch_stream_that_finds_no_room_is_sent_elsewhere(path: str, text: str, code: Code) -> None:
    async def refuse(*_: object) -> None:
        raise ResourceExhausted(text)

    node: Any = SimpleNamespace(serving=Serving(timeout_s=1.0))
    call: Any = SimpleNamespace(metadata=(), deadline=None, connection_name="", identity=None)
    rpc = Services(node, {}, authenticator=disabled_authenticator(node), streams={path: refuse}, timeout_s=1.0).rpcs[
        path
    ]

    with pytest.raises(RequestError) as raised:
        await rpc.streaming(None, call)

    assert raised.value.code is code


@pytest.mark.parametrize("path", [paths.LEASE_LEASES, paths.RANGE_STREAM, paths.WATCH])
@pytest.mark.parametrize(
    ("state", "metadata", "text"),
    [
        ("is_leaderless", (("hasleader", "true"),), NO_LEADER),
        ("is_leaderless", (), "served"),
        ("is_data_wrong", (), CORRUPT),
    ],
)
async def test_every_route_checks_the_leader_and_the_data_before_its_service(
    path: str, state: str, metadata: Any, text: str
) -> None:
    def serve(*_: object) -> Any:
        raise ResourceExhausted("served")

    node: Any = SimpleNamespace(serving=Serving(timeout_s=1.0))
    setattr(node.serving, state, True)
    call: Any = SimpleNamespace(metadata=metadata, deadline=None, connection_name="", identity=None)
    routes = {"many": {paths.RANGE_STREAM: serve}, "streams": {paths.WATCH: serve}}
    rpc = Services(
        node, {paths.LEASE_LEASES: serve}, authenticator=disabled_authenticator(node), timeout_s=1.0, **routes
    ).rpcs[path]

    with pytest.raises(RequestError, match=text):
        await (rpc.unary or rpc.many or rpc.streaming)(b"", call)
