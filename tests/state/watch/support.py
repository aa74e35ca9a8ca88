"""A hub on a real store, where the test triggers every read, delivery and step."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from raftkv.net.listeners.call import whole
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.store import Store
from raftkv.state.watch import Budget, Hub, Outbox, WatchLimits
from raftkv.system.memory_budget import MemoryBudget
from tests.state.mvcc.support import apply_delete, apply_txn

Event = tuple[int, bytes, bool]
"""Revision, key, and whether it was put."""


def header(revision: int) -> rpc_pb2.ResponseHeader:
    return rpc_pb2.ResponseHeader(cluster_id=1, member_id=2, revision=revision, raft_term=3)


@dataclass
class Client:
    """One stream, with the responses read from it."""

    outbox: Outbox
    news: int = 0
    read: list[rpc_pb2.WatchResponse] = field(default_factory=list)

    def take(self, count: int = 10**9) -> list[rpc_pb2.WatchResponse]:
        """Read up to `count` more responses and return them."""
        taken = []
        while len(taken) < count and (raw := self.outbox.take()) is not None:
            taken.append(rpc_pb2.WatchResponse.FromString(whole(raw)))
        self.read += taken
        return taken

    def events(self, watch_id: int) -> list[Event]:
        """All events read so far for a watch."""
        return [event_of(event) for response in self.read if response.watch_id == watch_id for event in response.events]


def event_of(event: mvcc_pb2.Event) -> Event:
    return event.kv.mod_revision, event.kv.key, event.type == mvcc_pb2.Event.PUT


class Driver:
    """The apply thread, the event loop and the clients of one hub."""

    def __init__(self, store: Store, limits: WatchLimits | None = None, memory: MemoryBudget | None = None) -> None:
        self.store = store
        self.limits = limits or WatchLimits()
        self.memory = memory or MemoryBudget()
        self.hub = Hub(self.limits, header, self.memory)
        self.hub.begin(store.revision)
        self.budget = Budget(self.limits.outboxes_bytes, self.memory)
        self.log: list[Event] = []
        self._read_on()
        self._is_live_in_flight = False
        self._arriving: deque[Callable[[], None]] = deque()

    def begin(self) -> None:
        """Deliver only later changes as live ones."""
        self.hub.begin(self.store.revision)
        self._read_on()

    def _read_on(self) -> None:
        self._live = ChangeReader(self.store.revision + 1, is_live=True)
        self.store.compactor.keep_history_for(self._live)

    # Clients

    def open(self, name: str = "client") -> Client:
        outbox = Outbox(
            name,
            bytes_max=self.limits.outbox_bytes,
            budget=self.budget,
            header=header,
            fragment_bytes=self.limits.fragment_bytes,
            on_response=lambda _: None,
        )
        return Client(outbox)

    def create(self, client: Client, key: bytes, end: bytes = b"", start: int = 0, **options: object) -> None:
        request = rpc_pb2.WatchCreateRequest(key=key, range_end=end, start_revision=start, **options)  # type: ignore[arg-type]
        self.hub.create(
            client.outbox, request, revision=self.store.revision, compact_revision=self.store.compact_revision
        )

    def take(self, client: Client, count: int = 10**9) -> list[rpc_pb2.WatchResponse]:
        """Read responses as the writer of a stream does."""
        taken = client.take(count)
        if client.outbox.parked and client.outbox.has_room_again:
            self.hub.has_room(client.outbox)
        return taken

    # The store

    def put(self, *keys: bytes, value: bytes = b"v") -> int:
        """Put keys in one revision."""
        operations = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value)) for key in keys]
        apply_txn(self.store, rpc_pb2.TxnRequest(success=operations), wanted=False)
        self.log += [(self.store.revision, key, True) for key in keys]
        return self.store.revision

    def delete(self, key: bytes) -> int:
        before = self.store.revision
        apply_delete(self.store, rpc_pb2.DeleteRangeRequest(key=key), wanted=False)
        if self.store.revision > before:
            self.log.append((self.store.revision, key, False))
        return self.store.revision

    def delete_range(self, key: bytes, end: bytes) -> None:
        request = rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=True)
        deleted = apply_delete(self.store, request, wanted=True)
        assert deleted is not None
        self.log += [(self.store.revision, one.key, False) for one in deleted.prev_kvs]

    def compact(self, revision: int, *, physically: bool = True, is_installed: bool = False) -> None:
        """With `is_installed` as in a snapshot, which keeps nothing for watches that are behind."""
        if is_installed:
            self.store.compactor.keep_history_for(None)
        commands.compact(self.store, rpc_pb2.CompactionRequest(revision=revision), wanted=False)
        while physically and self.store.compactor.compact_some(records=100):
            pass

    # Work

    def read_live(self) -> None:
        """Read the next live slice on the apply thread, if the last one was delivered."""
        if self._is_live_in_flight or self._live.revision > self.store.revision:
            return
        self._is_live_in_flight = True
        reader = self._live
        limits = self.limits
        found = reader.read(
            self.store,
            records=limits.slice_records,
            size=limits.slice_bytes,
            previous=self.hub.wants_previous,
            may_pass=True,
        )
        if found.is_gone:
            self._read_on()
        self._arriving.append(partial(self.hub.live, found))

    def read_history(self) -> None:
        wanted = self.hub.next_read()
        if wanted is not None:
            reader, previous = wanted
            limits = self.limits
            found = reader.read(self.store, records=limits.slice_records, size=limits.slice_bytes, previous=previous)
            self._arriving.append(partial(self.hub.caught_up, found))

    def arrive(self) -> None:
        """Deliver the oldest slice in transit to the hub."""
        if self._arriving:
            self._arriving.popleft()()

    def step(self) -> bool:
        has_more = self.hub.step()
        if self.hub.wants_live and not self._arriving:
            self._is_live_in_flight = False
        return has_more

    def run(self) -> None:
        """Run until nothing is left to do, while no client reads."""
        idle = 0
        while idle < 2:
            self.read_live()
            self.read_history()
            idle = 0 if self._arriving else idle + 1
            while self._arriving:
                self.arrive()
            while self.step():
                pass

    def settle(self, *clients: Client) -> None:
        """Run until nothing is left to do, while all clients read."""
        quiet = False
        while not quiet:
            self.run()
            taken = [self.take(client) for client in clients]
            quiet = not any(taken)

    def expected(self, key: bytes, end: bytes | None, start: int) -> list[Event]:
        """The events that a watch must get."""
        return [
            event
            for event in self.log
            if event[0] >= start and (event[1] == key if end is None else key <= event[1] < end)
        ]
