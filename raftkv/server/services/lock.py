"""etcd's Lock service, in which the server waits for the lock on behalf of the client (`key_queues`).

A client holds a lock as long as it renews its lease. A request without a lease gets a lease of one minute, which is not
renewed.
"""

from __future__ import annotations

from raftkv.errors import RequestError
from raftkv.pb import lock_pb2, paths, rpc_pb2
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.queues.key_queues import KeyQueues, as_unknown
from raftkv.server.services.kv import KvService


class LockService:
    """Implements Lock and Unlock."""

    def __init__(self, queues: KeyQueues, kv: KvService) -> None:
        self._queues = queues
        self._kv = kv

    def methods(self) -> dict[str, Serve]:
        return {paths.LOCK: self.lock, paths.UNLOCK: self.unlock}

    async def lock(self, request: lock_pb2.LockRequest, context: Context) -> lock_pb2.LockResponse:
        """Responds with the lock's key as soon as the client holds the lock."""
        try:
            queue_entry, header = await self._queues.take(request.name, request.lease, None, context)
        except RequestError as error:
            raise as_unknown(error) from None
        return lock_pb2.LockResponse(header=header, key=queue_entry.key)

    async def unlock(self, request: lock_pb2.UnlockRequest, context: Context) -> lock_pb2.UnlockResponse:
        """Release the lock by deleting its key, if the key exists."""
        try:
            deleted = await self._kv.delete_range(rpc_pb2.DeleteRangeRequest(key=request.key), context)
        except RequestError as error:
            raise as_unknown(error) from None
        return lock_pb2.UnlockResponse(header=deleted.header)
