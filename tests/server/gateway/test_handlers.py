"""The JSON gateway with methods of every kind. A new service needs no change in it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import Code, DataLoss, ListenError, Outcome, RequestError, Unavailable
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import MethodCounts, Rpc
from raftkv.node.health.serving import Serving
from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from raftkv.pb.services import methods
from raftkv.server.calls.dispatch import Services
from raftkv.server.gateway.routes import api_answer
from raftkv.server.gateway.rpc import Rpcs
from tests.server.gates import disabled_authenticator
from tests.support import free_port

WAIT_S = 20.0
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
LOCK = "/v3lockpb.Lock/Lock"
OBSERVE = "/v3electionpb.Election/Observe"


def served(path: str, **serve: Any) -> dict[str, Rpc]:
    """Serve one method in this way, by path."""
    service, _, name = path[1:].partition("/")
    return {path: Rpc(method=methods()[service][name], counts=MethodCounts(), **serve)}


@asynccontextmanager
async def listener_to(rpcs: Mapping[str, Rpc]) -> AsyncIterator[tuple[Listener, int]]:
    port = free_port()
    answer = api_answer(Rpcs(rpcs, request_bytes_max=1_000_000), {})
    listener = Listener((f"http://127.0.0.1:{port}",), flag="--listen-client-http-urls", answer=answer)
    listener.bind()
    await listener.open()
    try:
        yield listener, port
    finally:
        await listener.close(0.0)


@asynccontextmanager
async def connected(port: int, request: bytes) -> AsyncIterator[asyncio.StreamReader]:
    """A connection on which a request was sent, with a small buffer for the response."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1024)
    try:
        writer.write(request)
        async with asyncio.timeout(WAIT_S):
            yield reader
    finally:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()


def request(path: str, body: str, *headers: str) -> bytes:
    """The last request of its connection."""
    head = "".join(f"{line}\r\n" for line in (f"POST {path} HTTP/1.0", f"Content-Length: {len(body)}", *headers))
    return f"{head}\r\n{body}".encode()


async def ask(port: int, path: str, body: str) -> tuple[int, str]:
    """Send a request and return its status and complete body."""
    async with connected(port, request(path, body)) as reader:
        answer = await reader.read()
    head, _, text = answer.partition(b"\r\n\r\n")
    return int(head.split()[1]), text.decode()


async def test_a_streamed_json_response_has_one_line_per_message() -> None:
    async def snapshot(request: Any, _context: Any) -> AsyncGenerator[rpc_pb2.SnapshotResponse, None]:
        assert isinstance(request, rpc_pb2.SnapshotRequest)
        for remaining in (1, 0):
            yield rpc_pb2.SnapshotResponse(remaining_bytes=remaining, blob=b"ab")

    node: Any = SimpleNamespace(serving=Serving(timeout_s=1.0))
    async with listener_to(
        Services(node, {}, authenticator=disabled_authenticator(node), many={SNAPSHOT: snapshot}, timeout_s=1.0).rpcs
    ) as (_, port):
        status, text = await ask(port, "/v3/maintenance/snapshot", "{}")

    assert status == 200
    assert [json.loads(line) for line in text.splitlines()] == [
        {"result": {"remaining_bytes": "1", "blob": "YWI="}},
        {"result": {"blob": "YWI="}},
    ]


async def test_messages_written_by_a_json_handler_are_one_line_each() -> None:
    async def snapshot(_request: bytes, call: Any) -> None:
        await call.write(rpc_pb2.SnapshotResponse(blob=b"ab").SerializeToString())
        raise DataLoss("the rest is gone")

    async with listener_to(served(SNAPSHOT, many=snapshot)) as (_, port):
        status, text = await ask(port, "/v3/maintenance/snapshot", "")

    lines = [json.loads(line) for line in text.splitlines()]
    assert (status, lines[0]) == (200, {"result": {"blob": "YWI="}})
    error = {
        "code": 15,
        "grpc_code": 15,
        "http_code": 500,
        "message": "the rest is gone",
        "http_status": "Internal Server Error",
    }
    assert lines[1] == {"error": error}


async def test_json_stream_requests_are_answered_in_order() -> None:
    async def keep_alive(requests: AsyncIterator[bytes], call: Any) -> None:
        async for raw in requests:
            lease = rpc_pb2.LeaseKeepAliveRequest.FromString(raw).ID
            await call.write(rpc_pb2.LeaseKeepAliveResponse(ID=lease).SerializeToString())

    async with listener_to(served(KEEP_ALIVE, streaming=keep_alive)) as (_, port):
        assert await ask(port, "/v3/lease/keepalive", '{"ID":"5"}{"ID":6}') == (
            200,
            '{"result":{"ID":"5"}}\n{"result":{"ID":"6"}}\n',
        )
        assert await ask(port, "/v3/lease/keepalive", "") == (200, "")
        assert (await ask(port, "/v3/lease/keepalive", '{"ID":"x"}'))[0] == 400


async def test_a_json_stream_refused_before_its_first_message_has_an_http_status() -> None:
    async def observe(_request: bytes, call: Any) -> None:
        raise Unavailable("etcdserver: no leader", outcome=Outcome.NOT_APPLIED)

    async with listener_to(served(OBSERVE, many=observe)) as (_, port):
        status, text = await ask(port, "/v3/election/observe", '{"name":"YQ=="}')

    assert (status, json.loads(text)["code"]) == (503, 14)


@pytest.mark.parametrize("version", ["1.0", "1.1"])
async def test_a_cancelled_json_request_has_status_499_as_in_etcd(version: str) -> None:
    async def lock(_raw: bytes, _call: Any) -> bytes:
        raise RequestError("context canceled", code=Code.CANCELLED)

    asked = request("/v3/lock/lock", "{}", "Host: a", "Connection: close").replace(
        b"HTTP/1.0", f"HTTP/{version}".encode()
    )
    async with listener_to(served(LOCK, unary=lock)) as (_, port), connected(port, asked) as reader:
        answer = await reader.read()

    assert answer.startswith(b"HTTP/1.1 499 Client Closed Request\r\n")
    assert answer.endswith(b'{"error":"context canceled","message":"context canceled","code":1}')


async def test_a_json_request_passes_its_headers_and_deadline_to_the_method() -> None:
    seen: list[Any] = []

    async def lock(raw: bytes, call: Any) -> bytes:
        seen.append((lock_pb2.LockRequest.FromString(raw).name, call.metadata))
        assert 0 < call.deadline - asyncio.get_running_loop().time() <= 5
        assert "127.0.0.1:" in call.connection_name
        return lock_pb2.LockResponse(key=b"k").SerializeToString()

    async with listener_to(served(LOCK, unary=lock)) as (_, port):
        headers = ("Authorization: secret", "Grpc-Timeout: 5S", "Grpc-Metadata-HasLeader: true", "Cookie: no")
        async with connected(port, request("/v3/lock/lock", '{"name":"YWI="}', *headers)) as reader:
            answer = await reader.read()

    assert answer.endswith(b'{"key":"aw=="}')
    assert seen == [(b"ab", (("authorization", "secret"), ("hasleader", "true")))]


@pytest.mark.parametrize("timeout", ["30M", "1800S", "1800000000000n"])
async def test_the_grpc_timeout_header_accepts_every_unit(timeout: str) -> None:
    left_s = 0.0

    async def lock(_raw: bytes, call: Any) -> bytes:
        nonlocal left_s
        left_s = call.deadline - asyncio.get_running_loop().time()
        return b""

    async with (
        listener_to(served(LOCK, unary=lock)) as (_, port),
        connected(port, request("/v3/lock/lock", "{}", f"Grpc-Timeout: {timeout}")) as reader,
    ):
        await reader.read()

    assert 1700 < left_s <= 1800


async def test_a_json_request_is_cancelled_when_its_client_disconnects() -> None:
    began, ended = asyncio.Event(), asyncio.Event()

    async def lock(_raw: bytes, _call: Any) -> bytes:
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()
        raise AssertionError("nobody sets it")

    async with listener_to(served(LOCK, unary=lock)) as (_, port):
        async with connected(port, request("/v3/lock/lock", "{}")):
            await began.wait()
        async with asyncio.timeout(WAIT_S):
            await ended.wait()


@pytest.mark.long
async def test_a_json_stream_waits_for_a_slow_client() -> None:
    """Only as much is written as the sockets' buffers hold."""
    sent = 0

    async def observe(_request: bytes, call: Any) -> None:
        nonlocal sent
        response = election_pb2.LeaderResponse(header=rpc_pb2.ResponseHeader(revision=1), kv={"value": b"x" * 60_000})
        while True:
            await call.write(response.SerializeToString())
            sent += 1

    async with (
        listener_to(served(OBSERVE, many=observe)) as (_, port),
        connected(port, request("/v3/election/observe", "{}")),
    ):
        while True:  # Until it stops growing: no more in ten iterations of the event loop with a pause each.
            before = sent
            for _ in range(10):
                await asyncio.sleep(0.02)
            if before and sent == before:
                break

    assert sent * 80_000 < 64 * 1024 * 1024


@pytest.mark.parametrize("grace_s", [0.0, 5.0])
async def test_a_closing_http_server_waits_a_limited_time_for_its_requests(grace_s: float) -> None:
    began, go_on, cut_off = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def lock(_raw: bytes, _call: Any) -> bytes:
        began.set()
        try:
            await go_on.wait()
        except asyncio.CancelledError:
            cut_off.set()
            raise
        return lock_pb2.LockResponse(key=b"k").SerializeToString()

    async with (
        listener_to(served(LOCK, unary=lock)) as (listener, port),
        connected(port, request("/v3/lock/lock", "{}")) as reader,
    ):
        await began.wait()
        closing = asyncio.create_task(listener.close(grace_s))
        if grace_s:
            while await is_open(port):  # noqa: ASYNC110 - the kernel does not tell
                await asyncio.sleep(0.01)
            go_on.set()
            assert (await reader.read()).endswith(b'{"key":"aw=="}')
        else:
            await cut_off.wait()
        await closing


async def is_open(port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except ConnectionError:
        return False
    writer.close()
    with suppress(ConnectionError):
        await writer.wait_closed()
    return True


async def test_an_http_port_in_use_is_reported_with_its_flag() -> None:
    async with listener_to({}) as (_, port):
        answer = api_answer(Rpcs({}, request_bytes_max=1_000_000), {})
        second = Listener((f"http://127.0.0.1:{port}",), flag="--listen-metrics-urls", answer=answer)
        with pytest.raises(ListenError, match=f"--listen-metrics-urls: cannot listen on http://127.0.0.1:{port}: Addr"):
            second.bind()
        await second.close(0.0)
