"""The calls that wait in one queue share a watch, and each is woken when it may be next or has lost its key.

The queue of a lock has a key for its holder and for each waiter. These are its *members*, and the *owners* are those
that hold the lock. `raftkv.pb.key_queue_requests` defines *reader* and *writer*.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client.coordination.signatures import sign
from raftkv.errors import Unavailable
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.server.queues.queue_view import READERS, QueueView

PREFIX = b"lock/"


def key(lease: int) -> bytes:
    return requests.key_of(PREFIX, lease)


class Queue:
    """A queue with changes that a test makes. Each member is named by its lease, which is also its create revision."""

    def __init__(self, *members: int, revision: int = 100) -> None:
        self.members = [SimpleNamespace(key=key(one), create_revision=one, value=b"") for one in members]
        self.revision = revision
        self.watches: list[rpc_pb2.WatchCreateRequest] = []
        self.changes: asyncio.Queue[rpc_pb2.WatchResponse | Exception] = asyncio.Queue()

    async def read(self) -> tuple[int, list[Any]]:
        return self.revision, self.members

    def watch(self, request: rpc_pb2.WatchCreateRequest) -> Any:
        self.watches.append(request)
        return self

    async def __aenter__(self) -> Queue:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def next(self) -> rpc_pb2.WatchResponse:
        change = await self.changes.get()
        if isinstance(change, Exception):
            raise change
        return change

    def add(self, value: bytes = b"") -> int:
        return self.put(self.revision + 1, value)

    def put(self, one: int, value: bytes) -> int:
        self.revision += 1
        item = mvcc_pb2.KeyValue(key=key(one), value=value, lease=one, create_revision=one, mod_revision=self.revision)
        self.changes.put_nowait(rpc_pb2.WatchResponse(events=[mvcc_pb2.Event(kv=item)]))
        return one

    def delete(self, *leases: int, fragment: bool = False) -> None:
        self.revision += 1
        gone = [mvcc_pb2.KeyValue(key=key(one), mod_revision=self.revision) for one in leases]
        events = [mvcc_pb2.Event(type=mvcc_pb2.Event.DELETE, kv=one) for one in gone]
        self.changes.put_nowait(rpc_pb2.WatchResponse(events=events, fragment=fragment))
        self.revision -= fragment


@pytest.fixture
async def queue() -> Queue:
    return Queue(1, 2, 3, 4)


@pytest.fixture
async def view(queue: Queue) -> AsyncIterator[QueueView]:
    view = QueueView(PREFIX, queue.read, queue.watch)
    yield view
    view.close()


async def wait_for_each(view: QueueView, *leases: int) -> dict[int, asyncio.Task[int]]:
    waiting = {one: asyncio.create_task(view.wait(key(one), one, 100)) for one in leases}
    await run_pending_callbacks()
    return waiting


async def run_pending_callbacks() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


async def test_only_the_next_member_is_woken_and_all_share_one_watch(queue: Queue, view: QueueView) -> None:
    waiting = await wait_for_each(view, 2, 3, 4)

    queue.delete(1)
    await asyncio.wait_for(waiting[2], 10)
    await run_pending_callbacks()

    assert not waiting[3].done()
    assert not waiting[4].done()
    assert [one.start_revision for one in queue.watches] == [101]


async def test_a_member_whose_key_is_gone_is_woken(queue: Queue, view: QueueView) -> None:
    waiting = await wait_for_each(view, 2, 3)

    queue.delete(3)

    await asyncio.wait_for(waiting[3], 10)
    assert not waiting[2].done()


async def test_a_change_before_the_wait_is_not_missed(queue: Queue, view: QueueView) -> None:
    await wait_for_each(view, 4)
    queue.delete(1, 3)
    await run_pending_callbacks()

    for lease in (2, 3):  # The first member, and one without a key.
        await asyncio.wait_for(view.wait(key(lease), lease, 100), 10)


async def test_all_are_woken_when_the_queue_cannot_be_watched(queue: Queue, view: QueueView) -> None:
    waiting = await wait_for_each(view, 2, 3)

    queue.changes.put_nowait(Unavailable("no leader"))

    await asyncio.wait_for(asyncio.gather(*waiting.values()), 10)
    assert view.has_ended


async def test_the_queue_is_read_again_after_a_compaction(queue: Queue, view: QueueView) -> None:
    waiting = await wait_for_each(view, 2, 3)
    queue.members, queue.revision = queue.members[2:], 200

    queue.changes.put_nowait(rpc_pb2.WatchResponse(canceled=True, compact_revision=150))

    await asyncio.wait_for(asyncio.gather(*waiting.values()), 10)  # One lost its key, and the other is the first.
    assert [one.start_revision for one in queue.watches] == [101, 201]


async def test_a_part_of_a_revision_makes_no_member_an_owner(queue, view):
    early = await wait_for_each(view, 2)
    queue.delete(1, fragment=True)
    await run_pending_callbacks()
    late = await wait_for_each(view, 2, 3)

    queue.delete(2)

    assert await asyncio.wait_for(asyncio.gather(early[2], late[2], late[3]), 10) == [0, 0, 101]


@pytest.mark.long
@pytest.mark.parametrize("slots", [1, 2, 5])
async def test_exactly_the_first_members_are_woken_as_owners(slots):
    queue, chance, calls = Queue(), random.Random(slots), {}
    view = QueueView(PREFIX, queue.read, queue.watch, slots)
    await run_pending_callbacks()
    for _ in range(200):
        for one in [queue.add() for _ in range(chance.randrange(5))]:
            calls[one] = asyncio.create_task(view.wait(key(one), one, one))
        if gone := chance.sample(list(calls), min(len(calls), chance.randrange(5))):
            queue.delete(*gone)
        await run_pending_callbacks()

        assert all(calls.pop(one).done() for one in gone)
        assert [one for one, call in calls.items() if call.done()] == list(calls)[:slots]
        assert all(calls[one].result() >= one for one in list(calls)[:slots])
    view.close()
    await asyncio.gather(*calls.values())


@pytest.mark.parametrize("seed", range(2))
async def test_exactly_the_readers_before_the_first_writer_are_woken(seed):
    queue, chance, marked = Queue(1), random.Random(seed), sign(0, is_shared=True)
    values, calls = {1: b""}, {}
    view = QueueView(PREFIX, queue.read, queue.watch, READERS)
    await run_pending_callbacks()
    for _ in range(100):
        for value in chance.choices((b"", marked), (1, 3), k=chance.randrange(5)):
            values[one := queue.add(value)] = value
            if value:
                calls[one] = asyncio.create_task(view.wait(key(one), one, one))
        for one in chance.sample(list(values), min(len(values), 1)):
            queue.put(one, values[one])
        if gone := chance.sample(list(values), min(len(values), chance.randrange(5))):
            queue.delete(*gone)
        await run_pending_callbacks()

        assert all(calls.pop(one).done() for one in gone if values.pop(one))
        first_writer = min((one for one, value in values.items() if not value), default=queue.revision + 1)
        assert [one for one, call in calls.items() if call.done()] == [one for one in calls if one < first_writer]
        assert all(call.result() >= one for one, call in calls.items() if call.done())
    view.close()
    await asyncio.gather(*calls.values())
