"""Calls end on any thread, and blocks end after any interrupt.

docs/glossary.md explains *mirror*. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import logging
import selectors
import socket
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

import raftkv
import raftkv.testing
from raftkv.client.coordination import leasing
from raftkv.client.threads.forwarding import finished
from tests.client.test_direct_line import is_interrupted
from tests.support import WAIT_S, eventually, wait_for

BLOCKS = {
    "lock": lambda kv, name: kv.lock(name, ttl=600, timeout=WAIT_S),
    "semaphore": lambda kv, name: kv.semaphore(name, 1, ttl=600, timeout=WAIT_S),
    "leading": lambda kv, name: kv.leading(name, ttl=600, timeout=WAIT_S),
    "register": lambda kv, name: kv.register(name, "", ttl=600),
}


@pytest.fixture
def kv(node):
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        kv.put("one-key", "")
        yield kv


@pytest.fixture
def name():
    return uuid.uuid4().hex


def on_own_thread(kv, function):
    """Return the exceptions of a function that runs as the codec of a mirror."""
    with kv.mirror("one-key", codec=lambda _: function()) as mirror:
        return list(mirror.errors.values())


def pass_through(block):
    with block:
        pass


@pytest.mark.parametrize("kind", BLOCKS)
def test_a_block_can_end_on_the_clients_own_thread(kv, name, kind):
    def stream():
        with BLOCKS[kind](kv, name), kv.watch(name), kv.mirror(name), kv.lease(600) as lease:
            yield kv.put(f"{name}-leased", "", lease=lease)

    generator = stream()
    next(generator)

    assert on_own_thread(kv, generator.close) == []
    wait_for(lambda: not kv.count(prefix=name))


@pytest.mark.parametrize("kind", ["lock", "semaphore", "register"])
async def test_an_asyncio_block_can_be_finalized_on_another_thread(node, name, kind):
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv, kv.watch(prefix=name, only="delete") as deletions:
        block = BLOCKS[kind](kv, name)
        await block.__aenter__()

        await asyncio.to_thread(finished, block.__aexit__(GeneratorExit, GeneratorExit(), None))

        assert await deletions.next(timeout=WAIT_S)


def test_an_interrupt_at_any_point_of_a_call_does_not_block_other_threads(kv):
    call = partial(kv._sender.runner.run, lambda _: asyncio.sleep(0))
    for at in itertools.count():
        if not is_interrupted(call, at, KeyboardInterrupt, "raftkv.client."):
            break
        other = threading.Thread(target=call, daemon=True)
        other.start()
        other.join(WAIT_S)
        assert not other.is_alive(), f"it hangs after step {at}"
    assert at > 10


def test_a_call_on_the_clients_own_thread_raises(kv):
    (error,) = on_own_thread(kv, lambda: kv.get("k"))

    assert isinstance(error, raftkv.FailedPrecondition)


@pytest.mark.long
def test_a_call_times_out_while_the_clients_thread_is_blocked(kv):
    is_blocked, may_go_on = threading.Event(), threading.Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(on_own_thread, kv, lambda: (is_blocked.set(), may_go_on.wait(WAIT_S)))
        assert is_blocked.wait(WAIT_S)

        with pytest.raises(raftkv.DeadlineExceeded, match="thread is blocked"):
            kv.get("k", timeout=0.1)
        may_go_on.set()


def test_a_logging_handler_can_store_the_clients_own_records(kv, name, monkeypatch):
    class Storing(logging.Handler):
        def emit(self, record):
            kv.put(name, record.getMessage())

    monkeypatch.setattr(logging.getLogger("raftkv.client"), "handlers", [Storing()])

    on_own_thread(kv, lambda: 1 / 0)

    wait_for(lambda: name in kv)


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.usefixtures("collected")
@pytest.mark.parametrize(("kind", "is_reused"), [*((kind, kind == "semaphore") for kind in BLOCKS), ("lock", True)])
def test_an_interrupt_at_any_point_ends_a_block_whose_object_the_program_keeps(kv, name, kind, is_reused):
    block = BLOCKS[kind](kv, name)
    for at in itertools.count():
        block = block if is_reused else BLOCKS[kind](kv, name)
        if not is_interrupted(partial(pass_through, block), at, KeyboardInterrupt, "raftkv.client."):
            break
        wait_for(lambda: not kv.count(prefix=name), f"a key is left after step {at}", timeout_s=WAIT_S)
    assert at > 20


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.usefixtures("collected")
def test_an_interrupted_transaction_does_not_block_those_of_other_threads(kv, name):
    def contended():
        kv._sender.contention.note([name.encode()])
        kv.transact(lambda attempt: attempt.get(name))

    with ThreadPoolExecutor(1) as pool:
        for at in itertools.count():
            if not is_interrupted(contended, at, KeyboardInterrupt, "raftkv.client.transacting"):
                break
            pool.submit(contended).result()
    assert at > 10


@pytest.mark.long
def test_what_a_program_keeps_on_purpose_without_a_reference_is_renewed(kv, name):
    kv.put(f"{name}/lease", "", lease=kv.lease(3))
    kv.lock(f"{name}/acquired", ttl=3).acquire()
    kv.semaphore(f"{name}/entered", 1, ttl=3).__enter__()
    ExitStack().enter_context(kv.lock(f"{name}/stacked", ttl=3))
    gc.collect(1)

    kv.put(f"{name}-clock", "", lease=kv.lease(4, renew=False))
    wait_for(lambda: f"{name}-clock" not in kv)

    assert kv.count(prefix=f"{name}/") == 4


@pytest.mark.long
async def test_a_lease_that_is_granted_after_its_queue_was_dropped_expires(node, name, monkeypatch):
    granted, may_return, grant = asyncio.Future(), asyncio.Event(), leasing.grant

    async def slow_grant(engine_provider, lease_id, *arguments):
        ttl = await grant(engine_provider, lease_id, *arguments)
        granted.set_result(lease_id)
        await may_return.wait()
        return ttl

    monkeypatch.setattr(leasing, "grant", slow_grant)
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv, asyncio.timeout(WAIT_S):
        await kv.queue(name).put("")
        getting = asyncio.create_task(kv.queue(name, ttl=2).get())
        lease_id = await granted
        getting.cancel()
        await asyncio.wait([getting])
        del getting
        await kv.get(name)
        gc.collect()

        may_return.set()

        while lease_id in await kv.leases():  # noqa: ASYNC110 - the store has no event for it
            await asyncio.sleep(0.1)
        assert (await kv.queue(name).counts())["waiting"] == 1


def test_a_failed_inner_block_does_not_release_the_lock_of_the_outer_one(kv, name):
    with kv.lock(name, ttl=600) as lock:
        with pytest.raises(RuntimeError, match="held already"):
            pass_through(lock)

        assert lock.key in kv


def test_forks_do_not_restart_the_timeout_of_a_wait(kv, name):
    def has_ended_after_fork():
        kv._sender.runner.park()
        kv._sender.runner.resume()
        return waiting.done()

    with kv.watch(name) as watch, ThreadPoolExecutor() as pool:
        waiting = pool.submit(watch.next, timeout=0.5)

        wait_for(has_ended_after_fork, timeout_s=WAIT_S)

    assert isinstance(waiting.exception(), raftkv.DeadlineExceeded)


@pytest.mark.long
def test_calls_that_time_out_at_a_hanging_member_leave_no_key():
    with raftkv.testing.cluster(1) as c, c.connect(timeout=600) as kv, c.connect(timeout=0.3) as hasty:
        held, election = kv.lock("k/held", lease=kv.lease(600)), kv.election("k/election", ttl=600)
        held.acquire()
        election.campaign("")
        hasty.put("warm", "", timeout=WAIT_S)

        c.pause("n1")
        late = hasty.lock("k/late", ttl=600)
        for call in (late.acquire, held.release, election.leader, partial(election.proclaim, ""), election.resign):
            with pytest.raises(raftkv.DeadlineExceeded):
                call(timeout=0.1)
        c.resume("n1")

        hasty.put("warm", "", timeout=WAIT_S)
        wait_for(lambda: not kv.count(prefix="k/"), timeout_s=WAIT_S)


@pytest.mark.parametrize("kind", [*BLOCKS, "lease"])
async def test_a_request_that_fails_after_its_caller_was_cancelled_logs_no_traceback(kind, caplog):
    with socket.create_server(("127.0.0.1", 0)) as silent, selectors.DefaultSelector() as arrivals:
        arrivals.register(silent, selectors.EVENT_READ)
        async with raftkv.aio.connect(f"127.0.0.1:{silent.getsockname()[1]}", timeout=0.2) as kv:
            block = kv.lease(600) if kind == "lease" else BLOCKS[kind](kv, "name")
            entering = asyncio.ensure_future(block.__aenter__())
            await eventually(lambda: arrivals.select(0))  # The request has opened a connection.

            entering.cancel()
            await asyncio.gather(entering, return_exceptions=True)
            with pytest.raises(raftkv.RequestError):
                await kv.get("outlasts-the-request", timeout=0.4)

    assert [record.message for record in caplog.records if record.name == "asyncio"] == []
