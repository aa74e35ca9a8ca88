"""Blocking calls that are sent on the calling thread: their failures, interrupts and failovers.

The blocking client has its event loop on another thread, where the *engine* sends and retries requests. A *direct*
call bypasses both on a connection of its own, the *line*. `warm` repeats a put until it is direct. docs/glossary.md
explains *session*. `node` is the address of a one-node cluster. `new_store` starts a `FakeStore`, a gRPC server in
this process, whose calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import select
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
import pytest_asyncio

import raftkv
import raftkv.testing
from raftkv import Outcome
from raftkv.client.threads import direct_line
from raftkv.client.transport import batch_stream
from raftkv.client.transport.batch_stream import answer_in
from raftkv.client.transport.outcomes import failure_of
from raftkv.errors import PERMISSION_DENIED, SESSION_EXPIRED, Code
from raftkv.lab.linearizability.history import Recorder
from raftkv.lab.linearizability.judge import check
from raftkv.net.grpc_status import End
from raftkv.pb import store_pb2
from tests.certificate_files import Authority
from tests.client.fakes import FakeStore
from tests.server.process import servers_in
from tests.state.auth.signing_in import PASSWORD, READ_WRITE
from tests.state.auth.test_certificates import with_certificate
from tests.support import WAIT_S, eventually, wait_for

pytestmark = pytest.mark.long

NewStore = Callable[..., Awaitable[FakeStore]]


@pytest.fixture(autouse=True)
def _early_line(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"CALLS_BEFORE": 0, "CALLS_AFTER_FAILURE": 0, "IDLE_S": 1e9, "POLL_INTERVAL_S": 0.1}.items():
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
    store.may_proceed.clear()

    with pytest.raises(raftkv.DeadlineExceeded, match="no answer from") as caught:
        await asyncio.to_thread(client.put, "k", "v", timeout=0.05)

    assert caught.value.outcome is Outcome.UNKNOWN


async def test_a_slow_response_counts_although_the_call_was_repeated(store: FakeStore, client: raftkv.Client) -> None:
    client._sender.runner.current_engine().idle_connection.silence.stall_s = 0.05
    (first := store.may_proceed).clear()
    putting = asyncio.create_task(asyncio.to_thread(client.put, "k", "v"))
    await eventually(lambda: bool(store.batches))
    store.may_proceed = asyncio.Event()
    await eventually(lambda: len(store.batches) > 1)

    first.set()
    await putting

    assert store.applied == [b"k"]


async def test_closing_the_client_ends_a_direct_write(store: FakeStore, client: raftkv.Client) -> None:
    store.may_proceed.clear()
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


async def test_a_line_closes_with_the_engines_connection(store: FakeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct_line, "POLL_INTERVAL_S", 1e6)
    with raftkv.connect(store.address, timeout=WAIT_S) as kv:
        await asyncio.to_thread(warm, kv)

        await asyncio.to_thread(kv._sender.runner.run, lambda engine: engine.idle_connection.close())

        await eventually(lambda: not store.open_streams)


def is_interrupted(call: Callable[[], object], at: int, kind: type[BaseException], within: str) -> bool:
    """Raise an exception at a point where Python runs signal handlers: as a function begins, or a C function returns."""
    steps, before, interrupt = itertools.count(), sys.getprofile(), kind()

    def profile(frame: FrameType, event: str, _: Any) -> None:
        is_ours = frame.f_globals["__name__"].startswith(within) and frame.f_code.co_name[0] != "<"
        if is_ours and event in ("call", "c_return") and next(steps) == at:
            raise interrupt

    sys.setprofile(profile)
    try:
        call()
    except kind as error:
        if error is not interrupt:
            raise
        return True
    finally:
        sys.setprofile(before)
    assert next(steps) <= at, "the exception was swallowed"
    return False


@pytest.mark.parametrize(("kind", "within"), [(KeyboardInterrupt, "raftkv."), (TimeoutError, "raftkv.net.blocking")])
def test_an_interrupt_at_any_point_of_a_direct_call_leaves_the_client_correct(
    node: str, kind: type, within: str
) -> None:
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        for at in itertools.count():
            warm(kv)
            operation = raftkv.client.calls.put("interrupted", at)
            if not is_interrupted(partial(kv._sender.runner.perform, operation, WAIT_S), at, kind, within):
                break
            assert kv.put("next", at).revision == kv.require("next").mod_revision
    assert at > 10


@pytest.mark.parametrize("poll", [None, lambda: None], ids=["eventlet", "gevent"])
def test_calls_use_the_event_loop_if_poll_is_patched(node: str, monkeypatch: pytest.MonkeyPatch, poll: object) -> None:
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        warm(kv)
        monkeypatch.setattr(select, "poll", poll)

        assert not is_direct(lambda: kv.put("patched", ""))


async def test_a_line_that_the_server_has_closed_is_replaced(
    store: FakeStore, client: raftkv.Client, new_store: NewStore
) -> None:
    await store.stop()
    again = await new_store(port=int(store.address.rpartition(":")[2]), sessions={})

    await asyncio.to_thread(client.put, "k", "v")

    assert again.applied == [b"k"]
    await asyncio.to_thread(warm, client)


def test_direct_calls_work_with_tls_and_log_in_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ca, password = Authority(tmp_path / "ca"), PASSWORD.format(name="u")
    cert, key = map(str, ca.issue("no user", hosts=["127.0.0.1"]))
    with servers_in(tmp_path) as servers:
        address = f"127.0.0.1:{servers.ports(1)[0]}"
        tls = ("--cert-file", cert, "--key-file", key, "--trusted-ca-file", str(ca.file), "--client-cert-auth")
        servers.start("--listen-client-urls", f"https://{address}", *tls, "--auth-token-ttl", "1").ready()
        kv = raftkv.connect(address, ca_cert=ca.file, cert=cert, key=key, user="u", password=password, timeout=WAIT_S)
        with closing(with_certificate(ca, address, "root")) as root, kv:

            def change_password() -> None:
                root.auth("UserChangePassword", name="u", password=password)

            def stay_idle() -> None:
                monkeypatch.setattr(direct_line, "IDLE_S", 1)
                threading.Event().wait(2)
                warm(kv)

            root.add_role("r", (b"w", b"x", READ_WRITE))
            root.add_user("u", "r")
            numbers, login = itertools.count(1), kv._sender.access.login
            kv.put("wide", bytes(300_000))
            for end_login in (root.enable_auth, change_password, stay_idle):
                warm(kv)
                token = login.token
                for _ in range(10):  # Each use renews a token, so its expiry cannot be polled.
                    end_login()
                    with kv.lock("watchman", ttl=600):
                        assert kv.increment("wins") == next(numbers)
                    if login.token != token:
                        break
                assert login.token != token
            warm(kv)
            assert kv.require("wide").value == bytes(300_000)
            for forbidden in (partial(kv.increment, "other"), kv.lock("other").acquire):
                with pytest.raises(raftkv.PermissionDenied):
                    forbidden()


FORKING = """
import os, signal, sys, threading, uuid, raftkv
from raftkv.client.coordination import ownership
from raftkv.client.threads import direct_line

direct_line.CALLS_BEFORE, ownership.WATCH_AFTER_S = 0, 0
kv, name = raftkv.connect(sys.argv[1], timeout=60), uuid.uuid4().hex

def count(times):
    for _ in range(times):
        with kv.lock(name, ttl=600):
            kv.put(name + "-copy", kv.increment(name))

thread = threading.Thread(target=count, args=(30,))
thread.start()
for _ in range(5):
    count(2)
    lock = kv.lock(name + "-parent", ttl=600)
    lock.acquire()
    if not (child := os.fork()):
        signal.alarm(60)
        was_held = lock.is_held
        lock.release()
        count(4)
        os._exit(was_held)
    assert os.waitpid(child, 0)[1] == 0 and lock.is_held and kv.exists(lock.key)
    lock.release()
thread.join()
print(kv.get(name).text, kv.get(name + "-copy").text)
kv.close()
"""


def test_direct_calls_and_locks_survive_the_forks_of_another_thread(node: str) -> None:
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, node]

    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)

    assert (done.stdout, done.stderr) == ("60 60\n", "")


@pytest.mark.parametrize("threads", [1, 8])
def test_increments_are_applied_once_although_responses_are_lost(
    node: str, monkeypatch: pytest.MonkeyPatch, threads: int
) -> None:
    """A seed chooses the lost responses. The client has two names for the node, between which it fails over."""
    rng, key = random.Random(threads), f"once-{threads}"

    def unreliable_answer(response: Any, address: str) -> Any:
        lost = failure_of(End(Code.UNAVAILABLE, "the connection broke"))
        return lost if rng.random() < 0.2 else answer_in(response, address)

    with raftkv.connect([node, node.replace("127.0.0.1", "localhost")], timeout=WAIT_S) as kv:
        warm(kv)
        monkeypatch.setattr(direct_line, "answer_in", unreliable_answer)
        monkeypatch.setattr(batch_stream, "answer_in", unreliable_answer)
        with ThreadPoolExecutor(threads) as pool:
            numbers = sorted(pool.map(kv.increment, [key] * 100))

        assert (numbers, kv.require(key).text) == (list(range(1, 101)), "100")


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
