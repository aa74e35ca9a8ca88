"""Blocking calls that are sent on the calling thread: their failures, interrupts and failovers."""

from __future__ import annotations

import asyncio
import itertools
import random
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import pytest
import pytest_asyncio

import raftkv
import raftkv.testing
from raftkv import Outcome
from raftkv.client.threads import direct_line
from raftkv.errors import PERMISSION_DENIED, SESSION_EXPIRED, Code
from raftkv.lab.linearizability.history import Recorder
from raftkv.lab.linearizability.judge import check
from raftkv.pb import store_pb2
from tests.client.fakes import FakeStore
from tests.support import WAIT_S, eventually, wait_for

NewStore = Callable[..., Awaitable[FakeStore]]


@pytest.fixture(autouse=True)
def _early_line(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"CALLS_BEFORE": 0, "CALLS_AFTER_FAILURE": 0, "IDLE_S": 1e9}.items():
        monkeypatch.setattr(direct_line, name, value)


def is_direct(call: Callable[[], object]) -> bool:
    """Make a call, and return whether it did without waking the event loop."""
    called, before = set(), sys.getprofile()
    sys.setprofile(lambda frame, *_: called.add(frame.f_code.co_name))
    try:
        call()
    finally:
        sys.setprofile(before)
    return "call_soon_threadsafe" not in called


def warm(kv: raftkv.Client) -> None:
    wait_for(lambda: is_direct(lambda: kv.put("warm", "")), "no put is direct")


@pytest_asyncio.fixture(loop_scope="function")
async def store(new_store: NewStore) -> FakeStore:
    return await new_store(sessions={})


@pytest_asyncio.fixture(loop_scope="function")
async def client(store: FakeStore) -> AsyncIterator[raftkv.Client]:
    with raftkv.connect(store.address, timeout=WAIT_S) as kv:
        await asyncio.to_thread(warm, kv)
        store.batches.clear()
        store.applied.clear()
        yield kv


def refusal(code: Code, message: str) -> store_pb2.Answer:
    return store_pb2.Answer(failure={"code": code.value, "message": message, "outcome": "NOT_APPLIED"})


@pytest.mark.parametrize(
    "call",
    [lambda kv: kv.get("lone"), lambda kv: kv.put("lone", 1, ttl=3600), lambda kv: kv.increment("lone")],
    ids=["get", "put with a TTL", "increment"],
)
def test_a_lone_call_does_not_wake_the_event_loop(node: str, call: Callable[[raftkv.Client], object]) -> None:
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        wait_for(lambda: is_direct(lambda: call(kv)), "every call wakes it")


async def test_a_direct_write_whose_response_is_lost_is_applied_once(store: FakeStore, client: raftkv.Client) -> None:
    store.loses_answers = True
    putting = asyncio.create_task(asyncio.to_thread(client.put, "k", "v"))
    await eventually(lambda: len(store.batches) > 1)
    store.loses_answers = False

    await putting

    assert store.applied == [b"k"]


async def test_a_refused_direct_write_is_sent_once_and_not_applied(store: FakeStore, client: raftkv.Client) -> None:
    store.on_command = lambda _: refusal(Code.PERMISSION_DENIED, PERMISSION_DENIED)

    with pytest.raises(raftkv.PermissionDenied) as caught:
        await asyncio.to_thread(client.put, "k", "v")

    assert (caught.value.outcome, store.batches) == (Outcome.NOT_APPLIED, [1])


async def test_an_expired_session_of_direct_writes_is_replaced(store: FakeStore, client: raftkv.Client) -> None:
    expired = store.commands[-1].session
    store.on_command = lambda one: refusal(Code.NOT_FOUND, SESSION_EXPIRED) if one.session == expired else None

    await asyncio.to_thread(warm, client)

    assert store.commands[-1].session != expired


async def test_an_unanswered_direct_write_has_an_unknown_outcome(store: FakeStore, client: raftkv.Client) -> None:
    store.gate.clear()

    with pytest.raises(raftkv.DeadlineExceeded, match="no answer from") as caught:
        await asyncio.to_thread(client.put, "k", "v", timeout=0.05)

    assert caught.value.outcome is Outcome.UNKNOWN


async def test_closing_the_client_ends_a_direct_write(store: FakeStore, client: raftkv.Client) -> None:
    store.gate.clear()
    putting = asyncio.create_task(asyncio.to_thread(client.put, "k", "v"))
    await eventually(lambda: bool(store.batches))

    await asyncio.to_thread(client.close)

    with pytest.raises(raftkv.Cancelled) as caught:
        await putting
    assert caught.value.outcome is Outcome.UNKNOWN
    await eventually(lambda: not store.open_streams)


@pytest.mark.usefixtures("client")
async def test_an_idle_line_is_closed_without_a_further_call(store: FakeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct_line, "IDLE_S", 0)

    await eventually(lambda: len(store.open_streams) == 1)


@pytest.mark.long
def test_an_interrupt_in_any_function_of_a_direct_call_leaves_the_client_correct(node: str) -> None:
    def is_interrupted(at: int) -> bool:
        steps, before = itertools.count(), sys.gettrace()

        def trace(frame: FrameType, event: str, _: Any) -> Any:
            is_ours = frame.f_globals["__name__"].startswith("raftkv.") and frame.f_code.co_name[0] != "<"
            if is_ours and event in ("call", "return") and next(steps) == at:
                raise KeyboardInterrupt
            return trace

        operation = raftkv.client.calls.put("interrupted", at)
        sys.settrace(trace)
        try:
            kv.sender.runner.perform(operation, WAIT_S)
        except KeyboardInterrupt:
            return True
        finally:
            sys.settrace(before)
        return False

    with raftkv.connect(node, timeout=WAIT_S) as kv:
        for at in itertools.count():
            warm(kv)
            if not is_interrupted(at):
                break
            assert kv.put("next", at).revision == kv.require("next").mod_revision
    assert at > 20


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill", "pause", "stop"])
def test_increments_are_linearizable_while_the_leader_fails(fault: str) -> None:
    recorder, is_done = Recorder(), threading.Event()
    numbers = itertools.count()

    def count(name: str) -> None:
        rng = random.Random(name)
        with cluster.connect(leader, *(set(cluster.names) - {leader}), timeout=WAIT_S) as kv:
            while not is_done.is_set():
                args: Any = {"key": f"n{next(numbers) // 100}", "by": rng.choice((-2, 1, 2)), "least": 0}
                call = recorder.now()
                recorder.returned(name, call, "increment", args, {"number": kv.increment(**args)})

    def wait_for_more() -> None:
        wanted = len(recorder.operations) + 250
        wait_for(lambda: len(recorder.operations) > wanted, "too few increments")

    with raftkv.testing.cluster(3, links=False) as cluster, ThreadPoolExecutor(4) as pool:
        leader = cluster.leader
        clients = pool.map(count, "abcd")
        try:
            wait_for_more()
            getattr(cluster, fault)(leader)
            wait_for_more()
        finally:
            is_done.set()
        list(clients)

    verdict = check(recorder.operations)
    assert verdict.ok, verdict
