"""Writes with a session are repeated after errors, and applied once.

A session is the cluster's record of a client's numbered writes, by which it recognizes a retry. `new_store` starts a
`FakeStore`, a gRPC server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import pytest

import raftkv
from raftkv import Limits, Outcome
from raftkv.errors import AUTH_FAILED, NO_SPACE, SESSION_EXPIRED, SESSION_FULL, UNKNOWN_LOGIN, USER_NAME_EMPTY, Code
from tests.client.fakes import FakeStore, failure
from tests.client.test_failover import repeat_until_timeout_with
from tests.support import eventually

pytestmark = pytest.mark.usefixtures("transport")
NewStore = Callable[..., Awaitable[FakeStore]]


@pytest.fixture
async def pair(new_store: NewStore) -> tuple[FakeStore, FakeStore]:
    """Two nodes of one cluster, which share their sessions."""
    memory: dict[tuple[int, int], Any] = {}
    return await new_store(sessions=memory), await new_store(sessions=memory)


def addresses(pair: tuple[FakeStore, FakeStore]) -> list[str]:
    return [store.address for store in pair]


async def lose_answer(request: Any, context: Any) -> None:
    """End the stream as a broken connection does, without a status of the server."""
    await context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")


@pytest.mark.long
async def test_a_write_whose_response_was_lost_is_repeated_and_applied_once(
    pair: tuple[FakeStore, FakeStore],
) -> None:
    """Without a session the client could not send the write again, because it might be applied twice."""
    first, second = pair

    first.loses_answers = True
    async with raftkv.aio.connect(addresses(pair)) as kv:
        put = await kv.put("k", "v")

        assert put.revision == 2
        assert (first.applied, second.applied) == ([b"k"], [])
        assert [(command.session, command.sequence) for command in second.commands] == [(301, 1)]


@pytest.mark.long
async def test_a_write_waiting_at_a_silent_endpoint_is_repeated_at_another(pair: tuple[FakeStore, FakeStore]) -> None:
    silent, other = pair
    silent.may_proceed.clear()
    async with raftkv.aio.connect(addresses(pair), limits=Limits(stall_s=0.1)) as kv:
        put = await kv.put("k", "v")

        assert other.applied == [b"k"]
        silent.may_proceed.set()
        await kv.put("next", "v")
        assert put.revision == 2
    assert (silent.applied, other.applied) == ([], [b"k", b"next"])


async def test_received_responses_are_acknowledged_to_the_session(pair: tuple[FakeStore, FakeStore]) -> None:
    async with raftkv.aio.connect(addresses(pair)) as kv:
        for _ in range(3):
            await kv.put("k", "v")
        await asyncio.gather(*(kv.put("k", "v") for _ in range(3)))

    numbers = [(command.sequence, command.settled_below) for command in pair[0].commands]
    assert numbers == [(1, 1), (2, 2), (3, 3), (4, 4), (5, 0), (6, 0)]


@pytest.mark.long
async def test_a_client_that_only_reads_opens_no_session(pair: tuple[FakeStore, FakeStore]) -> None:
    async with raftkv.aio.connect(addresses(pair)) as kv:
        await kv.get("k")
        assert pair[0].opened == 0

        await asyncio.gather(kv.get("k"), kv.put("k", "v"), kv.delete("k"), kv.get("k"))
        assert pair[0].opened == 1


async def test_an_expired_session_is_replaced(pair: tuple[FakeStore, FakeStore]) -> None:
    store = pair[0]
    store.on_command = lambda command: (
        failure(Code.FAILED_PRECONDITION, SESSION_EXPIRED, not_applied=True) if command.session == 301 else None
    )
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("k", "v")

    assert (store.opened, store.applied) == (2, [b"k"])


@pytest.mark.long
async def test_an_unanswered_write_of_an_expired_session_stays_unknown(pair: tuple[FakeStore, FakeStore]) -> None:
    first, second = pair

    first.on_batch = lose_answer
    second.on_command = lambda command: failure(Code.FAILED_PRECONDITION, SESSION_EXPIRED, not_applied=True)
    async with raftkv.aio.connect(addresses(pair)) as kv:
        with pytest.raises(raftkv.SessionExpired) as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.UNKNOWN
    assert second.opened == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("code", "text"),
    [
        (Code.RESOURCE_EXHAUSTED, NO_SPACE),
        (Code.INVALID_ARGUMENT, AUTH_FAILED),  # The password was changed meanwhile.
        (Code.INVALID_ARGUMENT, USER_NAME_EMPTY),
    ],
)
async def test_a_refused_retry_leaves_the_outcome_of_a_write_unknown(
    pair: tuple[FakeStore, FakeStore], code: Code, text: str
) -> None:
    first, second = pair

    first.on_batch = lose_answer
    second.on_command = lambda command: failure(code, text, not_applied=True)
    async with raftkv.aio.connect(addresses(pair)) as kv:
        with pytest.raises(raftkv.RequestError, match=text) as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.UNKNOWN


@pytest.mark.long
@pytest.mark.parametrize("code", ["CANCELLED", "UNKNOWN", "ABORTED", "INTERNAL"])
async def test_a_write_that_a_proxy_broke_off_is_sent_again(pair: tuple[FakeStore, FakeStore], code: str) -> None:
    store = pair[0]

    async def break_off(request: Any, context: Any) -> None:
        store.on_batch = None
        await context.abort(grpc.StatusCode[code], "upstream reset")

    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("opens", "the session")
        store.on_batch = break_off
        await kv.put("k", "v")
        store.on_batch = break_off
        assert await kv.get("k") is not None

    assert store.applied == [b"opens", b"k"]


async def test_a_write_that_the_server_itself_failed_to_answer_is_not_sent_again(
    pair: tuple[FakeStore, FakeStore],
) -> None:
    store = pair[0]

    async def fail(request: Any, context: Any) -> None:
        await context.abort(grpc.StatusCode.UNKNOWN, "etcdserver: the server failed to answer; its log says why")

    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("opens", "the session")
        store.on_batch = fail
        with pytest.raises(raftkv.RequestError, match="its log says why") as caught:
            await kv.put("k", "v")

    assert caught.value.outcome is Outcome.UNKNOWN
    assert len(store.batches) == 2


@pytest.mark.long
async def test_an_unanswered_write_without_another_endpoint_is_unknown(pair: tuple[FakeStore, FakeStore]) -> None:
    store = pair[0]

    store.on_batch = lose_answer
    async with raftkv.aio.connect(store.address) as kv:
        error = await repeat_until_timeout_with("was sent and had no answer", lambda: kv.put("k", "v", timeout=0.5))

    assert error.outcome is Outcome.UNKNOWN


async def test_an_unanswered_write_is_unknown_when_the_client_is_closed(pair: tuple[FakeStore, FakeStore]) -> None:
    store = pair[0]

    store.on_batch = lose_answer
    async with raftkv.aio.connect(store.address) as kv:
        write = asyncio.create_task(kv.put("k", "v", timeout=30))
        await eventually(lambda: len(store.batches) > 1)
    with pytest.raises(raftkv.Cancelled) as caught:
        await write

    assert caught.value.outcome is Outcome.UNKNOWN


@pytest.mark.long
async def test_a_server_without_sessions_gets_plain_writes(new_store: NewStore) -> None:
    store = await new_store()
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("k", "v")
        await kv.put("k", "v")

    assert (store.batches, store.commands) == ([1, 1], [])


@pytest.mark.long
async def test_a_full_session_still_repeats_its_own_writes(
    pair: tuple[FakeStore, FakeStore], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A repeated write already has its place in the session and must not wait for a free one."""
    monkeypatch.setattr("raftkv.client.transport.session.OUTSTANDING_MAX", 4)
    store = pair[0]

    async def lose_one_answer(request: Any, context: Any) -> None:
        store.on_batch = None
        await lose_answer(request, context)

    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("opens", "the session")
        store.on_batch = lose_one_answer
        await asyncio.gather(*(kv.put(f"k{number}", "v") for number in range(6)))

    assert sorted(store.applied) == [b"k0", b"k1", b"k2", b"k3", b"k4", b"k5", b"opens"]
    assert store.opened == 1


@pytest.mark.long
@pytest.mark.parametrize("code", [grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED])
async def test_opening_a_session_is_retried_after_a_timeout(
    pair: tuple[FakeStore, FakeStore], code: grpc.StatusCode
) -> None:
    """A timeout does not mean that the server has no sessions. Taking it for that would turn retries off."""
    store = pair[0]

    async def fail_once(request: Any, context: Any) -> None:
        store.on_open = None
        await context.abort(code, "not now")

    store.on_open = fail_once
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("k", "v")

    assert [(command.session, command.sequence) for command in store.commands] == [(302, 1)]


@pytest.mark.long
async def test_the_batch_stream_of_an_expired_login_is_closed(new_store: NewStore) -> None:
    """A server accepts only a few streams of batches on a connection."""
    store = await new_store()
    refusals = iter([UNKNOWN_LOGIN] * 3)
    store.on_command = lambda _: (
        failure(Code.UNAUTHENTICATED, text, not_applied=True) if (text := next(refusals, None)) else None
    )
    async with raftkv.aio.connect(store.address, user="ann", password="secret") as kv:
        await kv.put("k", "v")

        assert store.streams > 1
        await eventually(lambda: len(store.open_streams) == 1)


async def test_a_write_that_a_full_session_refuses_is_repeated_with_a_new_number(new_store: NewStore) -> None:
    """Its first number would prevent servers from deleting the results of later writes, so the session stayed full."""
    store = await new_store(sessions={})
    refusals = iter([failure(Code.RESOURCE_EXHAUSTED, SESSION_FULL, not_applied=True)])
    store.on_command = lambda _: next(refusals, None)
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("k", "v")

    assert [(command.sequence, command.settled_below) for command in store.commands] == [(1, 1), (2, 2)]


@pytest.mark.long
@pytest.mark.parametrize("refusal_count", [1, 2])
async def test_a_write_in_doubt_keeps_its_number_in_a_full_session_until_it_is_the_oldest(pair, refusal_count):
    first, second = pair
    first.on_batch = lose_answer
    refusals = iter([failure(Code.RESOURCE_EXHAUSTED, SESSION_FULL, not_applied=True)] * refusal_count)
    second.on_command = lambda _: next(refusals, None)
    async with raftkv.aio.connect(addresses(pair)) as kv:
        (result,) = await asyncio.gather(kv.put("k", "v"), return_exceptions=True)

    assert [command.sequence for command in second.commands] == [1, 1]
    assert getattr(result, "outcome", None) is (None if refusal_count == 1 else Outcome.UNKNOWN)
