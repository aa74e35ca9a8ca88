"""Requests that arrive slowly or never completely, and the memory that they hold.

An upload *finds room* if the member's memory budget can hold it. The *weight* of a connection is the memory that is
attributed to it. `raftkv.system.memory_budget` defines *short* and *critical*. A `Target` is the member under test,
with the token for its calls.
"""

from __future__ import annotations

import asyncio
import gzip
import json
import socket
import ssl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from http.client import HTTPConnection, HTTPResponse
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from raftkv.errors import TOO_MANY_REQUESTS, ResourceExhausted, Unauthenticated
from raftkv.net.grpc_messages import framed, prefix
from raftkv.net.http2 import Connection, Limits, Stream, frames, hpack
from raftkv.net.listeners import http2_protocol, listener, uploads
from raftkv.net.listeners.call import Call
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.request_stream import HEAD_BYTES, Dropped, RequestStream
from raftkv.net.listeners.rpc import MethodCounts, Rpc, Streaming, Unary
from raftkv.net.listeners.served import CALL_BYTES
from raftkv.net.listeners.tls_server import TlsServer
from raftkv.net.listeners.uploads import ClientMemory, Upload
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.services import methods
from raftkv.server.gateway import rpc as gateway
from raftkv.server.gateway.routes import api_answer
from raftkv.server.gateway.rpc import Rpcs
from raftkv.system import backstop, memory_budget
from raftkv.system.backstop import Backstop, Cause
from raftkv.system.memory_budget import QUEUE_BYTES_MAX, MemoryBudget, Room, Use
from tests.rigs.memory_loads import Target, as_json
from tests.support import eventually, free_port

pytestmark = [pytest.mark.long, pytest.mark.each_python]

REQUEST = bytes(60_000)
SIZE_BYTES = 20 * len(REQUEST)
WAIT_S = 20.0


async def ignore(_request: bytes, _call: Call) -> bytes:
    return b""


async def read_all(requests: AsyncIterator[bytes], _call: Call) -> None:
    async for _ in requests:
        pass


@asynccontextmanager
async def served(*arguments: Any, **options: Any) -> AsyncIterator[tuple[str, MemoryBudget]]:
    async with served_with_memory(*arguments, **options) as (address, memory):
        yield address, memory.budget


@asynccontextmanager
async def served_with_memory(
    size_bytes: int = SIZE_BYTES, unary: Unary = ignore, streaming: Streaming = read_all, nobody: str | None = None
) -> AsyncIterator[tuple[str, ClientMemory]]:
    """A port with a small budget. Each token is the name of its user."""
    budget = MemoryBudget(lambda _: Room(0, size_bytes))
    memory = ClientMemory(
        budget, lambda sender: next((str(value) for _, value in sender.metadata), nobody), Backstop(budget)
    )

    async def require_login(call: Call) -> None:
        if memory.user_of(call) is None:
            raise Unauthenticated("no login")

    rpcs = {
        paths.PUT: Rpc(
            method=methods()["etcdserverpb.KV"]["Put"], counts=MethodCounts(), unary=unary, require_login=require_login
        ),
        paths.WATCH: Rpc(
            method=methods()["etcdserverpb.Watch"]["Watch"],
            counts=MethodCounts(),
            streaming=streaming,
            require_login=require_login,
        ),
    }
    address, answer = f"127.0.0.1:{free_port()}", api_answer(Rpcs(rpcs, request_bytes_max=1 << 20, memory=memory), {})
    port = Listener([f"http://{address}"], flag="", rpcs=rpcs, answer=answer, message_bytes_max=1 << 20, memory=memory)
    port.bind()
    await port.open()
    yield address, memory
    await port.close(0.0)


def stall(target: Target, stack: ExitStack, route: str) -> socket.socket:
    if route == "json":
        return target.post_without_reading(stack, "/v3/kv/put", as_json(value=REQUEST[:45_000]), missing_bytes=50_000)
    return target.call_without_reading(stack, route, framed(REQUEST)[:10_000], is_whole=False)


@pytest.mark.parametrize("route", [paths.PUT, paths.WATCH, "json"])
async def test_a_stalled_upload_ends_and_releases_its_memory(route: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "CHECK_S", 0.01)
    monkeypatch.setattr(uploads, "SILENT_CHECKS_MAX", 10**9)
    async with served() as (address, budget):
        with ExitStack() as stack:
            stall(Target(address, "ann"), stack, route)
            await eventually(lambda: budget.used[Use.UPLOADS] >= len(REQUEST))

            monkeypatch.setattr(uploads, "SILENT_CHECKS_MAX", 1)

            await eventually(lambda: budget.used_bytes == 0)


@pytest.mark.parametrize("route", [paths.PUT, paths.WATCH, "json"])
async def test_uploads_without_a_login_leave_the_memory_to_users(route: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "CHECK_S", 3600.0)
    async with served() as (address, budget), grpc.aio.insecure_channel(address) as channel:
        with ExitStack() as stack:
            for connection in [stall(Target(address), stack, route) for _ in range(30)]:
                received = b""
                while b"no login" not in received:
                    received += (piece := await asyncio.to_thread(connection.recv, 4096))
                    assert piece
            assert budget.used_bytes == 0

            await channel.unary_unary(paths.PUT)(REQUEST, metadata=[("token", "ann")], timeout=WAIT_S)
            await channel.unary_unary(paths.PUT)(b"a login", timeout=WAIT_S)

        await eventually(lambda: budget.used_bytes == 0)


def open_streams(target: Target, stack: ExitStack, path: str, count: int, *, body: bytes | None = None) -> None:
    """Open streams on one connection, whose window lets no response through. Without a body, no request ends."""
    kind = b"application/json" if path.startswith("/v3/") else b"application/grpc"
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path.encode()), (b":authority", b"raftkv")]
    fields += [(b"content-type", kind), *((b"authorization", value.encode()) for _, value in target.metadata)]
    sent = [frames.PREFACE, frames.settings({frames.Setting.INITIAL_WINDOW_SIZE: 0})]
    for number in range(1, 2 * count, 2):
        sent.append(frames.frame(frames.HEADERS, frames.END_HEADERS, number, hpack.encode(fields)))
        sent.append(b"" if body is None else frames.frame(frames.DATA, frames.END_STREAM, number, framed(body)))
    target.connect(stack).sendall(b"".join(sent))


def overfill(memory: ClientMemory, monkeypatch: pytest.MonkeyPatch, kept_bytes: int) -> Counter[Cause]:
    """Let the backstop find that memory is critical, and return what it has closed so far."""
    monkeypatch.setattr(backstop, "KEPT_BYTES_MIN", kept_bytes)
    monkeypatch.setattr(memory.budget, "measure", lambda: Room(0, SIZE_BYTES, excess_bytes=1))
    memory.backstop.check()
    return memory.backstop.closed_counts


@pytest.mark.parametrize("path", [paths.PUT, paths.WATCH, "/v3/kv/put"])
@pytest.mark.parametrize(("user", "cause"), [("ann", Cause.OPEN_CALLS), ("", Cause.NO_LOGIN)])
async def test_many_calls_without_a_request_have_a_weight(path, user, cause, monkeypatch) -> None:
    async with served_with_memory() as (address, memory):
        with ExitStack() as stack:
            open_streams(Target(address, user), stack, path, 400)

            await eventually(lambda: overfill(memory, monkeypatch, 500_000) == {cause: 1})


async def test_many_small_calls_at_once_need_no_memory() -> None:
    async with served() as (address, budget), grpc.aio.insecure_channel(address) as channel:
        budget.reservation(Use.UPLOADS).add(SIZE_BYTES)

        responses = await asyncio.gather(*(channel.unary_unary(paths.PUT)(b"a", timeout=WAIT_S) for _ in range(300)))

    assert responses == [b""] * 300


async def test_thousands_of_small_calls_can_wait_for_a_client_that_pauses(monkeypatch) -> None:
    monkeypatch.setattr(http2_protocol, "UNREAD_BYTES_MAX", -1)
    async with served_with_memory() as (address, memory):
        with ExitStack() as stack:
            await asyncio.to_thread(open_streams, Target(address, "ann"), stack, paths.PUT, 3000, body=b"")

            await eventually(lambda: overfill(memory, monkeypatch, 2900 * CALL_BYTES))
            assert not memory.budget.refusals


async def test_small_responses_that_nobody_reads_have_a_weight(monkeypatch) -> None:
    async def respond(_request: bytes, _call: Call) -> bytes:
        return bytes(30_000)

    async with served_with_memory(unary=respond) as (address, memory):
        with ExitStack() as stack:
            open_streams(Target(address, "ann"), stack, paths.PUT, 100, body=b"")

            await eventually(lambda: overfill(memory, monkeypatch, 2_900_000))
            await eventually(lambda: memory.budget.used_bytes == 0)


@pytest.mark.parametrize(("user", "cause"), [("ann", Cause.OPEN_CALLS), ("", Cause.NO_LOGIN)])
async def test_data_behind_an_endless_response_counts_for_its_caller(user, cause, monkeypatch) -> None:
    async def hang(_request: bytes, _call: Call) -> bytes:
        return await asyncio.Future()

    async with served_with_memory(unary=hang) as (address, memory):
        with ExitStack() as stack:
            Target(address, user).post_without_reading(stack, "/v3/kv/put", b"{}").sendall(REQUEST)

            await eventually(lambda: overfill(memory, monkeypatch, len(REQUEST)) == {cause: 1})


async def test_refused_callers_without_a_login_end_no_slow_streams_of_others() -> None:
    async with served() as (address, budget), grpc.aio.insecure_channel(address) as channel:
        budget.reservation(Use.UPLOADS).add(SIZE_BYTES)

        with pytest.raises(grpc.aio.AioRpcError, match="no login"):
            await channel.unary_unary(paths.PUT)(REQUEST, timeout=WAIT_S)

        assert not budget.is_short


async def test_a_refusal_has_the_text_of_etcd_and_names_the_limit_beside_it() -> None:
    async with served() as (address, budget), grpc.aio.insecure_channel(address) as channel:
        budget.reservation(Use.UPLOADS).add(SIZE_BYTES)

        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await channel.unary_unary(paths.PUT)(REQUEST, metadata=[("token", "ann")], timeout=WAIT_S)
        with ExitStack() as stack:
            connection = Target(address, "ann").post_without_reading(stack, "/v3/kv/put", as_json(value=REQUEST))
            response = HTTPResponse(stack.enter_context(connection))
            await asyncio.to_thread(response.begin)
            body = json.loads(await asyncio.to_thread(response.read))

    assert raised.value.details() == body["message"] == TOO_MANY_REQUESTS
    assert "memory limit of 0 MiB" in raised.value.trailing_metadata()["raftkv-advice"]
    assert "memory limit of 0 MiB" in response.headers["Raftkv-Advice"]


async def test_a_command_prints_the_limit_before_the_text_of_etcd(capfd) -> None:
    async with served(nobody="") as (address, budget):
        budget.reservation(Use.UPLOADS).add(SIZE_BYTES)
        command = [sys.executable, "-m", "raftkv", "--endpoints", address, "--command-timeout", f"{WAIT_S}s"]

        done = await asyncio.to_thread(subprocess.run, [*command, "put", "key"], input=b"v" * len(REQUEST))

    *_, advice, last = capfd.readouterr().err.splitlines()
    assert (done.returncode, last) == (1, f"Error: {TOO_MANY_REQUESTS}")
    assert "memory limit of 0 MiB" in advice


async def test_long_json_responses_are_converted_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    running, counts = [], []

    async def answer_at_length(_request: bytes, _call: Call) -> bytes:
        return rpc_pb2.PutResponse(prev_kv={"value": bytes(100_000)}).SerializeToString()

    def to_json(_message: object) -> str:
        running.append(None)
        time.sleep(0.02)
        counts.append(len(running))
        running.pop()
        return "{}"

    monkeypatch.setattr(gateway, "to_json", to_json)
    async with served(1 << 30, answer_at_length) as (address, _):
        with ExitStack() as stack:
            for _ in range(4):
                Target(address, "ann").post_without_reading(stack, "/v3/kv/put", b"{}")
            await eventually(lambda: len(counts) == 4)

    assert counts == [1] * 4


async def requests_without_room(body: bytes, piece_bytes: int, *, may_drop: bool) -> list[bytes]:
    """Return what a method reads from a stream with this body, while other uploads have used up the budget."""
    budget = MemoryBudget(lambda _: Room(0, SIZE_BYTES))
    budget.reservation(Use.UPLOADS).add(SIZE_BYTES)
    requests = RequestStream(message_bytes_max=1 << 20, encoding=b"", memory=ClientMemory(budget), may_drop=may_drop)
    stream = SimpleNamespace(taken=lambda _: None, is_ended_by_peer=True, connection=None)
    for start in range(0, len(body), piece_bytes):
        requests.add(stream, None, body[start : start + piece_bytes])
    found = [request async for request in requests.each(stream, None)]
    assert budget.used_bytes == SIZE_BYTES
    return found


@pytest.mark.parametrize("piece_bytes", [3, 11, 16_384, 1 << 20])
async def test_only_the_large_requests_of_a_stream_are_dropped(piece_bytes: int) -> None:
    sent = [b"a", b"1" * 40_000, b"b" * 100, b"2" * 40_000, b"3" * 40_000, b"c"]

    found = await requests_without_room(b"".join(map(framed, sent)), piece_bytes, may_drop=True)

    assert found == [one if len(one) <= 100 else one[:HEAD_BYTES] for one in sent]
    assert [type(one) is Dropped for one in found] == [len(one) > 100 for one in sent]


async def test_a_large_request_without_room_ends_a_stream_whose_method_cannot_drop_it() -> None:
    with pytest.raises(ResourceExhausted, match=TOO_MANY_REQUESTS):
        await requests_without_room(framed(REQUEST), 16_384, may_drop=False)


async def test_thousands_of_renewals_on_one_stream_pass_while_uploads_find_no_room() -> None:
    assert len(await requests_without_room(framed(bytes(10)) * 5000, 16_384, may_drop=False)) == 5000


async def test_small_requests_on_streams_are_bounded_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_budget, "SMALL_ROOM_BYTES", 0)

    with pytest.raises(ResourceExhausted, match=TOO_MANY_REQUESTS):
        await requests_without_room(framed(bytes(10)) * 5000, 16_384, may_drop=True)


@pytest.mark.parametrize(("user", "is_kept"), [("ann", True), ("", False)])
async def test_when_connections_run_out_those_without_a_login_go_first(user, is_kept, monkeypatch) -> None:
    def put(connection: HTTPConnection, token: str) -> bool:
        with suppress(ConnectionError):
            connection.request("POST", "/v3/kv/put", b"{}", {"Authorization": token} if token else {})
            return connection.getresponse().read() == b"{}"
        return False

    monkeypatch.setattr(listener, "_connections_max", lambda: 1)
    async with served() as (address, _):
        with closing(HTTPConnection(address)) as first, closing(HTTPConnection(address)) as second:
            assert await asyncio.to_thread(put, first, user)

            assert await asyncio.to_thread(put, second, "bob") != is_kept
            assert await asyncio.to_thread(put, first, user) == is_kept


async def test_unfinished_tls_handshakes_have_a_weight(monkeypatch: pytest.MonkeyPatch) -> None:
    budget = MemoryBudget()
    memory, bound = ClientMemory(budget, backstop=Backstop(budget)), socket.create_server(("127.0.0.1", 0))
    server = TlsServer(bound, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), asyncio.Protocol, "client", memory.backstop)
    with socket.create_connection(bound.getsockname(), WAIT_S) as connection:
        await eventually(lambda: overfill(memory, monkeypatch, 0) == {Cause.NO_LOGIN: 1})

        assert await asyncio.to_thread(connection.recv, 1) == b""
    server.close()
    await server.end_handshakes(0.0)


@pytest.mark.parametrize(("arrived_bytes", "is_ended"), [(1, True), (uploads.STEADY_BYTES, False)])
async def test_only_a_steady_upload_continues_while_memory_is_short(
    arrived_bytes: int, is_ended: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uploads, "CHECK_S", 0.001)
    memory, errors = ClientMemory(), []
    upload = Upload(memory, None, errors.append, None)

    for _ in range(20):
        memory.budget.reservation(Use.READS).refusal(1)
        upload.expect_more(20 * arrived_bytes)
        await asyncio.sleep(0)
        time.sleep(0.001)  # noqa: ASYNC251 - at most one check is due in each turn

    upload.close()
    assert bool(errors) == is_ended


@pytest.mark.parametrize(("size_bytes", "has_room"), [(1 << 30, True), (2 * QUEUE_BYTES_MAX, False)])
def test_slow_uploads_keep_others_out_only_if_memory_is_short(
    size_bytes: int, has_room: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks, budget = [], MemoryBudget(lambda _: Room(size_bytes, size_bytes))
    timers = SimpleNamespace(call_later=lambda _, check: checks.append(check) or SimpleNamespace(cancel=bool))
    monkeypatch.setattr(uploads, "asyncio", SimpleNamespace(get_running_loop=lambda: timers))
    slow = Upload(ClientMemory(budget), None, pytest.fail, None)
    slow.resize(QUEUE_BYTES_MAX)
    slow.expect_more(uploads.STEADY_BYTES)
    assert not budget.has_room(Use.UPLOADS, 1 << 20)

    checks.pop()()

    assert budget.has_room(Use.UPLOADS, 1 << 20) == has_room
    slow.expect_nothing()
    assert not budget.has_room(Use.UPLOADS, 1 << 20), "a complete upload waits for the write queue"


@pytest.mark.parametrize("is_short", [False, True])
@pytest.mark.parametrize(
    ("traffic", "is_ended"),
    [
        pytest.param(frames.frame(frames.DATA, 0, 1, bytes(1 << 18)), False, id="a long frame of another request"),
        pytest.param(frames.frame(frames.DATA, 0, 1, bytes(1000)) * 250, False, id="other requests"),
        pytest.param(frames.frame(frames.DATA, 0, 1, b"a") * 100, True, id="a trickle"),
        pytest.param(frames.frame(frames.PING, 0, 0, bytes(8)) * 15_000, True, id="pings"),
    ],
)
async def test_an_upload_that_waits_behind_other_requests_is_not_stalled(
    traffic: bytes, is_ended: bool, is_short: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Ignored(Stream):
        def received(self, piece: bytes, is_last: bool) -> None:
            self.taken(len(piece))

    checks, errors, memory = [], [], ClientMemory()
    connection = Connection(lambda _: None, lambda *made: Ignored(*made[:2]), Limits(), on_done=lambda: None)
    fields = hpack.encode([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/"), (b":authority", b"raftkv")])
    connection.receive(
        frames.PREFACE + frames.settings({}) + frames.frame(frames.HEADERS, frames.END_HEADERS, 1, fields)
    )
    if is_short:
        memory.budget.reservation(Use.READS).refusal(1)
    timers = SimpleNamespace(call_later=lambda _, check: checks.append(check))
    monkeypatch.setattr(uploads, "asyncio", SimpleNamespace(get_running_loop=lambda: timers))
    step_bytes = len(traffic) // uploads.SILENT_CHECKS_MAX

    Upload(memory, None, errors.append, connection).expect_more(0)
    for start in range(0, uploads.SILENT_CHECKS_MAX * step_bytes, step_bytes):
        connection.receive(traffic[start : start + step_bytes])
        if checks:
            checks.pop()()

    assert bool(errors) == is_ended


@pytest.mark.parametrize("path", [paths.PUT, paths.WATCH])
async def test_other_tasks_run_between_the_decompressions_of_one_read(path: str) -> None:
    begun: list[int] = []

    async def note(_request: bytes, _call: Call) -> bytes:
        begun.append(turn_count)
        return b""

    async def note_each(requests: AsyncIterator[bytes], call: Call) -> None:
        async for request in requests:
            await note(request, call)

    packed, turn_count = gzip.compress(bytes(1_000_000)), 0
    body = prefix.pack(1, len(packed)) + packed
    async with served(1 << 30, note, note_each) as (address, _):
        with ExitStack() as stack:
            body, calls = (body, 20) if path == paths.PUT else (20 * body, 1)
            Target(address, "ann").call_without_reading(stack, path, body, calls=calls, is_gzip=True)
            async with asyncio.timeout(WAIT_S):
                while len(begun) < 20:
                    turn_count += 1
                    await asyncio.sleep(0)

    assert len(set(begun)) >= 10
