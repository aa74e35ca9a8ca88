"""Deletes data that may be dropped, such as cached pages, so that it does not stop data that may not.

A key is *evictable* while it is attached to one of the `EVICTABLE_LEASES`. Only a write of the key itself can attach it.
An eviction is an ordinary transaction, so watchers see deletions.

Eviction therefore needs no permissions, no stored list and no new command. Keys go in the order of their writes,
because an order of reads would make each read a write.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, TypeVar

from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.raft import RoleName
from raftkv.server.background.compaction import CHANGE_S
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.state.auth import THE_NODE
from raftkv.state.mvcc import evictable
from raftkv.state.mvcc.evictable import Written
from raftkv.state.mvcc.store import Store

log = logging.getLogger("raftkv.server")

T = TypeVar("T")

KEPT_SHARE: Final = 0.01
KEPT_BYTES_MAX: Final = 4 << 20
"""The newest evictable keys are kept up to these limits, so that a result can be read even in a full store."""
TXN_KEYS: Final = 256
TXN_KEY_BYTES: Final = 64 << 10
AHEAD_KEYS_MAX: Final = 50_000
"""This many keys are always worth an eviction, so no more are held in memory."""


class Eviction:
    """The evictable keys, oldest write first. Each record is read once, however often keys are evicted."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._position = b""
        """The position in the store up to which the records were read."""
        self._ahead = deque[Written]()
        """Read, but not evicted yet."""
        self._ahead_bytes = 0

    async def find(self, wanted_bytes: float, limit_bytes: float) -> float:
        """Return the size of the keys that can be evicted, or infinity if it is more than `wanted_bytes`."""
        kept_bytes = _kept_bytes(limit_bytes)
        if await self._exceed(kept_bytes + wanted_bytes):
            return inf
        return max(0, self._ahead_bytes - kept_bytes)

    async def evict(self, wanted_bytes: float, limit_bytes: float) -> None:
        """Revoke the unused leases, and delete the oldest keys, as long as this member leads."""
        await self._revoke_unused_leases()
        kept_bytes = _kept_bytes(limit_bytes)
        count = 0
        while self._node.raft.role is RoleName.LEADER:
            victims = await self._take(wanted_bytes, kept_bytes)
            if not victims:
                break
            command = store_pb2.Command(txn=deletion_of(victims))
            done = await submit_command(self._node, command, Context(THE_NODE, CHANGE_S))
            for victim, response in zip(victims, done.responses, strict=True):
                if response.response_txn.succeeded:
                    wanted_bytes -= victim.size_bytes
                    count += 1
        if count:
            log.info("evicted %d keys", count)

    async def _revoke_unused_leases(self) -> None:
        ids = EVICTABLE_LEASES
        while ids:
            unused, ids = await inspect(self._node, partial(evictable.unused_leases, ids=ids))
            if unused:
                commands = [store_pb2.Command(lease_revoke=rpc_pb2.LeaseRevokeRequest(ID=one)) for one in unused]
                batch = store_pb2.BatchRequest(commands=commands).SerializeToString()
                await self._node.submit(batch, len(commands), caller=THE_NODE, timeout_s=CHANGE_S)

    async def _take(self, wanted_bytes: float, kept_bytes: float) -> list[Written]:
        """Remove and return the oldest keys, for one transaction."""
        taken: list[Written] = []
        key_bytes = 0
        while wanted_bytes > 0 and len(taken) < TXN_KEYS and key_bytes < TXN_KEY_BYTES:
            if not await self._exceed(kept_bytes):
                break
            oldest = self._ahead.popleft()
            taken.append(oldest)
            self._ahead_bytes -= oldest.size_bytes
            wanted_bytes -= oldest.size_bytes
            key_bytes += len(oldest.key)
        return taken

    async def _exceed(self, size_bytes: float) -> bool:
        """Return whether the remaining keys are larger than this."""
        while self._ahead_bytes <= size_bytes and len(self._ahead) < AHEAD_KEYS_MAX:
            found, position = await inspect(self._node, partial(evictable.oldest_keys, position=self._position))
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


async def inspect(node: Node, read: Callable[[Store], T]) -> T:
    return await node.read_local(lambda machine: machine.inspect(read), timeout_s=CHANGE_S)


def _kept_bytes(limit_bytes: float) -> float:
    return min(KEPT_SHARE * limit_bytes, KEPT_BYTES_MAX)
