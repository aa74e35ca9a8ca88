"""Locks that are taken on the calling thread, and their move to the event loop.

The blocking client has its event loop on another thread. A call or a lock is *direct* if it does not wake that loop.
`warm` repeats a call until direct calls work. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import itertools
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import raftkv
from raftkv.client.threads import direct_line, runner
from tests.client.test_direct_line import is_direct, is_interrupted, warm
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def kv(node: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[raftkv.Client]:
    monkeypatch.setattr(direct_line, "CALLS_BEFORE", 0)
    monkeypatch.setattr(direct_line, "CALLS_AFTER_FAILURE", 0)
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        wait_for(lambda: kv.put("warm", "") and kv._sender.has_compound_commands(), "a batch was answered")
        yield kv


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def hold(lock: raftkv.Lock | raftkv.Semaphore) -> None:
    with lock as held:
        assert held.is_held
    assert held.lost.is_set()


@pytest.mark.parametrize("slots", [1, 2])
def test_a_free_lock_with_a_long_history_does_not_wake_the_event_loop(kv: raftkv.Client, name: str, slots: int) -> None:
    kv.put_many({f"{name}/{number}": "" for number in range(80)})
    kv.delete(prefix=name)
    make = partial(kv.lock, name) if slots == 1 else partial(kv.semaphore, name, slots)

    wait_for(lambda: is_direct(lambda: hold(make())), "every lock wakes it")


def test_a_directly_taken_lock_is_lost_when_its_key_is_deleted(kv: raftkv.Client, name: str) -> None:
    with pytest.raises(raftkv.LeaseLost, match="deleted"), kv.lock(name, ttl=600) as lock:
        kv.delete(lock.key)
    told: list[raftkv.Lock] = []
    lock = kv.lock(name, ttl=600, on_lost=told.append)
    lock.acquire()

    kv.delete(lock.key)

    assert lock.lost.wait(WAIT_S)
    wait_for(lambda: told == [lock], "on_lost was not called")


def test_a_directly_taken_lock_is_renewed(kv: raftkv.Client, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    is_renewed = threading.Event()
    validity = "raftkv.client.coordination.lease_validity"
    monkeypatch.setattr(f"{validity}.LeaseValidity.renew_in", lambda *_: 0.1)
    monkeypatch.setattr(f"{validity}.LeaseValidity.renewed", lambda *_, **__: is_renewed.set())

    with kv.lock(name, ttl=600):
        assert is_renewed.wait(WAIT_S)


@pytest.mark.usefixtures("patient_leaving")
def test_closing_the_client_releases_a_directly_taken_lock(kv: raftkv.Client, node: str, name: str) -> None:
    with kv.lock(name, ttl=600) as lock, ThreadPoolExecutor() as pool, raftkv.connect(node, timeout=WAIT_S) as other:
        pool.submit(kv.close).result()

        assert not lock.is_held
        assert not other.exists(lock.key)


@pytest.mark.parametrize("defer_s", [0, 0.002, 60])
def test_threads_exclude_each_other_whenever_their_lock_moves_to_the_event_loop(
    kv: raftkv.Client, name: str, monkeypatch: pytest.MonkeyPatch, defer_s: float
) -> None:
    monkeypatch.setattr(runner, "DEFER_S", defer_s)
    tokens: list[int] = []

    def use(lock: raftkv.Lock) -> None:
        with lock:
            tokens.append(lock.fencing_token)
            assert kv.txn().when(lock.fence).commit().succeeded
            assert (lock.is_held, lock.fencing_token) == (True, tokens[-1])

    with ThreadPoolExecutor(3) as pool:
        for _ in range(10):
            shared = kv.lock(name, ttl=600, timeout=WAIT_S)
            list(pool.map(use, [shared, shared, kv.lock(name, ttl=600, timeout=WAIT_S)]))

    assert (tokens, kv.count(prefix=name)) == (sorted(set(tokens)), 0)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.usefixtures("collected")
@pytest.mark.parametrize("step", ["acquire", "release"])
def test_a_lock_is_free_after_an_interrupt_at_any_point(
    kv: raftkv.Client, name: str, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    monkeypatch.setattr(runner, "DEFER_S", 60)
    for at in itertools.count():
        warm(kv)
        lock = kv.lock(name, ttl=600, timeout=WAIT_S)
        if step == "release":
            lock.acquire()
        if not is_interrupted(getattr(lock, step), at, KeyboardInterrupt, "raftkv.client."):
            break
        if step == "release" and lock.is_held:  # The release had not begun.
            lock.release()
        hold(lock)
    assert at > 20
