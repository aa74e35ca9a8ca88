"""`lock(name, shared=True)` on etcd and on raftkv.

A *reader* holds the lock in shared mode, and a *writer* holds it alone. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import select
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext

import pytest

import raftkv
from raftkv.client.coordination import key_queue, lock_listing, reader_queue
from raftkv.client.coordination.signatures import sign
from raftkv.client.threads.forwarding import finished
from raftkv.errors import BATCH_ANSWERS_TOO_LARGE, TOO_MANY_REQUESTS
from tests.client.test_lock import etcdctl, queued, wait_until_timeout
from tests.needs import needs
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.fixture(params=[32, 1], ids=["short", "long"])
def any_length(request, monkeypatch) -> None:
    monkeypatch.setattr(reader_queue, "SHORT_KEYS_MAX", request.param)


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor(4)
    yield pool
    pool.shutdown(wait=False)


def queue_up(kv, threads, lock):
    """Let another thread wait for a lock, and return its future."""
    before = queued(kv, lock.name)
    waiting = threads.submit(lock.acquire)
    wait_for(lambda: queued(kv, lock.name) > before, "the caller did not queue up")
    return waiting


def add_member(kv, name: str, value: bytes) -> str:
    """Add the key of another program."""
    lease = kv.lease(600, renew=False)
    kv.put(key := f"{name}/{lease.id:x}", value, lease=lease)
    return key


def can_read(kv, name: str) -> bool:
    lock = kv.lock(name, shared=True)
    is_free = lock.acquire(blocking=False)
    lock.release()
    return is_free


def test_readers_hold_a_lock_together_and_exclude_a_writer(kv, name, any_length) -> None:
    with ExitStack() as stack:
        readers = [stack.enter_context(kv.lock(name, shared=True, timeout=WAIT_S)) for _ in range(5)]

        assert all(kv.txn().when(reader.fence).commit().succeeded for reader in readers)
        assert not kv.lock(name).acquire(blocking=False)
    with kv.lock(name, timeout=WAIT_S) as writer:
        assert writer.fencing_token > readers[-1].fencing_token
        assert not kv.txn().when(readers[0].fence).commit().succeeded


def test_a_reader_that_times_out_behind_a_writer_leaves_the_queue(kv, name) -> None:
    with kv.lock(name):
        assert not can_read(kv, name)
        with pytest.raises(raftkv.StillTaken):
            wait_until_timeout(lambda seconds: kv.lock(name, shared=True).acquire(timeout=seconds))

        wait_for(lambda: queued(kv, name) == 1, "the reader has stayed in the queue")


def test_readers_and_writers_keep_the_order_of_their_requests(kv, name, threads, any_length) -> None:
    writer, later_writer = kv.lock(name), kv.lock(name)
    readers = [kv.lock(name, shared=True) for _ in range(2)]
    with kv.lock(name, shared=True):
        writing = queue_up(kv, threads, writer)
        reading = [queue_up(kv, threads, reader) for reader in readers]
        assert not can_read(kv, name)
        wait_for(lambda: queued(kv, name) == 4)
        writing_later = queue_up(kv, threads, later_writer)
        assert not writer.is_held

    assert writing.result(WAIT_S)
    assert not any(reader.is_held for reader in readers)
    writer.release()
    assert all(one.result(WAIT_S) for one in reading)
    assert not later_writer.is_held
    for reader in readers:
        reader.release()
    assert writing_later.result(WAIT_S)


def test_a_reader_still_waits_for_the_holder_after_a_waiting_writer_has_left(kv, name, threads, any_length) -> None:
    holder, waiter = add_member(kv, name, b""), add_member(kv, name, sign(0))
    reader = kv.lock(name, shared=True)
    reading = queue_up(kv, threads, reader)

    kv.delete(waiter)

    with pytest.raises(TimeoutError):
        reading.result(0.2)
    kv.delete(holder)
    assert reading.result(WAIT_S)


def test_a_reader_whose_key_was_deleted_queues_again_behind_a_later_writer(kv, name, threads, any_length) -> None:
    holder = add_member(kv, name, b"")
    reader = kv.lock(name, shared=True)
    reading = queue_up(kv, threads, reader)
    (own,) = [item for item in kv.range(prefix=f"{name}/") if item.value]
    later = add_member(kv, name, b"")

    kv.txn().then(kv.op.delete(own.key), kv.op.delete(holder)).commit()

    wait_for(lambda: kv.exists(own.key), "the reader did not queue up again")
    assert not reading.done()
    kv.delete(later)
    assert reading.result(WAIT_S)
    assert reader.fencing_token > own.create_revision


def test_a_writer_between_many_readers_is_found(kv, name, monkeypatch) -> None:
    monkeypatch.setattr(reader_queue, "SHORT_KEYS_MAX", 3)
    for _ in range(5):
        add_member(kv, name, sign(0, is_shared=True))
    assert can_read(kv, name)
    assert can_read(kv, name)

    writer = add_member(kv, name, b"")
    for _ in range(5):
        add_member(kv, name, sign(0, is_shared=True))
        assert not can_read(kv, name)

    kv.delete(writer)
    assert can_read(kv, name)


@pytest.mark.parametrize("has_writer", [False, True])
async def test_readers_that_arrive_together_at_raftkv_read_no_keys(node, name, monkeypatch, has_writer) -> None:
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv, asyncio.timeout(WAIT_S):
        writer, readers = kv.lock(name, ttl=600), [kv.lock(name, ttl=600, shared=True) for _ in range(300)]
        await kv.put(f"{name}-warm", "")
        if has_writer:
            await writer.acquire()
        reads, read = [], reader_queue.ReaderQueue._read
        monkeypatch.setattr(reader_queue.ReaderQueue, "_read", lambda *given: reads.append(1) or read(*given))

        reading = asyncio.gather(*(reader.acquire() for reader in readers))
        while await kv.count(prefix=f"{name}/") < len(readers) + has_writer:
            pass
        assert not (has_writer and any(reader.is_held for reader in readers))
        await writer.release()

        assert all(await reading)
        assert not reads


@pytest.mark.parametrize(("text", "is_repeated"), [(TOO_MANY_REQUESTS, True), (BATCH_ANSWERS_TOO_LARGE, False)])
def test_a_waiter_repeats_a_read_only_if_the_node_was_busy(kv, name, monkeypatch, text, is_repeated) -> None:
    refusals, send = [raftkv.ResourceExhausted(text)], key_queue.perform_with_retries

    async def refusing(*given):
        if refusals:
            raise refusals.pop()
        return await send(*given)

    monkeypatch.setattr(key_queue, "perform_with_retries", refusing)
    monkeypatch.setattr(key_queue, "BUSY_PAUSE_S", 0)

    with nullcontext() if is_repeated else pytest.raises(raftkv.ResourceExhausted):
        assert can_read(kv, name)


def test_data_and_other_locks_below_the_name_neither_block_readers_nor_hide_a_writer(kv, name, any_length) -> None:
    kv.put(f"{name}/notes", "")
    add_member(kv, f"{name}/inner", b"")
    assert can_read(kv, name)

    add_member(kv, name, sign(0, is_shared=True))
    add_member(kv, name, b"")
    kv.put(f"{name}/later", "")

    assert not can_read(kv, name)


def test_a_reader_that_has_waited_keeps_its_mark(kv, name, threads, monkeypatch) -> None:
    monkeypatch.setattr("raftkv.client.coordination.key_queue.LONG_WAIT_S", 0)
    reader = kv.lock(name, shared=True)
    with kv.lock(name):
        reading = queue_up(kv, threads, reader)

    assert reading.result(WAIT_S)
    wait_for(lambda: kv.require(reader.key).version == 2, "the reader did not sign again")
    assert can_read(kv, name)


def test_a_reader_loses_its_lock_with_its_key_and_the_others_keep_theirs(kv, name) -> None:
    with kv.lock(name, shared=True) as other:
        reader = kv.lock(name, shared=True)
        reader.acquire()

        kv.delete(reader.key)

        assert reader.lost.wait(WAIT_S)
        assert other.is_held
        with pytest.raises(raftkv.LeaseLost):
            reader.require()


@pytest.mark.parametrize("shared", [True, False])
def test_one_lease_has_a_lock_in_only_one_mode_at_a_time(kv, name, threads, shared) -> None:
    with kv.lease(60) as lease:
        other = kv.lock(name, lease=lease, shared=not shared)
        with kv.lock(name, lease=lease, shared=shared):
            for acquire in (other.acquire, lambda: threads.submit(other.acquire).result(WAIT_S)):
                with pytest.raises(RuntimeError, match="cannot be shared and exclusive on one lease"):
                    acquire()

        with other:
            assert can_read(kv, name) is not shared


def test_a_reader_leaves_an_exclusive_key_on_its_lease_alone(kv, name) -> None:
    with kv.lease(60) as lease:
        kv.put(key := f"{name}/{lease.id:x}", "", lease=lease)

        with pytest.raises(RuntimeError, match="cannot be shared and exclusive"):
            kv.lock(name, lease=lease, shared=True).acquire()

        assert kv.exists(key)


def test_shared_must_be_true_or_false() -> None:
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.ConfigError, match="shared is 'no'"):
        kv.lock("name", shared="no")


async def test_no_writer_overlaps_another_holder_among_tasks(endpoint, name, any_length) -> None:
    holders, seen = [], set()

    async def hold(shared: bool) -> None:
        for _ in range(3):
            async with kv.lock(name, ttl=60, shared=shared):
                holders.append(shared)
                seen.add(tuple(holders))
                await kv.get(name)
                holders.remove(shared)

    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        await asyncio.gather(*(hold(number % 4 > 0) for number in range(8)))

    assert {one for one in seen if False in one} == {(False,)}


@pytest.mark.parametrize("members_max", [None, 1])
def test_the_listing_shows_all_readers_before_the_first_writer_as_holders(kv, name, members_max) -> None:
    for shared in (True, True, False, True):
        add_member(kv, name, sign(0, is_shared=shared))

    found = finished(lock_listing.read_lock(kv._sender, name.encode(), members_max=members_max))

    assert (found.kind, found.slots, len(found.holders), found.waiting) == ("shared", 2, members_max or 2, 2)


@needs("etcdctl")
def test_etcdctl_and_readers_wait_for_each_other(kv, endpoint, name) -> None:
    with (
        kv.lock(name, shared=True) as first,
        kv.lock(name, shared=True) as second,
        etcdctl(endpoint, "lock", name) as theirs,
    ):
        wait_for(lambda: queued(kv, name) == 3, "etcdctl did not queue up")
        first.release()
        assert not can_read(kv, name)
        assert not select.select([theirs.stdout], [], [], 0.2)[0]

        second.release()
        assert theirs.stdout.readline().startswith(name.encode())
        assert not can_read(kv, name)
