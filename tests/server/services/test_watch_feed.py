"""The reads of the watch feed, delivered in any order that a busy event loop allows.

The *feed* reads changes from the store, and passes them to the *hub*, which has all watches of a node. A `Driver`
plays the threads and clients around it.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.services.watch_feed import WatchFeed
from raftkv.state.auth import UserTable
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.history import ChangeReader, ChangeSlice
from raftkv.state.mvcc.store import Store
from raftkv.state.watch import Hub, WatchLimits
from tests.state.watch.support import Client, Driver, header

LIMITS = WatchLimits(slice_records=3, deliveries_per_step=2)


class Machine:
    """The part of a state machine that watches use."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.records = SimpleNamespace(users=UserTable())
        self.gaps = store.gaps

    @property
    def revision(self) -> int:
        return self.store.revision

    @property
    def compact_revision(self) -> int:
        return self.store.compact_revision

    def changes(self, reader: ChangeReader, **limits: Any) -> ChangeSlice:
        return reader.read(self.store, **limits)

    def keep_history_for(self, reader: ChangeReader | None) -> None:
        self.store.compactor.keep_history_for(reader)


class Node:
    """A node whose thread and event loop are run by the test: jobs wait for the thread, and their results for the
    loop.
    """

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.jobs: deque[Callable[[], None]] = deque()
        self.inbox: deque[Callable[[], None]] = deque()
        self.observer: Callable[[Machine], Any] | None = None
        self.put_count = 0

    def run(
        self, job: Callable[[Machine], Any], done: Callable[[Any], None] = lambda _: None, **_options: bool
    ) -> None:
        self.jobs.append(lambda: self.inbox.append(partial(done, job(self.machine))))

    def observe(self, observer: Callable[[Machine], Any] | None) -> None:
        self.jobs.append(lambda: setattr(self, "observer", observer))

    def put(self, key: bytes) -> None:
        """Let the thread apply a put in its turn."""
        self.put_count += 1
        self.jobs.append(partial(self._put, key))

    def _put(self, key: bytes) -> None:
        commands.put(self.machine.store, rpc_pb2.PutRequest(key=key), wanted=False)
        if self.observer is not None and (called := self.observer(self.machine)) is not None:
            self.inbox.append(partial(called.done, called.result))


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(40))
async def test_the_watch_feed_reads_every_change_once_when_the_event_loop_is_slow(tmp_path: Path, seed: int) -> None:
    """Changes that are still on their way to the event loop must not count as delivered. Otherwise the feed reads on
    too early and stops the node. Each watch gets the revision of its arrival, however long it waits.
    """
    rng = random.Random(seed)
    store = Store(tmp_path, map_bytes=1 << 20)
    hub, node = Hub(LIMITS, header), Node(Machine(store))
    feed = WatchFeed(node, hub, LIMITS, deliver_if_small=lambda _: False, on_work=lambda: None, on_users=lambda: None)  # type: ignore[arg-type]
    client: Client = Driver(store, LIMITS).open()
    feed.start()
    starts: list[int] = []

    def create(start: int, at_arrival: int, revision: int, compact_revision: int) -> None:
        assert revision == at_arrival
        request = rpc_pb2.WatchCreateRequest(key=b"a", start_revision=start)
        hub.create(client.outbox, request, revision=revision, compact_revision=compact_revision)
        starts.append(start or revision + 1)

    def work() -> None:
        hub.step()
        feed.work()

    def next_of(queue: deque[Callable[[], None]]) -> None:
        if queue:
            queue.popleft()()

    actions: list[Callable[[], object]] = [
        lambda: node.put(b"a"),
        lambda: next_of(node.jobs),
        lambda: next_of(node.jobs),
        lambda: next_of(node.inbox),
        work,
        lambda: feed.ask(partial(create, rng.choice([1, store.revision]), 1 + node.put_count)),
        lambda: feed.ask(partial(create, 0, 1 + node.put_count)),
    ]
    for _ in range(300):
        rng.choice(actions)()
        await asyncio.sleep(0)
    for _ in range(2_000):
        next_of(node.jobs)
        next_of(node.inbox)
        work()
        await asyncio.sleep(0)
    client.take()

    for watch_id, start in enumerate(starts):
        assert client.events(watch_id) == [(r, b"a", True) for r in range(max(start, 2), store.revision + 1)]
    store.close()
