"""Locks and elections among other keys with the same prefix, and deleted keys of waiters, on etcd and on raftkv.

The holder and each waiter have a key below the name of the lock. These keys are the *members* of its queue.
"""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import Callable, Sequence

import pytest

import raftkv
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2
from tests.support import wait_for

WAIT_S = 30.0


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def occupied(kv: raftkv.Client, name: str) -> str:
    """A name with keys below it that do not belong to its queue."""
    with kv.lease(60) as lease:
        kv.put(f"{name}/soup", "leek")
        kv.put(f"{name}/42", "a number, and no lease")
        kv.put(f"{name}/42/lock", "", lease=lease)
        kv.put(f"{name}/{lease.id + 1:x}", "of another lease", lease=lease)
        kv.put(f"{name}/{lease.id:x}/notes", "", lease=lease)
        yield name


@pytest.mark.long
def test_other_keys_below_its_name_do_not_hold_a_lock(kv: raftkv.Client, occupied: str) -> None:
    with kv.lock(occupied, timeout=WAIT_S) as lock:
        assert lock.is_held
        assert not kv.lock(occupied).acquire(blocking=False)
    assert kv.lock(occupied).acquire(blocking=False)


@pytest.mark.long
def test_other_keys_below_its_name_do_not_win_an_election(kv: raftkv.Client, occupied: str) -> None:
    election = kv.election(occupied)
    assert election.leader() is None
    with election.observe() as leaders, election:
        with pytest.raises(raftkv.DeadlineExceeded):
            leaders.next(timeout=0.1)
        kv.put(f"{occupied}/bread", "rye")
        election.campaign("us", timeout=WAIT_S)
        assert leaders.next(timeout=WAIT_S).text == "us"
        leader = election.leader()
        assert leader is not None
        assert leader.text == "us"


@pytest.mark.long
def test_a_lock_waits_for_its_holder_among_other_keys(kv: raftkv.Client, occupied: str) -> None:
    held: list[int] = []

    def wait() -> None:
        with kv.lock(occupied) as lock:
            held.append(lock.fencing_token)

    waiting = threading.Thread(target=wait)
    with kv.lock(occupied) as lock:
        kv.put(f"{occupied}/bread", "rye")
        before = kv.count(prefix=f"{occupied}/")
        waiting.start()
        wait_for(lambda: kv.count(prefix=f"{occupied}/") > before, "it did not queue up")
        assert held == []
    waiting.join(WAIT_S)
    assert held > [lock.fencing_token]


DELETIONS: dict[str, Callable[[raftkv.Client, bytes], object]] = {
    "the key": lambda kv, key: kv.delete(key),
    "its prefix": lambda kv, key: kv.delete(prefix=key.rpartition(b"/")[0]),
    "a range": lambda kv, key: kv.delete(key[:-1], end=key + b"\0"),
    "in a transaction": lambda kv, key: kv.txn().then(kv.op.delete(prefix=key)).commit(),
    "by taking its lease away": lambda kv, key: kv.put(key, ""),
}


@pytest.mark.long
@pytest.mark.parametrize("way", DELETIONS)
def test_a_lock_holder_is_notified_when_its_key_is_deleted(kv: raftkv.Client, name: str, way: str) -> None:
    told: list[raftkv.Lock] = []

    def hold() -> None:
        with kv.lock(name, on_lost=told.append) as lock:
            DELETIONS[way](kv, lock.key)
            assert lock.lost.wait(WAIT_S)
            assert not lock.is_held

    with pytest.raises(raftkv.LeaseLost, match="deleted"):
        hold()
    wait_for(lambda: told, "nobody was told")


@pytest.mark.long
@pytest.mark.parametrize("way", DELETIONS)
def test_an_elected_leader_is_notified_when_its_key_is_deleted(kv: raftkv.Client, name: str, way: str) -> None:
    def lead() -> None:
        with kv.election(name) as election:
            election.campaign("us")
            DELETIONS[way](kv, election.key)
            assert election.lost.wait(WAIT_S)
            assert not election.is_leader
            election.campaign("us again")
            assert election.is_leader
            DELETIONS[way](kv, election.key)

    with pytest.raises(raftkv.LeaseLost, match="deleted"):
        lead()


@pytest.mark.long
def test_a_with_block_raises_if_the_key_of_its_lock_was_just_deleted(kv: raftkv.Client, name: str) -> None:
    with kv.lease(60) as lease:
        for lock in (kv.lock(name), kv.lock(name, lease=lease)):
            with pytest.raises(raftkv.LeaseLost, match="deleted"), lock:
                kv.delete(lock.key)


@pytest.mark.long
def test_a_waiting_client_whose_key_is_deleted_queues_again(kv: raftkv.Client, name: str) -> None:
    held: list[int] = []

    def wait() -> None:
        with kv.lock(name) as lock:
            held.append(lock.fencing_token)

    holder, waiting = kv.lock(name), threading.Thread(target=wait)
    holder.acquire()
    waiting.start()
    wait_for(lambda: kv.count(prefix=f"{name}/") == 2, "it did not queue up")
    revision = kv.delete(prefix=f"{name}/").revision
    waiting.join(WAIT_S)

    assert held > [revision]


def disturb_first_entry(monkeypatch: pytest.MonkeyPatch, disturb: Callable[[bytes], object]) -> None:
    """Call a function with the next key that enters a queue, before its client reads the queue."""
    enter = KeyQueue.enter
    # Otherwise, the request that enters the queue also reads it.
    monkeypatch.setattr("raftkv.client.transport.engine.Engine.has_compound_commands", False)

    async def disturbed(queue: KeyQueue, lease: LeaseKeeper, value: bytes) -> tuple[QueueEntry, bytes]:
        monkeypatch.setattr(KeyQueue, "enter", enter)
        entered = await enter(queue, lease, value)
        await asyncio.to_thread(disturb, entered[0].key)
        return entered

    monkeypatch.setattr(KeyQueue, "enter", disturbed)


def acquired(lock: raftkv.Lock, *, blocking: bool) -> raftkv.Lock:
    assert lock.acquire(blocking=blocking)
    return lock


def elected(election: raftkv.Election) -> raftkv.Election:
    election.campaign("us", timeout=WAIT_S)
    return election


OWNERS: dict[str, Callable[[raftkv.Client, str], raftkv.Lock | raftkv.Election]] = {
    "lock": lambda kv, name: acquired(kv.lock(name), blocking=True),
    "lock without waiting": lambda kv, name: acquired(kv.lock(name), blocking=False),
    "election": lambda kv, name: elected(kv.election(name)),
    "semaphore": lambda kv, name: kv.semaphore(name, 2, timeout=WAIT_S).__enter__(),
}


@pytest.mark.long
@pytest.mark.parametrize("way", ["the key", "by taking its lease away"])
@pytest.mark.parametrize("kind", OWNERS)
def test_a_client_whose_key_is_deleted_before_it_reads_the_queue_enters_again(
    kv: raftkv.Client, endpoint: str, name: str, monkeypatch: pytest.MonkeyPatch, kind: str, way: str
) -> None:
    revision = kv.put(name, "").revision
    with raftkv.connect(endpoint) as other:
        disturb_first_entry(monkeypatch, lambda key: DELETIONS[way](other, key))

        owner = OWNERS[kind](kv, name)

    (key,) = kv.range(prefix=f"{name}/")
    assert key.lease
    assert key.create_revision == owner.fencing_token > revision + 1


class Keys:
    """Keys below a name, as a server reads them."""

    def __init__(self, keys: Sequence[raftkv.KeyValue]) -> None:
        self._keys = keys

    def find(self, search: requests.Search) -> raftkv.KeyValue | None:
        try:
            request = next(search)
            while True:
                request = search.send((100, self._read(request)))
        except StopIteration as end:
            found: raftkv.KeyValue | None = end.value
            return found

    def _read(self, request: rpc_pb2.RangeRequest) -> list[raftkv.KeyValue]:
        end = request.range_end or request.key + b"\0"
        found = [one for one in self._keys if request.key <= one.key < end]
        if request.max_create_revision:
            found = [one for one in found if one.create_revision <= request.max_create_revision]
        is_descending = request.sort_order == rpc_pb2.RangeRequest.DESCEND
        target = "create_revision" if request.sort_target == rpc_pb2.RangeRequest.CREATE else "key"
        found.sort(key=lambda one: getattr(one, target), reverse=is_descending)
        return found[: request.limit or None]


@pytest.mark.parametrize("page_keys", [1, 2, 100])
def test_queued_clients_are_found_among_many_other_keys(monkeypatch: pytest.MonkeyPatch, page_keys: int) -> None:
    monkeypatch.setattr(requests, "PAGE_KEYS", page_keys)
    others = [raftkv.KeyValue(b"n/%d" % number, b"", number, number, 1) for number in (1, 3, 5, 7, 8, 9)]
    members = [raftkv.KeyValue(b"n/%x" % lease, b"", at, at, 1, lease) for lease, at in ((0xB, 2), (0xA, 4), (0x4F, 6))]
    keys = Keys([*others, *members])

    assert keys.find(requests.owner(b"n/")) == members[0]
    assert [keys.find(requests.last_before(b"n/", at)) for at in (10, 6, 4, 2)] == [*members[::-1], None]
    assert Keys(others).find(requests.owner(b"n/")) is None
