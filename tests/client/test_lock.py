"""Locks of the client on etcd and on raftkv, together with etcdctl.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from typing import TypeVar

import pytest

import raftkv
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.signatures import this_process
from tests.client.fakes import own_transport_only
from tests.client.test_lease import TTL_S, revoke, wait_for_count
from tests.docs.page import ROOT, Page
from tests.needs import needs
from tests.support import MAY_FORK, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("transport", "patient_leaving")]
WAIT_S = 30.0
T = TypeVar("T")


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def queued(kv: raftkv.Client, name: str) -> int:
    return kv.count(prefix=f"{name}/")


def wait_until_timeout(wait: Callable[[float], T]) -> T:
    """Wait for a lock that is not free, long enough to enter its queue on a slow host."""
    for wait_s in (0.2, 2.0):
        with contextlib.suppress(raftkv.Unreachable):
            return wait(wait_s)
    return wait(WAIT_S)


def test_a_lock_is_a_key_named_after_its_lease(kv: raftkv.Client, name: str) -> None:
    with kv.lock(name) as lock:
        (item,) = kv.range(prefix=f"{name}/")
        assert (item.key, item.json()["process"]) == (lock.key, this_process())
        assert item.key == f"{name}/{item.lease:x}".encode()
        assert lock.fencing_token == item.create_revision
        assert lock.is_held
        lock.require()

    assert queued(kv, name) == 0
    assert not lock.is_held
    assert lock.lost.is_set()


def test_a_lock_is_acquired_in_order_of_the_requests(kv: raftkv.Client, name: str) -> None:
    order: list[tuple[int, int]] = []

    def contend(number: int) -> None:
        with kv.lock(name) as lock:
            order.append((number, lock.fencing_token))

    threads = [threading.Thread(target=contend, args=(number,)) for number in range(4)]
    with kv.lock(name):
        for number, thread in enumerate(threads):
            thread.start()
            wait_for(lambda at=number: queued(kv, name) == at + 2, "it did not queue up")  # type: ignore[misc]
        assert order == []
    for thread in threads:
        thread.join(WAIT_S)

    assert [number for number, _ in order] == [0, 1, 2, 3]
    assert [token for _, token in order] == sorted({token for _, token in order})


def test_a_lock_request_that_times_out_leaves_the_queue(kv: raftkv.Client, name: str) -> None:
    with kv.lock(name) as held:
        late = kv.lock(name)
        with pytest.raises(raftkv.DeadlineExceeded, match=rf"the lock '{name}' was not free within [\d.]+ s"):
            wait_until_timeout(lambda wait_s: late.acquire(timeout=wait_s))
        assert [item.key for item in kv.range(prefix=f"{name}/")] == [held.key]
        with pytest.raises(RuntimeError, match="not held"):
            _ = late.fencing_token
    late.acquire()
    late.release()
    assert queued(kv, name) == 0


async def test_a_cancelled_lock_request_leaves_the_queue(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv, kv.lock(name) as held:
        waiting = asyncio.create_task(kv.lock(name).acquire())
        await wait_for_count(kv, f"{name}/", 2)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert [item.key async for item in kv.range(prefix=f"{name}/")] == [held.key]
        assert held.is_held


def test_a_write_protected_by_a_lost_lock_is_refused(kv: raftkv.Client, name: str) -> None:
    lock = kv.lock(name)
    lock.acquire()
    token = lock.fencing_token
    assert kv.txn().when(lock.fence).then(kv.op.put("guarded", "1")).commit().succeeded

    kv.delete(lock.key)
    with kv.lock(name) as successor:
        assert successor.fencing_token > token
        late = kv.txn().when(lock.fence).then(kv.op.put("guarded", "2")).commit()

    assert not late.succeeded
    item = kv.get("guarded")
    assert item is not None
    assert item.text == "1"
    lock.release()


def test_a_with_block_raises_if_its_lock_was_lost(kv: raftkv.Client, endpoint: str, name: str) -> None:
    told: list[raftkv.Lock] = []

    def lose() -> None:
        with kv.lock(name, ttl=TTL_S, on_lost=told.append) as lock:
            revoke(endpoint, int(lock.key.rpartition(b"/")[2], 16))
            assert lock.lost.wait(WAIT_S)
            assert not lock.is_held
            assert lock.fencing_token > 0

    with pytest.raises(raftkv.LeaseLost):
        lose()
    wait_for(lambda: told, "nobody was told")


def test_a_waiting_client_that_loses_its_lease_never_gets_the_lock(kv: raftkv.Client, endpoint: str, name: str) -> None:
    with kv.lock(name) as held:
        raised: list[BaseException] = []

        def contend() -> None:
            try:
                kv.lock(name, ttl=TTL_S).acquire()
            except raftkv.LeaseLost as error:
                raised.append(error)

        waiting = threading.Thread(target=contend)
        waiting.start()
        wait_for(lambda: queued(kv, name) == 2, "it did not queue up")
        (other,) = (item for item in kv.range(prefix=f"{name}/") if item.key != held.key)
        revoke(endpoint, other.lease)
        waiting.join(WAIT_S)
        assert len(raised) == 1
        assert queued(kv, name) == 1


def test_a_lease_that_ends_just_after_its_key_was_queued_is_reported_as_lost(
    kv: raftkv.Client, endpoint: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    turn = KeyQueue.wait_until_owner

    async def turn_without_lease(queue: KeyQueue, place: QueueEntry) -> QueueEntry | None:
        await asyncio.to_thread(revoke, endpoint, place.lease)
        return await turn(queue, place)

    monkeypatch.setattr(KeyQueue, "wait_until_owner", turn_without_lease)

    with pytest.raises(raftkv.LeaseLost):
        kv.lock(name, ttl=60).acquire()


def test_locks_can_share_a_lease_that_outlives_them(kv: raftkv.Client, name: str) -> None:
    with kv.lease(10) as lease:
        with kv.lock(f"{name}-a", lease=lease) as first, kv.lock(f"{name}-b", lease=lease) as second:
            assert sorted(lease.keys()) == sorted((first.key, second.key))
        assert lease.keys() == ()
        assert not lease.lost.is_set()


def test_acquiring_a_held_lock_again_is_refused(kv: raftkv.Client, name: str) -> None:
    with kv.lock(name) as lock, pytest.raises(RuntimeError, match="held already"):
        lock.acquire()


def test_two_locks_with_one_name_and_lease_exclude_each_other(kv: raftkv.Client, name: str) -> None:
    """The server has one key for both, so waiting on the server would never end."""
    with kv.lease(60) as lease:
        first, second = (kv.lock(name, lease=lease) for _ in range(2))
        for acquire in (second.acquire, lambda: second.acquire(blocking=False), lambda: second.acquire(timeout=1)):
            with first:
                with pytest.raises(RuntimeError, match=f"'{name}' is held already, by another object"):
                    acquire()
                assert (first.is_held, second.is_held) == (True, False)
            assert queued(kv, name) == 0
        with second:
            assert second.is_held


async def test_one_task_cannot_hold_the_same_lock_twice(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv, kv.lease(60) as lease, kv.lock(name, lease=lease) as first:
        second = kv.lock(name, lease=lease)
        with pytest.raises(RuntimeError, match="held already"):
            await second.acquire()
        assert first.is_held
        other = asyncio.create_task(second.acquire(blocking=False))
        assert await other is False


@contextlib.contextmanager
def etcdctl(endpoint: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
    command = ["etcdctl", "--endpoints", endpoint, *arguments]
    with subprocess.Popen(command, env=environment | {"ETCDCTL_API": "3"}, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


@needs("etcdctl")
def test_etcdctl_waits_for_a_lock_of_the_client(kv: raftkv.Client, endpoint: str, name: str) -> None:
    with kv.lock(name) as held, etcdctl(endpoint, "lock", name, "echo", "mine") as theirs:
        wait_for(lambda: queued(kv, name) == 2, "etcdctl did not queue up")
        assert theirs.poll() is None
        held.release()
        assert theirs.communicate(timeout=WAIT_S)[0] == b"mine\n"


@needs("etcdctl")
def test_the_client_waits_for_a_lock_of_etcdctl(kv: raftkv.Client, endpoint: str, name: str) -> None:
    with etcdctl(endpoint, "lock", name) as theirs:
        wait_for(lambda: queued(kv, name) == 1, "etcdctl did not take the lock")
        with pytest.raises(raftkv.DeadlineExceeded):
            wait_until_timeout(lambda wait_s: kv.lock(name, timeout=wait_s).acquire())
        theirs.send_signal(signal.SIGINT)
        with kv.lock(name, timeout=WAIT_S) as lock:
            assert lock.is_held


def test_closing_a_client_releases_locks_and_elections_but_no_lease(
    kv: raftkv.Client, endpoint: str, name: str
) -> None:
    with raftkv.connect(endpoint) as other:
        lock, election, lease = other.lock(name, ttl=600), other.election(f"{name}/office", ttl=600), other.lease(600)
        lent = other.lock(f"{name}/lent", lease=lease)
        assert lock.acquire()
        assert lent.acquire()
        election.campaign("")

    assert [item.key for item in kv.range(prefix=f"{name}/")] == [lent.key]
    assert (lock.is_held, election.is_leader, lock.lost.is_set(), lease.lost.is_set()) == (False, False, True, True)
    revoke(endpoint, lease.id)


async def test_closing_an_async_client_releases_its_locks_and_ends_waiting_tasks(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        async with raftkv.aio.connect(endpoint) as other:
            lock = other.lock(name, ttl=600)
            await lock.acquire()
            waiting = asyncio.create_task(other.lock(name, ttl=600).acquire())
            await wait_for_count(kv, f"{name}/", 2)

        with pytest.raises(raftkv.Cancelled):
            await waiting
        assert await kv.count(prefix=f"{name}/") == 0
        assert not lock.is_held


def test_closing_a_client_ends_threads_that_wait_for_a_lock(kv: raftkv.Client, endpoint: str, name: str) -> None:
    told: list[BaseException] = []

    def wait(lock: raftkv.Lock) -> None:
        try:
            lock.acquire()
        except raftkv.Cancelled as error:
            told.append(error)

    with kv.lock(name):
        with raftkv.connect(endpoint) as other:
            waiting = threading.Thread(target=wait, args=(other.lock(name, ttl=600),))
            waiting.start()
            wait_for(lambda: queued(kv, name) == 2, "it did not queue up")
        waiting.join(WAIT_S)
        assert queued(kv, name) == 1
    assert len(told) == 1


INTERRUPTED = """
import os, signal, sys, raftkv
from raftkv.client.transport import engine

engine.LAST_S = 30.0
kv = raftkv.connect(sys.argv[1])
kv.lock(sys.argv[2], ttl=600).acquire()
if not os.fork():
    sys.exit()  # In good order, and with nothing to give back.
assert os.wait()[1] == 0
assert kv.count(prefix=sys.argv[2]) == 1
signal.raise_signal(signal.SIGINT)
"""


@own_transport_only
def test_an_interrupted_process_releases_its_locks_but_its_child_does_not(
    kv: raftkv.Client, endpoint: str, name: str
) -> None:
    command = [sys.executable, "-c", INTERRUPTED, endpoint, name]
    done = subprocess.run(command, timeout=60, capture_output=True, text=True, check=False)

    assert done.stderr.strip().endswith("KeyboardInterrupt"), done.stderr
    assert queued(kv, name) == 0


FORKING = """
import os, sys, threading, raftkv

with raftkv.connect(sys.argv[1]) as kv:
    held = kv.lock("forked", ttl=600)
    held.acquire()
    tokens = []

    def wait():
        with kv.lock("forked", ttl=600, timeout=30) as lock:
            tokens.append(lock.fencing_token)

    waiting = threading.Thread(target=wait)
    waiting.start()
    while kv.count(prefix="forked/") < 2:
        pass
    for _ in range(3):
        child = os.fork()
        if not child:
            os._exit(0)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    held.release()
    waiting.join()
    assert tokens > [held.fencing_token], tokens
    assert kv.count(prefix="forked/") == 0
"""


@own_transport_only
def test_a_thread_that_waits_for_a_lock_gets_it_although_another_forks(node: str) -> None:
    """This runs in a process of its own because gRPC objects of other tests would not survive the fork."""
    command = [sys.executable, *MAY_FORK, "-c", FORKING, node]
    done = subprocess.run(command, timeout=60, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


# Python runs no handler of a signal that arrives just before a blocking call, until that call returns. So it waits in steps.
HOLDING = """
import sys, time, raftkv

with raftkv.connect(sys.argv[1]) as kv, kv.lock(sys.argv[2], ttl=600):
    print("held", flush=True)
    for _ in range(600):
        time.sleep(0.1)
"""
HOLDING_WITH_ASYNCIO = """
import asyncio, sys, raftkv.aio

async def main():
    async with raftkv.aio.connect(sys.argv[1]) as kv, kv.lock(sys.argv[2], ttl=600):
        print("held", flush=True)
        await asyncio.sleep(600)

asyncio.run(main())
"""


@pytest.mark.parametrize("program", [HOLDING, HOLDING_WITH_ASYNCIO], ids=["threads", "asyncio"])
@own_transport_only
def test_the_example_for_sigterm_in_the_manual_releases_the_lock(node: str, name: str, program: str) -> None:
    blocks = Page(ROOT / "docs/python-client.md").blocks
    (example,) = (block.text for block in blocks if "SIGTERM, lambda *_: sys.exit" in block.text)
    command = [sys.executable, "-c", example + program, node, name]
    with (
        raftkv.connect(node) as kv,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
    ):
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        process.terminate()
        assert process.wait(WAIT_S) == 0

        assert kv.lock(name).acquire(blocking=False)


def test_a_lock_of_a_blocked_event_loop_is_lost(node: str, name: str) -> None:
    """A blocked event loop cannot renew the lease, as the manual says."""

    async def block() -> None:
        async with raftkv.aio.connect(node) as kv, kv.lock(name, ttl=1) as lock:
            time.sleep(1.5)  # noqa: ASYNC251 - this is what it is about
            assert lock.lost.is_set()

    with pytest.raises(raftkv.LeaseLost):
        asyncio.run(block())


@pytest.mark.parametrize("steps", range(1, 8))
async def test_a_cancelled_request_for_a_lease_and_its_key_leaves_the_lock_free(node: str, steps: int) -> None:
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        await kv.put("cancelled", "")
        taking = asyncio.create_task((lock := kv.lock("cancelled", ttl=600)).acquire())
        for _ in range(steps):
            await asyncio.sleep(0)

        taking.cancel()
        await asyncio.wait([taking])
        if not taking.cancelled():
            await lock.release()

        async with kv.lock("cancelled", timeout=WAIT_S) as other:
            assert other.is_held


def losses(caplog: pytest.LogCaptureFixture, name: str) -> int:
    return sum(name in message and "was lost while it was held" in message for message in caplog.messages)


@pytest.mark.parametrize("is_noticed_early", [False, True])
def test_a_lost_lock_from_acquire_is_logged_once(kv, endpoint, name, caplog, is_noticed_early):
    kv.get(name)
    lock = kv.lock(name)
    lock.acquire()

    revoke(endpoint, kv.require(lock.key).lease)
    if is_noticed_early:
        wait_for(lambda: losses(caplog, name))
    lock.release()

    assert losses(caplog, name) == 1


async def test_a_lost_leadership_is_logged_at_the_latest_by_resign(endpoint, name, caplog):
    async with raftkv.aio.connect(endpoint) as kv:
        election = kv.election(name)
        await election.campaign("me")

        await kv.delete(election.key)
        await election.resign()

    assert losses(caplog, name) == 1


def test_a_release_and_a_loss_that_is_reported_otherwise_are_not_logged(kv, name, caplog):
    told = threading.Event()
    plain, with_callback = kv.lock(name), kv.lock(name, on_lost=lambda _: told.set())
    plain.acquire()
    plain.release()
    with kv.lease(60) as lease:
        on_revoked_lease = kv.lock(name, lease=lease)
        on_revoked_lease.acquire()
    on_revoked_lease.release()
    with_callback.acquire()
    kv.delete(with_callback.key)
    assert told.wait(WAIT_S)
    with_callback.release()
    with contextlib.suppress(raftkv.LeaseLost), plain:
        kv.delete(plain.key)
        assert plain.lost.wait(WAIT_S)

    assert losses(caplog, name) == 0
