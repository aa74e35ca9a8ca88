"""Makes the calls of a workload, and checks their answers."""

from __future__ import annotations

from array import array
from collections.abc import Awaitable
from itertools import pairwise
from random import Random
from typing import TypeVar

from raftkv.client import AsyncClient, calls
from raftkv.client.operation import Operation
from raftkv.errors import RequestError
from raftkv.lab.bench.allowance import Costs
from raftkv.lab.bench.generator import Call, WrongAnswer
from raftkv.lab.bench.keyspace import Keyspace
from raftkv.lab.bench.workloads import SCAN_KEYS_MAX, WORKLOADS, Plan
from raftkv.pb.key_ranges import prefix_end

T = TypeVar("T")


class Traffic:
    """The calls of process number `process`, whose writes may take `budget_bytes` of database space, by `costs`.

    All processes share the keys below the index `plan.keys`. Higher indexes stand for this process's own inserts.
    """

    def __init__(self, plan: Plan, prefix: bytes, process: int, costs: Costs, budget_bytes: int) -> None:
        workload = WORKLOADS[plan.workload]
        self._plan = plan
        self._process = process
        self._keyspace = Keyspace(prefix, plan.value_bytes, plan.seed)
        self._random = Random(f"{plan.seed}/{process}")
        self._distribution = workload.distribution
        self._kinds = [kind for kind, percent in workload.percents.items() for _ in range(percent)]
        self._calls_and_costs = {
            "get": (self._get, 0),
            "put": (self._put, costs.put_bytes),
            "get+put": (self._get_and_put, costs.put_bytes),
            "insert": (self._insert, costs.key_bytes),
            "scan": (self._scan, 0),
        }
        self._budget_bytes = budget_bytes
        self._revisions = array("q", [0]) * plan.keys
        """The newest revision of each shared key in any answer. A later call must not return an older one."""
        self._next_index = plan.keys
        self._unconfirmed: set[int] = set()
        """Inserts without an acknowledgement. The next inserts repeat those that are `_failed`."""
        self._failed: list[int] = []

    @property
    def is_out_of_space(self) -> bool:
        return self._budget_bytes < 0

    def next_call(self, kv: AsyncClient) -> Call | None:
        """Return a random call, or None if the budget is used up."""
        kind = self._random.choice(self._kinds)
        call, cost_bytes = self._calls_and_costs[kind]
        self._budget_bytes -= cost_bytes
        return None if self.is_out_of_space else (kind, call(kv))

    async def _get(self, kv: AsyncClient) -> None:
        readable_count = min(self._unconfirmed, default=self._next_index)
        await self._read(kv, self._distribution(self._random, readable_count))

    async def _put(self, kv: AsyncClient) -> None:
        await self._write(kv, self._draw_shared())

    async def _get_and_put(self, kv: AsyncClient) -> None:
        """YCSB's read-modify-write, which compares nothing."""
        index = self._draw_shared()
        await self._read(kv, index)
        await self._write(kv, index)

    async def _insert(self, kv: AsyncClient) -> None:
        index = self._failed.pop() if self._failed else self._next_index
        self._next_index = max(self._next_index, index + 1)
        self._unconfirmed.add(index)
        try:
            await self._write(kv, index)
        except RequestError:
            self._failed.append(index)
            raise
        self._unconfirmed.remove(index)

    async def _scan(self, kv: AsyncClient) -> None:
        start = self._key(self._draw_shared())
        limit = self._random.randint(1, SCAN_KEYS_MAX)
        request = calls.range_request(start, prefix_end(self._keyspace.prefix), limit=limit)
        page = await self._send(kv, calls.range_page(request))
        keys = [item.key for item in page.items]
        is_ascending = all(one < other for one, other in pairwise(keys))
        if keys[:1] != [start] or len(keys) != min(limit, page.count) or not is_ascending:
            raise WrongAnswer("a scan has the wrong keys")
        if any(item.value != self._keyspace.value(item.key) for item in page.items):
            raise WrongAnswer("a key has the wrong value")

    async def _read(self, kv: AsyncClient, index: int) -> None:
        key = self._key(index)
        known_revision = self._revision_of(index)
        item = await self._send(kv, calls.get(key))
        if item is None:
            raise WrongAnswer("a key is missing")
        if item.value != self._keyspace.value(key):
            raise WrongAnswer("a key has the wrong value")
        if item.mod_revision < known_revision:
            raise WrongAnswer("a get has returned a stale revision")
        self._note_revision(index, item.mod_revision)

    async def _write(self, kv: AsyncClient, index: int) -> None:
        key = self._key(index)
        known_revision = self._revision_of(index)
        stored = await self._send(kv, calls.put(key, self._keyspace.value(key)))
        if stored.revision <= known_revision:
            raise WrongAnswer("a put has created no new revision")
        self._note_revision(index, stored.revision)

    def _send(self, kv: AsyncClient, operation: Operation[T]) -> Awaitable[T]:
        operation.alone = not self._plan.batch  # If so, it is a unary call, and shares no request with others.
        return kv._sender.send(operation, None)

    def _draw_shared(self) -> int:
        return self._distribution(self._random, self._plan.keys)

    def _key(self, index: int) -> bytes:
        is_shared = index < self._plan.keys
        return self._keyspace.key(index if is_shared else index * self._plan.processes + self._process)

    def _revision_of(self, index: int) -> int:
        return self._revisions[index] if index < self._plan.keys else 0

    def _note_revision(self, index: int, revision: int) -> None:
        if index < self._plan.keys:
            self._revisions[index] = max(self._revisions[index], revision)
