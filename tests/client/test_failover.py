"""The outcome of operations when servers refuse, die, hang, or report errors.

docs/glossary.md explains *session*. `store` is a `FakeStore`, a gRPC server in this process, whose calls wait while
its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest

import raftkv
from raftkv import Limits, Outcome
from raftkv.errors import Code
from raftkv.net.grpc_messages import framed
from raftkv.pb import mvcc_pb2, rpc_pb2
from tests.client.fakes import FakeStore, breaking_server, failure, own_transport_only
from tests.support import WAIT_S, eventually, free_port

pytestmark = pytest.mark.usefixtures("transport")
NewStore = Callable[..., Awaitable[FakeStore]]

LONG_ATTEMPTS = Limits(connect_timeout_s=2 * WAIT_S)
"""Connection attempts that last longer than any timeout in these tests."""


async def repeat_until_timeout_with(text: str, call: Callable[[], Awaitable[object]]) -> raftkv.DeadlineExceeded:
    """Repeat a call until it times out with this text. A timeout can also happen during an attempt, with another
    text.
    """
    async with asyncio.timeout(WAIT_S):
        while True:
            with pytest.raises(raftkv.DeadlineExceeded) as caught:
                await call()
            if text in caught.value.message:
                return caught.value


@pytest.mark.long
async def test_a_write_succeeds_although_one_endpoint_refuses_connections(store: FakeStore) -> None:
    endpoints = [f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}", store.address]
    async with raftkv.aio.connect(endpoints, timeout=WAIT_S, limits=LONG_ATTEMPTS) as kv:
        await kv.put("k", "v")

    assert store.applied == [b"k"]


@pytest.mark.long
async def test_an_endpoint_that_accepts_but_never_answers_is_skipped(store: FakeStore) -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        endpoints = [f"127.0.0.1:{mute.getsockname()[1]}", store.address]
        async with raftkv.aio.connect(endpoints, timeout=WAIT_S, limits=LONG_ATTEMPTS) as kv:
            await kv.put("k", "v")

    assert store.applied == [b"k"]


@pytest.mark.long
async def test_a_timeout_while_connecting_names_the_endpoint() -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        address = f"127.0.0.1:{mute.getsockname()[1]}"
        async with raftkv.aio.connect(address, limits=LONG_ATTEMPTS) as kv:
            with pytest.raises(raftkv.Unreachable, match=f"never sent .cannot connect to {address}"):
                await kv.get("k", timeout=0.1)


@pytest.mark.long
async def test_a_write_without_any_reachable_endpoint_was_not_applied() -> None:
    endpoints = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    async with raftkv.aio.connect(endpoints, timeout=0.3) as kv:
        with pytest.raises(raftkv.DeadlineExceeded, match=r"cannot connect to 127\.0\.0\.1") as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.NOT_APPLIED


@pytest.mark.long
@own_transport_only
async def test_a_read_is_retried_elsewhere_when_its_connection_breaks(store: FakeStore) -> None:
    store.data[b"cut-me"] = b"v"
    async with (
        breaking_server() as (address, received),
        raftkv.aio.connect([address, store.address]) as kv,
    ):
        item = await kv.get("cut-me")

    assert item is not None
    assert item.text == "v"
    assert len(received) == 1


async def test_a_write_at_a_server_that_stops_has_an_unknown_outcome(new_store: NewStore) -> None:
    first, second = await new_store(), await new_store()
    first.may_proceed.clear()
    async with raftkv.aio.connect([first.address, second.address]) as kv:
        write, read = asyncio.create_task(kv.put("k", "v")), asyncio.create_task(kv.get("k"))
        await eventually(lambda: first.batches == [2])
        await first.stop()

        with pytest.raises(raftkv.Unavailable) as caught:
            await write
        assert caught.value.outcome is Outcome.UNKNOWN
        assert await read is None
        assert second.applied == []

        await kv.put("next", "v")
    assert second.applied == [b"next"]


@pytest.mark.long
@pytest.mark.parametrize("code", [Code.INTERNAL, Code.UNKNOWN, Code.ABORTED, Code.CANCELLED, Code.RESOURCE_EXHAUSTED])
async def test_a_failed_write_without_a_reported_outcome_is_unknown(store: FakeStore, code: Code) -> None:
    async def abort(request: Any, context: Any) -> None:
        status = next(status for status in grpc.StatusCode if status.value[0] == code)
        await context.abort(status, "something")

    store.on_batch = abort
    async with raftkv.aio.connect(store.address) as kv:
        with pytest.raises(raftkv.RequestError, match="something") as caught:
            await kv.put("k", "v")

    assert (caught.value.code, caught.value.outcome) == (code, Outcome.UNKNOWN)
    assert len(store.batches) == 1


async def test_an_error_text_relayed_by_a_server_does_not_mean_not_applied(store: FakeStore) -> None:
    """A server can relay the error text of another call. If there is any metadata, the server itself has sent the
    error.
    """

    async def relay(request: Any, context: Any) -> None:
        await context.abort(
            grpc.StatusCode.UNAVAILABLE, "failed to connect to all addresses; last error: …", (("via", "proxy"),)
        )

    store.on_batch = relay
    async with raftkv.aio.connect(store.address) as kv:
        with pytest.raises(raftkv.Unavailable) as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.UNKNOWN
    assert len(store.batches) == 1


@pytest.mark.long
async def test_a_write_reported_as_not_applied_is_retried(new_store: NewStore) -> None:
    first, second = await new_store(), await new_store()

    async def refuse(request: Any, context: Any) -> None:
        await context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader", (("raftkv-outcome", "not-applied"),))

    first.on_batch = refuse
    async with raftkv.aio.connect([first.address, second.address]) as kv:
        await kv.put("k", "v")

    assert second.applied == [b"k"]
    assert first.batches == [1]


@pytest.mark.long
async def test_one_operation_reported_as_not_applied_is_retried_until_it_succeeds(store: FakeStore) -> None:
    refusals = 5

    def refuse(command: Any) -> Any:
        nonlocal refusals
        if command.put.key == b"late" and refusals:
            refusals -= 1
            return failure(14, "etcdserver: no leader", not_applied=True)
        return None

    store.on_command = refuse
    async with raftkv.aio.connect(store.address) as kv:
        await asyncio.gather(kv.put("early", "v"), kv.put("late", "v"))

    assert store.applied == [b"early", b"late"]


@pytest.mark.long
async def test_a_cluster_without_a_leader_is_not_reported_as_unreachable(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        await kv.get("k")
        store.on_command = lambda command: failure(14, "etcdserver: no leader", not_applied=True)
        error = await repeat_until_timeout_with("no server could execute it", lambda: kv.put("k", "v", timeout=0.5))

    assert "etcdserver: no leader" in error.message
    assert type(error) is raftkv.Unserved
    assert isinstance(error, raftkv.Unavailable)
    assert error.outcome is Outcome.NOT_APPLIED


async def test_an_unknown_outcome_reported_by_the_server_is_raised(store: FakeStore) -> None:
    store.on_command = lambda command: failure(14, "etcdserver: request timed out", not_applied=False)
    async with raftkv.aio.connect(store.address) as kv:
        with pytest.raises(raftkv.Unavailable, match="request timed out") as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.UNKNOWN
    assert store.batches == [1]


@pytest.mark.long
async def test_a_client_reconnects_to_its_endpoint_after_a_restart(new_store: NewStore) -> None:
    memory: dict[tuple[int, int], Any] = {}
    first, second = await new_store(sessions=memory), await new_store(sessions=memory)
    async with raftkv.aio.connect([first.address, second.address]) as kv:
        for _ in range(5):
            await kv.put("k", "v")
        assert (len(first.applied), len(second.applied)) == (5, 0)

        await first.stop()
        await kv.put("k", "v")
        assert len(second.applied) == 1

        await second.stop()
        again = await new_store(port=first.port, sessions=memory)
        await kv.put("k", "v")
        assert len(again.applied) == 1


@pytest.mark.long
async def test_operations_wait_for_the_only_endpoint_to_return(new_store: NewStore) -> None:
    memory: dict[tuple[int, int], Any] = {}
    first = await new_store(sessions=memory)
    async with raftkv.aio.connect(first.address) as kv:
        await kv.put("k", "v")
        await first.stop()
        waiting = asyncio.create_task(kv.put("k", "w"))
        await asyncio.wait([waiting], timeout=0.2)
        back = await new_store(port=first.port, sessions=memory)
        await waiting
    assert back.data == {b"k": b"w"}


@pytest.mark.long
async def test_reads_and_new_operations_leave_a_silent_endpoint(new_store: NewStore) -> None:
    silent, other = await new_store(), await new_store()
    silent.may_proceed.clear()
    limits = Limits(stall_s=0.1)
    async with raftkv.aio.connect([silent.address, other.address], limits=limits) as kv:
        write, read = asyncio.create_task(kv.put("k", "v")), asyncio.create_task(kv.get("k"))
        await eventually(lambda: silent.batches == [2])

        assert await read is None
        await kv.put("newcomer", "v")
        assert (other.batches, other.applied) == ([1, 1], [b"newcomer"])
        assert not write.done()

        silent.may_proceed.set()
        assert (await write).revision == 2
    assert silent.applied == [b"k"]


@pytest.mark.long
async def test_a_client_that_was_itself_suspended_keeps_its_server(new_store: NewStore) -> None:
    """The response has arrived during the pause and must be read before the server is judged."""
    first, second = await new_store(), await new_store()

    async def stand_still(request: Any, context: Any) -> None:
        time.sleep(0.5)  # noqa: ASYNC251 - client and server share a loop, and both stand still

    async with raftkv.aio.connect([first.address, second.address], limits=Limits(stall_s=0.3)) as kv:
        await kv.get("warm")
        first.on_batch = stand_still
        await kv.get("k")

    assert (first.batches, second.batches) == ([1, 1], [])


@pytest.mark.long
async def test_a_client_with_a_busy_event_loop_leaves_a_silent_server(
    new_store: NewStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client.transport.engine.READING_S", 0.01)
    silent, other = await new_store(), await new_store()

    async def hog() -> None:
        while True:
            time.sleep(0.03)  # noqa: ASYNC251 - as a program does that computes on its loop
            await asyncio.sleep(0)

    async with raftkv.aio.connect([silent.address, other.address], timeout=WAIT_S, limits=Limits(stall_s=0.1)) as kv:
        await kv.get("warm")
        silent.may_proceed.clear()
        hogging = asyncio.create_task(hog())
        await kv.get("k")
        hogging.cancel()

    assert other.batches == [1]


@pytest.mark.long
async def test_a_write_that_times_out_after_it_was_sent_is_unknown(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("warm", "up")
        store.may_proceed.clear()
        start = time.monotonic()
        async with asyncio.timeout(WAIT_S):
            with pytest.raises(raftkv.DeadlineExceeded) as write:
                await kv.put("k", "v", timeout=0.1)
            with pytest.raises(raftkv.DeadlineExceeded) as read:
                await kv.get("k", timeout=0.1)

        assert time.monotonic() - start > 0.15
    assert write.value.outcome is Outcome.UNKNOWN
    assert read.value.outcome is Outcome.NOT_APPLIED


@pytest.mark.long
async def test_a_slow_read_is_retried_elsewhere_with_growing_delays(new_store: NewStore) -> None:
    stores = [await new_store() for _ in range(3)]
    for store in stores:
        store.may_proceed.clear()
    async with raftkv.aio.connect([store.address for store in stores], limits=Limits(stall_s=0.05)) as kv:
        began = time.monotonic()
        reading = asyncio.create_task(anext(kv.range(prefix="", descending=True)))
        await eventually(lambda: sum(store.unary for store in stores) == 5)
        took = time.monotonic() - began
        reading.cancel()

    assert took > 0.05 + 0.1 + 0.2 + 0.4


@pytest.mark.long
async def test_operations_of_one_batch_keep_their_own_deadlines(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("warm", "up")
        store.may_proceed.clear()
        short, long = (asyncio.create_task(kv.put("k", "v", timeout=t)) for t in (0.1, WAIT_S))
        with pytest.raises(raftkv.DeadlineExceeded) as caught:
            await short
        assert caught.value.outcome is Outcome.UNKNOWN
        await eventually(lambda: store.batches == [1, 2])

        store.may_proceed.set()
        assert (await long).revision == 4


@pytest.mark.long
async def test_a_write_that_times_out_in_the_queue_is_not_applied(store: FakeStore) -> None:
    store.may_proceed.clear()
    async with raftkv.aio.connect(store.address) as kv:
        first = asyncio.create_task(kv.put("first", "v"))
        await eventually(lambda: store.batches == [1])
        with pytest.raises(raftkv.DeadlineExceeded, match="never sent") as caught:
            await kv.put("second", "v", timeout=0.1)
        assert caught.value.outcome is Outcome.NOT_APPLIED

        store.may_proceed.set()
        await first
    assert store.applied == [b"first"]


@pytest.mark.long
async def test_a_timeout_does_not_name_the_error_of_another_call(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address, limits=Limits(flights_max=1)) as kv:
        store.on_command = lambda _: failure(Code.INVALID_ARGUMENT, "etcdserver: key is not provided", not_applied=True)
        with pytest.raises(raftkv.InvalidArgument):
            await kv.put("", "v")
        store.on_command = None
        store.may_proceed.clear()
        first = asyncio.create_task(kv.put("first", "v"))
        await eventually(lambda: len(store.batches) == 2)

        with pytest.raises(raftkv.DeadlineExceeded, match="earlier calls were still waiting for a response"):
            await kv.put("second", "v", timeout=0.1)

        store.may_proceed.set()
        await first


@pytest.mark.long
async def test_a_call_to_one_endpoint_is_never_sent_to_another(new_store: NewStore) -> None:
    first, second = await new_store(), await new_store()
    dead = f"127.0.0.1:{free_port()}"
    async with raftkv.aio.connect([first.address, second.address, dead]) as kv:
        assert (await kv.status(second.address)).version == "fake"
        assert (first.unary, second.unary) == (0, 1)

        with pytest.raises(raftkv.Unavailable, match=f"cannot connect to {dead}"):
            await kv.status(dead)
        second.may_proceed.clear()
        with pytest.raises(raftkv.DeadlineExceeded, match="no answer from"):
            await kv.status(second.address, timeout=0.1)


async def test_a_read_cancelled_by_a_closing_server_is_retried_elsewhere(new_store: NewStore) -> None:
    """gRPC ends calls that a closing server has not started, with the status and the text CANCELLED."""
    first, second = await new_store(), await new_store()
    second.data[b"k"] = b"v"

    async def cancel(request: Any, context: Any) -> None:
        await context.abort(grpc.StatusCode.CANCELLED, "CANCELLED")

    first.on_batch = cancel
    async with raftkv.aio.connect([first.address, second.address]) as kv:
        item = await kv.get("k")

    assert item is not None
    assert item.text == "v"


@pytest.mark.long
@own_transport_only
async def test_an_endpoint_whose_response_still_arrives_is_kept(tmp_path: Path) -> None:
    """On a slow network, the client requests pages that take a second, which is longer than `stall_s`."""
    requests: list[bytes] = []
    message = framed(rpc_pb2.RangeResponse(kvs=[mvcc_pb2.KeyValue(key=b"k", value=b"v" * 200)]).SerializeToString())

    def frame(kind: int, flags: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3) + bytes((kind, flags, 0, 0, 0, 1)) + payload

    async def answer_slowly(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"\0\0\0\4\0\0\0\0\0")  # SETTINGS
        requests.append(await reader.readuntil(b"/etcdserverpb.KV/Range"))
        writer.write(frame(1, 4, b"\x88\x0f\x10\x10application/grpc"))
        for start in range(0, len(message), 10):
            writer.write(frame(0, 0, message[start : start + 10]))
            await asyncio.sleep(0.1)
        writer.write(frame(1, 5, b"\0\x0bgrpc-status\x010"))
        await reader.read()
        writer.close()

    paths = [str(tmp_path / name) for name in ("a", "b")]
    async with AsyncExitStack() as servers:
        for path in paths:
            await servers.enter_async_context(await asyncio.start_unix_server(answer_slowly, path))
        async with raftkv.aio.connect([f"unix://{path}" for path in paths], limits=Limits(stall_s=1.0)) as kv:
            item = await anext(kv.range(prefix="", descending=True))

    assert (item.name, len(requests)) == ("k", 1)
