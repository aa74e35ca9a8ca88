"""Finds the names of the job queues, schedules and locks in this node's store, for its metrics and its web page.

Clients store all three as ordinary keys, possibly under a *namespace* (a prefix for all keys of a client). Nothing
registers the names, because that would cost every request. The node searches its index instead: only when it is asked,
in short steps between requests, and so rarely that a search takes a fiftieth of one processor at most. The names can
therefore be outdated. Callers read the facts about each name with the functions of the command line.
"""

from __future__ import annotations

import asyncio
import importlib
import time
from collections.abc import Awaitable, Callable, Generator, Iterable
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Final, Generic, TypeVar

from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.pb.job_keys import failing_queues_in, namespaces_in, queues_in, schedule_areas, schedule_of
from raftkv.pb.key_queue_requests import end_of, name_of
from raftkv.server.calls.ranges import READ_WEIGHT
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.schema import VERSION
from raftkv.state.mvcc.selection import SLICE_KEYS, select_slice
from raftkv.state.mvcc.store import Store

T = TypeVar("T")

NAMES_MAX: Final = 20_000
"""A search ends when it has found more names. It bounds the memory, and the time to sort and to filter them."""
NAMESPACES_MAX: Final = 1000
KNOWN_QUEUES_MAX: Final = 100
"""Empty queues stay listed while there are at most this many queues, so that their metrics show zeros."""
PAUSE_FACTOR: Final = 50
"""Work is repeated only after this multiple of its processor time."""
STEP_PAUSE_FACTOR: Final = 3
"""The pause after each step of a search, as a multiple of its processor time."""
STEP_S: Final = 10.0
"""Timeout of one step."""
LEASES_AT_ONCE: Final = 200
NAMESPACES_WAIT_S: Final = 1.0
"""The search for schedules waits this long for new namespaces, and then uses those that were found before."""
MALFORMED: Final = (ValueError, TypeError, AttributeError, ArithmeticError, OSError, RecursionError)
"""Raised by the functions that read a queue or a schedule, if its keys were written by something else."""

Steps = Generator[Iterable[bytes | None], None, None]
"""A search, which yields the names of each step. The store can change between two steps."""


class Paced(Generic[T]):
    """Caches the result of `work`, and limits how often it is repeated. `work` also returns the processor time that it
    has taken.
    """

    def __init__(self, work: Callable[[], Awaitable[tuple[T, float]]]) -> None:
        self._work = work
        self._task: asyncio.Task[None] | None = None
        self._result: T | None = None
        self._next_at = 0.0

    async def poll(self, wait_s: float | None) -> T | None:
        """Repeat the work if that is due, and wait for it for a while. Returns None if there is no result yet, or if
        the node could not read its store.
        """
        if self._task is None and time.monotonic() >= self._next_at:
            self._task = asyncio.create_task(self._repeat(), name="raftkv-inventory")
        if (task := self._task) is not None:
            await asyncio.wait([task], timeout=wait_s)
            if task.done():
                task.result()
        return self._result

    async def _repeat(self) -> None:
        try:
            self._result, spent_s = await self._work()
            self._next_at = time.monotonic() + PAUSE_FACTOR * spent_s
        except RequestError:
            self._result = None
        finally:
            self._task = None


@dataclass(frozen=True, slots=True)
class Names:
    """The result of a search. `is_cut` is True if there are more. `failing` are the queues that have failed jobs."""

    names: list[bytes]
    is_cut: bool
    failing: frozenset[bytes] = frozenset()

    def first(self, count: int) -> Names:
        return replace(self, names=self.names[:count], is_cut=self.is_cut or len(self.names) > count)


class Inventory:
    """The searches of one node, which all scrapes and open pages share."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._namespaces: set[bytes] = set()
        """Those with schedules. The search for queues finds them, because it reads all keys anyway."""
        self._known_queues: list[bytes] = []
        """Also those without jobs, most recently used first."""
        self.queues = Paced(self._search_queues)
        self.schedules = Paced(self._search_schedules)
        self.locks = Paced(partial(_search, node, _locks))

    async def _search_queues(self) -> tuple[Names, float]:
        namespaces: set[bytes] = set()
        failing: set[bytes] = set()
        found, spent_s = await _search(self._node, partial(_queues, namespaces, failing))
        self._namespaces = namespaces
        # A search can miss a queue whose jobs are short every time, so the store also records the queues in use.
        take_used = partial(StateMachine.inspect, read=lambda store: store.derived.free_jobs.take_used_queues())
        used = await self._node.read_local(take_used, timeout_s=STEP_S)
        known = list(dict.fromkeys([*found.names, *used, *self._known_queues]))
        self._known_queues = known[: max(KNOWN_QUEUES_MAX, len(found.names))]
        return Names(sorted(self._known_queues), found.is_cut, frozenset(failing)), spent_s

    async def _search_schedules(self) -> tuple[Names, float]:
        await self.queues.poll(NAMESPACES_WAIT_S)
        return await _search(self._node, partial(_schedules, self._namespaces))


async def import_client() -> None:
    """Import the functions that describe the names. Most nodes never need them, and the event loop must not wait."""
    for module in ("scheduling.queue_survey", "scheduling.registry", "coordination.lock_listing"):
        await asyncio.to_thread(importlib.import_module, f"raftkv.client.{module}")


async def walk(
    node: Node, search: Callable[[Store], Steps], names_max: int, *, pause_factor: int = STEP_PAUSE_FACTOR
) -> tuple[list[bytes], float]:
    """Run a search until it ends or has more than `names_max` names. Returns them, and its processor time."""
    steps: Steps | None = None

    def step(store: Store) -> tuple[list[bytes] | None, float]:
        nonlocal steps
        began, steps = time.thread_time(), steps or search(store)
        found = next(steps, None)
        return None if found is None else [name for name in found if name is not None], time.thread_time() - began

    names: dict[bytes, None] = {}
    spent_s = owed_s = 0.0
    while len(names) <= names_max:
        job = partial(StateMachine.inspect, read=step)
        found, step_s = await node.read_local(job, timeout_s=STEP_S, weight=READ_WEIGHT)
        spent_s, owed_s = spent_s + step_s, owed_s + pause_factor * step_s
        if found is None:
            break
        names |= dict.fromkeys(found)
        if owed_s >= 0.001:  # The resolution of the event loop's timers.
            await asyncio.sleep(owed_s)
            owed_s = 0.0
    return list(names), spent_s


async def _search(node: Node, search: Callable[[Store], Steps]) -> tuple[Names, float]:
    names, spent_s = await walk(node, search, NAMES_MAX)
    return Names(sorted(names[:NAMES_MAX]), len(names) > NAMES_MAX), spent_s


def _queues(namespaces: set[bytes], failing: set[bytes], store: Store) -> Steps:
    """Yield the queues. Add those with failed jobs to `failing`, and the namespaces with schedules to `namespaces`."""
    start: bytes | None = b""
    while start is not None:
        piece, start = select_slice(store, start, None, store.revision, SLICE_KEYS)
        names, after_backlog = queues_in(piece.keys)
        if names:
            failing.update(failing_queues_in(piece.keys))
        if len(namespaces) <= NAMESPACES_MAX:
            namespaces.update(namespaces_in(piece.keys))
        # Skip the remaining jobs of a queue that was just found.
        start = start and max(start, after_backlog)
        yield names


def _schedules(namespaces: set[bytes], store: Store) -> Steps:
    for namespace, prefix in schedule_areas(namespaces):
        start: bytes | None = prefix
        while start is not None:
            piece, start = select_slice(store, start, end_of(prefix), store.revision, SLICE_KEYS)
            yield [schedule_of(namespace, key, VERSION.unpack(packed)[4]) for key, packed in piece.found]


def _locks(store: Store) -> Steps:
    """Yield the locks, whose keys are attached to leases. Skip the leases of keys with a TTL, which have most keys, and
    those of cache entries (`raftkv.pb.evictable`).
    """
    for first, end in ((1, 2**63), (-(2**63), EVICTABLE_LEASES.start), (EVICTABLE_LEASES.stop, 0)):
        ids = range(first, end)
        while part := list(islice(store.leases.ids_in(ids), LEASES_AT_ONCE)):
            found: list[bytes | None] = []
            for lease in part:
                ids = range(lease + 1, end)
                if store.leases.expiries.get(lease) is None:
                    found += [name_of(key, lease) for key in store.leases.keys(lease)]
                if len(found) >= SLICE_KEYS:
                    break
            yield found
            if not ids:
                break
