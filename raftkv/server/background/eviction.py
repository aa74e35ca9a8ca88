"""Keeps data that may be dropped, such as cached pages, from stopping data that may not.

A key is *evictable* while it is attached to one of the `EVICTABLE_LEASES`. Only a write of the key itself can attach it.

    share of the limit    what happens
    80 %                  the leader compacts the history, and then deletes the oldest evictable keys, down to 75 %
    88 %, 94 %            members refuse large, and then all evictable values, which arrive faster than they are evicted
    100 %                 all new data is refused (`space.py`), but workers go on (`raftkv.server.capacity`). A member
                          that serves workers compacts the history, so that finished jobs free their space

An eviction is an ordinary transaction, so watchers and members of earlier releases see deletions. Nothing happens in a
store without evictable leases and workers, or if its flags expressly ask for all history.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from raftkv.errors import NO_SPACE, Compacted, RequestError, ResourceExhausted
from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.raft import RoleName
from raftkv.server.background.compaction import BY_SIZE_S, compact
from raftkv.server.background.space import CHANGE_S, NEAR_LOOK_S
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.server.capacity import Capacity
from raftkv.server.profiles import Profiles
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc import evictable
from raftkv.state.mvcc.evictable import Written
from raftkv.state.mvcc.store import Store

log = logging.getLogger("raftkv.server")

T = TypeVar("T")

EVICT_TO: Final = 0.75
EVICT_AT: Final = 0.8
REFUSE_LARGE_AT: Final = 0.88
REFUSE_AT: Final = 0.94
SMALL_BYTES: Final = 1024
GROWTH_SHARE: Final = 0.02
AGAIN_S: Final = 1.0
"""If other data keeps the database above `EVICT_AT`, the next round waits until it has grown by `GROWTH_SHARE`. While
writes are refused, it waits at most this long, because keys might have been deleted.
"""
NEAR_BYTES: Final = 64 << 20
"""This far below `EVICT_AT`, a member begins to measure its database between commits."""
KEPT_SHARE: Final = 0.01
KEPT_BYTES_MAX: Final = 4 << 20
"""The newest evictable keys are kept up to these limits, so that a result can be read even in a full store."""
TXN_KEYS: Final = 256
TXN_KEY_BYTES: Final = 64 << 10


class Eviction:
    """Frees space, and decides which evictable data this member refuses."""

    def __init__(self, node: Node, machine: StateMachine, capacity: Capacity, profiles: Profiles) -> None:
        self._node = node
        self._machine = machine
        self._capacity = capacity
        self._profiles = profiles
        self._limit_bytes = 1.0
        self._size_bytes = 0
        """The last measured size, plus the evictable data admitted since; 0 if nothing needs to be evicted soon."""
        self._least_bytes = 0
        """The smallest size since the last round."""
        self._again_at = 0.0
        self._has_workers = False
        self._is_due = asyncio.Event()

    def is_near(self) -> bool:
        """Return whether `admit` must see every evictable write."""
        return self._size_bytes > 0

    def admit(self, size_bytes: int) -> None:
        """Count an evictable write, or raise ResourceExhausted if there is no room for it."""
        if self._size_bytes > (REFUSE_LARGE_AT if size_bytes > SMALL_BYTES else REFUSE_AT) * self._limit_bytes:
            raise ResourceExhausted(NO_SPACE)
        self._size_bytes += size_bytes

    def note_worker(self) -> None:
        self._has_workers = True

    async def keep_measuring(self) -> None:
        """Compare the database with its limit until the node stops, also during a round."""
        while not self._node.stopped.done():
            self._limit_bytes = min(self._capacity.limit_bytes, self._capacity.room_bytes)
            is_near = self._machine.bytes_in_use + NEAR_BYTES > EVICT_AT * self._limit_bytes
            is_active = is_near and not self._profiles.agreed(lambda one: one.keeps_history)
            try:
                self._size_bytes = await _read(self._node, _size_if_evictable) if is_active else 0
            except RequestError as error:
                log.debug("the database cannot be measured yet: %s", error)
            self._least_bytes = min(self._least_bytes, self._size_bytes)
            if is_active and self._needs_round():
                self._is_due.set()
            await asyncio.sleep(NEAR_LOOK_S if self.is_near() else BY_SIZE_S)

    def _needs_round(self) -> bool:
        machine, size, limit = self._machine, self._size_bytes, self._limit_bytes
        may_repeat = time.monotonic() >= self._again_at
        if not self.is_near():
            is_full = any(one.kind == rpc_pb2.NOSPACE and one.by_itself for one in machine.records.alarms)
            return self._has_workers and is_full and may_repeat
        has_grown = size > max(EVICT_AT * limit, self._least_bytes + GROWTH_SHARE * limit)
        return self._leads() and (has_grown or (size > REFUSE_LARGE_AT * limit and may_repeat))

    def _leads(self) -> bool:
        return self._node.raft.role is RoleName.LEADER

    async def keep_evicting(self) -> None:
        """Make a round whenever one is due, until this task is cancelled."""
        candidates = Candidates(self._node)
        while await self._is_due.wait():
            try:
                await self._round(candidates)
            except RequestError as error:
                log.info("no space could be freed yet: %s", error)
                candidates = Candidates(self._node)  # Those that were taken might still exist.
                await asyncio.sleep(AGAIN_S)
            self._again_at = time.monotonic() + AGAIN_S
            self._is_due.clear()

    async def _round(self, candidates: Candidates) -> None:
        """History gives way first, then unused leases, then keys."""
        self._least_bytes = 0
        size_bytes, goal_bytes = await self._compacted_bytes(), EVICT_TO * self._limit_bytes
        if size_bytes <= goal_bytes or not self._leads():
            return
        await self._revoke_unused_leases()
        kept_bytes, count = min(KEPT_SHARE * self._limit_bytes, KEPT_BYTES_MAX), 0
        while self._leads() and (victims := await candidates.take(size_bytes - goal_bytes, kept_bytes)):
            command = store_pb2.Command(txn=deletion_of(victims))
            done = await submit_command(self._node, command, Context(THE_NODE, CHANGE_S))
            for victim, response in zip(victims, done.responses, strict=True):
                if response.response_txn.succeeded:
                    size_bytes, count = size_bytes - victim.size_bytes, count + 1
        self._least_bytes = size_bytes
        if count:
            log.info("evicted %d keys; the database now has %d bytes", count, await self._compacted_bytes())

    async def _compacted_bytes(self) -> int:
        """Remove all history, and return the size of the rest; 0 if nothing is evictable."""
        revision = await self._node.read(lambda machine: machine.revision, timeout_s=CHANGE_S)
        if revision > self._machine.compact_revision:
            with suppress(Compacted):
                await compact(self._node, revision)
                log.info("history before revision %d is compacted, because the database is almost full", revision)
        await self._node.compacted(timeout_s=CHANGE_S)
        while self._machine.swept_revision < revision:  # The removal waits until the watches have read the changes.
            await asyncio.sleep(NEAR_LOOK_S)
            await self._node.compacted(timeout_s=CHANGE_S)
        return await _read(self._node, _size_if_evictable)

    async def _revoke_unused_leases(self) -> None:
        ids = EVICTABLE_LEASES
        while ids:
            unused, ids = await _read(self._node, partial(evictable.unused_leases, ids=ids))
            if unused:
                commands = [store_pb2.Command(lease_revoke=rpc_pb2.LeaseRevokeRequest(ID=one)) for one in unused]
                batch = store_pb2.BatchRequest(commands=commands).SerializeToString()
                await self._node.submit(batch, len(commands), caller=THE_NODE, timeout_s=CHANGE_S)


class Candidates:
    """The evictable keys, oldest write first. Each record is read once, however often keys are evicted."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._position = b""
        self._ahead = deque[Written]()
        """Read, but not taken: at most the kept bytes and one slice."""
        self._ahead_bytes = 0

    async def take(self, wanted_bytes: float, kept_bytes: float) -> list[Written]:
        """Remove and return the oldest keys, for one transaction."""
        taken, key_bytes = list[Written](), 0
        while (
            wanted_bytes > 0 and len(taken) < TXN_KEYS and key_bytes < TXN_KEY_BYTES and await self._exceed(kept_bytes)
        ):
            taken.append(one := self._ahead.popleft())
            self._ahead_bytes -= one.size_bytes
            wanted_bytes, key_bytes = wanted_bytes - one.size_bytes, key_bytes + len(one.key)
        return taken

    async def _exceed(self, size_bytes: float) -> bool:
        """Return whether the remaining keys are larger than this."""
        while self._ahead_bytes <= size_bytes:
            found, position = await _read(self._node, partial(evictable.oldest_keys, position=self._position))
            if position == self._position:
                return False
            self._position = position
            self._ahead += found
            self._ahead_bytes += sum(one.size_bytes for one in found)
        return True


def deletion_of(victims: list[Written]) -> rpc_pb2.TxnRequest:
    """Delete each key unless it was written again."""
    request = rpc_pb2.TxnRequest()
    for key, revision, _ in victims:
        txn = request.success.add().request_txn
        txn.compare.add(key=key, target=rpc_pb2.Compare.MOD, mod_revision=revision)
        txn.success.add().request_delete_range.key = key
    return request


async def _read(node: Node, read: Callable[[Store], T]) -> T:
    return await node.read_local(lambda machine: machine.inspect(read), timeout_s=CHANGE_S)


def _size_if_evictable(store: Store) -> int:
    return evictable.size_bytes(store) if evictable.has_leases(store) else 0
