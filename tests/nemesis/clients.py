"""Clients that record all their operations: nine at a time, of which three use one node each.

A client with one node may be using a deposed leader; the others show failover. All of them work on a few small groups
of keys, so that their operations overlap, and change to another group before a key has had 200 operations. Values are
unique, except those of counters. A client whose write has an unknown outcome is replaced.

They run on an event loop in a thread of its own, because injecting faults blocks.
"""

from __future__ import annotations

import asyncio
import random
import threading
import time
from array import array
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from types import TracebackType
from typing import Any, Self, TypeVar

from raftkv import aio
from raftkv.client import KeyValue
from raftkv.errors import Outcome, RequestError
from raftkv.lab.drill.measuring import longest_outage
from raftkv.lab.linearizability.history import Operation, Recorder

KEYS = ("a", "b", "c")
GROUPS_AT_ONCE = 4
OPERATIONS_PER_GROUP = 170  # More may be in progress when clients leave the group, and the end reads it once more.
FREE_CLIENTS = 6
PAUSE_S = (0.005, 0.025)
TIMEOUTS_S = (0.7, 3.0)
CALL_DEADLINE_S = 30.0

T = TypeVar("T")
Result = dict[str, Any]


class Group:
    """Keys that are read together, with their last known values as good guesses for compare-and-swap."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.keys = [f"{name}/{key}" for key in KEYS]
        self.span = {"key": f"{name}/", "end": f"{name}0"}
        self.counter = f"{name}-count"
        """Outside of `span`, so that the other keys are also checked by their revisions."""
        self.operations = 0
        self.seen: dict[str, str | None] = dict.fromkeys(self.keys)


class Clients:
    """The recording clients of one cluster during one round."""

    def __init__(self, endpoints: Mapping[str, str], *, name: str, seed: str) -> None:
        self.recorder = Recorder()
        self._endpoints = dict(endpoints)
        self._name = name
        self._rng = random.Random(seed)
        self._successes = array("d")  # Ascending, because all clients share one event loop.
        self._values = 0
        self._names = 0
        self._groups: list[Group] = []
        self._active: list[Group] = []
        self._going = threading.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="clients", daemon=True)
        self._connections: dict[str, aio.AsyncClient] = {}
        self._work: Future[None] | None = None

    def __enter__(self) -> Self:
        self._thread.start()
        self._call(self._connect())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._going.clear()
        try:
            self._call(self._disconnect())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(CALL_DEADLINE_S)
            self._loop.close()

    # Called by the rounds

    def start(self) -> None:
        self._going.set()
        self._work = asyncio.run_coroutine_threadsafe(self._all(), self._loop)

    def stop(self) -> None:
        """Finish the operations in progress. Raises the exception that ended a client, if there was one."""
        self._going.clear()
        assert self._work is not None, "stop follows start"
        self._work.result(CALL_DEADLINE_S)

    def check(self) -> None:
        """Raise the exception that ended a client, if there was one: it means a bug in these tests or in the client."""
        if self._work is not None and self._work.done():
            self._work.result()

    def successes_since(self, moment: float) -> int:
        return len(self._successes) - bisect_left(self._successes, moment)

    def longest_gap_s(self, since: float) -> float:
        """The longest time without a successful operation since this moment."""
        return longest_outage(self._successes, since=since, until=time.monotonic()).seconds

    def last_write_everywhere(self) -> None:
        """Write through every node. Raises RequestError if one does not serve."""
        group = self._new_group()
        for node in self._endpoints:
            self._call(self._write_once(node, group))

    def read_everything(self) -> None:
        """Read all written keys as part of the history. Raises RequestError."""
        self._call(self._read_groups())

    def revisions_gone(self, operations: Sequence[Operation]) -> list[str]:
        """Acknowledged puts that are missing in the store's history at their revision, where it is not compacted."""
        puts = [operation for operation in operations if operation.op == "put" and operation.known]
        return self._call(self._look_up(puts))

    # On the event loop's thread

    async def _connect(self) -> None:
        for node, endpoint in self._endpoints.items():
            self._connections[node] = aio.connect(endpoint)
        self._connections["any"] = aio.connect(list(self._endpoints.values()))

    async def _disconnect(self) -> None:
        if self._work is not None:
            await asyncio.gather(
                asyncio.wrap_future(self._work), return_exceptions=True
            )  # `check` and `stop` have raised its exceptions.
        for connection in self._connections.values():
            await connection.close()

    async def _all(self) -> None:
        for _ in range(GROUPS_AT_ONCE):
            self._active.append(self._new_group())
        async with asyncio.TaskGroup() as tasks:
            for through in [*self._endpoints, *["any"] * FREE_CLIENTS]:
                tasks.create_task(self._one(through))

    async def _one(self, through: str) -> None:
        """Run one client after the other. The next one starts when the outcome of a write is unknown."""
        name = self._new_name(through)
        while self._going.is_set():
            group = self._pick_group()
            operation = self._rng.choices(*zip(*self._menu(), strict=True))[0]
            op, args, work = operation(self._connections[through], group)
            if not await self._perform(name, op, args, work, reads=op in ("get", "range")):
                name = self._new_name(through)
            await asyncio.sleep(self._rng.uniform(*PAUSE_S))

    async def _perform(
        self, name: str, op: str, args: Result, work: Callable[[float], Awaitable[Result]], *, reads: bool
    ) -> bool:
        """Carry out an operation and record it. Returns False if its outcome is unknown: then this client must stop."""
        timeout = self._rng.choice(TIMEOUTS_S)
        call = self.recorder.now()
        try:
            result = await work(timeout)
        except RequestError as error:
            if not reads and error.outcome is not Outcome.NOT_APPLIED:
                self.recorder.never_returned(name, call, op, args)
                return False
            self.recorder.refused(name, call, op, args, str(error))
        else:
            self.recorder.returned(name, call, op, args, result)
            self._successes.append(time.monotonic())
        return True

    def _menu(self) -> list[tuple[Callable[..., Any], int]]:
        return [
            (self._put, 7),
            (self._get, 7),
            (self._cas, 3),
            (self._delete, 2),
            (self._range, 2),
            (self._txn, 2),
            (self._increment, 3),
        ]

    def _increment(self, kv: aio.AsyncClient, group: Group) -> tuple[str, Result, Any]:
        args = {"key": group.counter, "by": self._rng.randrange(1, 1000)}

        async def work(timeout: float) -> Result:
            return {"number": await kv.increment(**args, timeout=timeout)}

        return "increment", args, work

    def _put(self, kv: aio.AsyncClient, group: Group) -> tuple[str, Result, Any]:
        key, value, previous = self._rng.choice(group.keys), self._value(), self._rng.random() < 0.3

        async def work(timeout: float) -> Result:
            done = await kv.put(key, value, previous=previous, timeout=timeout)
            group.seen[key] = value
            told = {"previous": item_of(done.previous)} if previous else {}
            return {"revision": done.revision} | told

        return "put", {"key": key, "value": value}, work

    def _get(self, kv: aio.AsyncClient, group: Group) -> tuple[str, Result, Any]:
        """A range of one key, because a get does not return the revision."""
        key = self._rng.choice(group.keys)

        async def work(timeout: float) -> Result:
            found = kv.range(key, key + "\0", timeout=timeout)
            items = [item async for item in found]
            group.seen[key] = items[0].text if items else None
            return {"revision": found.revision, "item": item_of(items[0] if items else None)}

        return "get", {"key": key}, work

    def _range(self, kv: aio.AsyncClient, group: Group) -> tuple[str, Result, Any]:
        async def work(timeout: float) -> Result:
            found = kv.range(group.span["key"], group.span["end"], timeout=timeout)
            items = [item_of(item) async for item in found]
            return {"revision": found.revision, "items": items}

        return "range", dict(group.span), work

    def _delete(self, kv: aio.AsyncClient, group: Group) -> tuple[str, Result, Any]:
        key = self._rng.choice(group.keys)

        async def work(timeout: float) -> Result:
            done = await kv.delete(key, previous=True, timeout=timeout)
            group.seen[key] = None
            return {
                "revision": done.revision,
                "deleted": done.deleted,
                "previous": [item_of(item) for item in done.previous],
            }

        return "delete", {"key": key}, work

    def _cas(self, kv: aio.AsyncClient, group: Group) -> tuple[str, Result, Any]:
        key, value = self._rng.choice(group.keys), self._value()
        expected = group.seen[key]

        async def work(timeout: float) -> Result:
            condition = kv[key].missing if expected is None else kv[key].value == expected
            txn = kv.txn().when(condition).then(kv.op.put(key, value)).otherwise(kv.op.get(key))
            done = await txn.commit(timeout=timeout)
            if done.succeeded:
                group.seen[key] = value
                return {"revision": done.revision, "succeeded": True}
            item = done.responses[0].first  # type: ignore[union-attr]
            group.seen[key] = None if item is None else item.text
            return {"revision": done.revision, "succeeded": False, "item": item_of(item)}

        return "cas", {"key": key, "expected": expected, "value": value}, work

    def _txn(self, kv: aio.AsyncClient, group: Group) -> tuple[str, Result, Any]:
        """Two puts and a deletion if a key has its expected value, else a read of all keys."""
        one, two, three = self._rng.sample(group.keys, 3)
        expected, first, second = group.seen[one], self._value(), self._value()

        async def work(timeout: float) -> Result:
            condition = kv[one].missing if expected is None else kv[one].value == expected
            writes = (kv.op.put(one, first), kv.op.put(two, second), kv.op.delete(three, previous=True))
            read = kv.op.range(group.span["key"], group.span["end"])
            done = await kv.txn().when(condition).then(*writes).otherwise(read).commit(timeout=timeout)
            group.seen |= {one: first, two: second, three: None} if done.succeeded else {}
            return {"revision": done.revision, "succeeded": done.succeeded, "responses": _responses(done)}

        then = [
            {"op": "put", "args": {"key": one, "value": first}},
            {"op": "put", "args": {"key": two, "value": second}},
            {"op": "delete", "args": {"key": three}},
        ]
        otherwise = [{"op": "range", "args": dict(group.span)}]
        return "txn", {"when": [[one, expected]], "then": then, "otherwise": otherwise}, work

    async def _write_once(self, node: str, group: Group) -> None:
        key, value, name = self._rng.choice(group.keys), self._value(), self._new_name(node)
        call = self.recorder.now()
        done = await self._connections[node].put(key, value, timeout=10.0)
        self.recorder.returned(name, call, "put", {"key": key, "value": value}, {"revision": done.revision})

    async def _read_groups(self) -> None:
        name = self._new_name("end")
        for group in self._groups:
            op, args, work = self._range(self._connections["any"], group)
            call = self.recorder.now()
            self.recorder.returned(name, call, op, args, await work(10.0))
            call = self.recorder.now()
            count = await self._connections["any"].get(group.counter, timeout=10.0)
            self.recorder.returned(name, call, "get", {"key": group.counter}, {"item": item_of(count)})

    async def _look_up(self, puts: Sequence[Operation]) -> list[str]:
        kv = self._connections["any"]

        async def is_there(put: Operation) -> bool:
            try:
                item = await kv.get(put.args["key"], revision=put.revision or 0, timeout=10.0)
            except RequestError as error:
                if "compacted" in str(error):
                    return True
                raise
            return item is not None and (item.text, item.mod_revision) == (put.args["value"], put.revision)

        there = await asyncio.gather(*map(is_there, puts))
        return [str(put) for put, found in zip(puts, there, strict=True) if not found]

    # Names

    def _value(self) -> str:
        self._values += 1
        return f"{self._name}.{self._values}"

    def _new_name(self, through: str) -> str:
        self._names += 1
        return f"{self._name}/{through}/{self._names}"

    def _new_group(self) -> Group:
        group = Group(f"{self._name}/g{len(self._groups):03}")
        self._groups.append(group)
        return group

    def _pick_group(self) -> Group:
        position = self._rng.randrange(len(self._active))
        group = self._active[position]
        group.operations += 1
        if group.operations == OPERATIONS_PER_GROUP:
            self._active[position] = self._new_group()
        return group

    def _call(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(CALL_DEADLINE_S)


def item_of(item: KeyValue | None) -> list[Any] | None:
    """An item in the format of a history."""
    return None if item is None else [item.name, item.text, item.mod_revision]


def _responses(done: Any) -> list[Result]:
    if not done.succeeded:
        return [{"items": [item_of(item) for item in done.responses[0].items]}]
    deletion = done.responses[2]
    return [{}, {}, {"deleted": deletion.deleted, "previous": [item_of(item) for item in deletion.previous]}]
