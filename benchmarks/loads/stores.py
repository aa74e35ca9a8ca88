"""Clients that generate load, either through raftkv's own client or through a plain grpc.aio client of etcd's API.

The plain client makes unary calls to one node, as most Python programs that use etcd do. The plain client uses no code
of raftkv's client, so it works the same way with raftkv and with etcd.
"""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, Protocol

import grpc

from raftkv.errors import Compacted, Outcome, RequestError
from raftkv.lab.cluster.access import client_of, metadata
from raftkv.net.client_tls import ClientTls
from raftkv.pb import rpc_pb2

CALL_TIMEOUT_S = 10.0
COMPACTION_TIMEOUT_S = 120.0
_PLAIN_OPTIONS = (("grpc.enable_retries", 0), ("grpc.use_local_subchannel_pool", 1))


class Store(Protocol):
    """The operations that a client for a load must support. `put` and `get` are plain functions that return awaitables,
    because an additional coroutine for each call would slow down the measurement.
    """

    def put(self, key: bytes, value: bytes) -> Awaitable[Any]: ...

    def get(self, key: bytes) -> Awaitable[Any]:
        """Read a key, with a linearizable read."""

    def get_serializable(self, key: bytes) -> Awaitable[Any]: ...

    async def swap(self, key: bytes, revision: int, value: bytes) -> int | None:
        """Put a key if its last change was at `revision`, or if `revision` is 0 and the key does not exist.

        Returns the new revision, or None if the key had another revision.
        """

    async def revision_of(self, key: bytes) -> int:
        """Return the revision of the key's last change, or 0 if the key does not exist."""

    async def close(self) -> None: ...


def key_of(number: int) -> bytes:
    """Return the key with this number. It has 16 bytes."""
    return b"%016d" % number


class OwnStore:
    """Operations through raftkv's client, which makes unary calls if the server is etcd."""

    def __init__(self, endpoints: list[str], tls: ClientTls | None = None) -> None:
        self._client = client_of(endpoints, tls, timeout_s=CALL_TIMEOUT_S)
        self.put = self._client.put
        self.get = self._client.get

    def get_serializable(self, key: bytes) -> Awaitable[Any]:
        return self._client.get(key, serializable=True)

    async def swap(self, key: bytes, revision: int, value: bytes) -> int | None:
        client = self._client
        txn = client.txn().when(client[key].mod_revision == revision).then(client.op.put(key, value))
        found = await txn.commit()
        return found.revision if found.succeeded else None

    async def revision_of(self, key: bytes) -> int:
        found = await self._client.get(key)
        return found.mod_revision if found else 0

    async def fill(self, first: int, last: int, value: bytes) -> None:
        """Put the keys from number `first` to `last` - 1 in one transaction."""
        txn = self._client.txn().then(*(self._client.op.put(key_of(n), value) for n in range(first, last)))
        await txn.commit()

    async def compact(self) -> None:
        """Compact the whole history, and wait until it is removed from the disk."""
        revision = (await self._client.status()).revision
        with suppress(Compacted):  # This error means that nothing was written since the last compaction.
            await self._client.compact(revision, physical=True, timeout=COMPACTION_TIMEOUT_S)

    async def close(self) -> None:
        await self._client.close()


class PlainStore:
    """A client that sends each operation to one node, as a unary call of etcd's API through grpc.aio."""

    def __init__(self, endpoint: str) -> None:
        self._metadata = metadata()
        self._channel = grpc.aio.insecure_channel(endpoint, options=_PLAIN_OPTIONS)
        self._put = self._method("Put", rpc_pb2.PutRequest, rpc_pb2.PutResponse)
        self._range = self._method("Range", rpc_pb2.RangeRequest, rpc_pb2.RangeResponse)
        self._txn = self._method("Txn", rpc_pb2.TxnRequest, rpc_pb2.TxnResponse)

    def _method(self, name: str, request_type: Any, answer_type: Any) -> Any:
        method = self._channel.unary_unary(
            f"/etcdserverpb.KV/{name}",
            request_serializer=request_type.SerializeToString,
            response_deserializer=answer_type.FromString,
        )

        async def call(request: Any, timeout: float) -> Any:
            try:
                return await method(request, timeout=timeout, metadata=self._metadata or None)
            except grpc.aio.AioRpcError as error:
                outcome = Outcome.NOT_APPLIED if name == "Range" else Outcome.UNKNOWN
                raise RequestError(f"{error.code().name}: {error.details()}", outcome=outcome) from None

        return call

    def put(self, key: bytes, value: bytes) -> Awaitable[Any]:
        call: Awaitable[Any] = self._put(rpc_pb2.PutRequest(key=key, value=value), timeout=CALL_TIMEOUT_S)
        return call

    def get(self, key: bytes) -> Awaitable[Any]:
        call: Awaitable[Any] = self._range(rpc_pb2.RangeRequest(key=key), timeout=CALL_TIMEOUT_S)
        return call

    def get_serializable(self, key: bytes) -> Awaitable[Any]:
        request = rpc_pb2.RangeRequest(key=key, serializable=True)
        call: Awaitable[Any] = self._range(request, timeout=CALL_TIMEOUT_S)
        return call

    async def swap(self, key: bytes, revision: int, value: bytes) -> int | None:
        compare = rpc_pb2.Compare(
            result=rpc_pb2.Compare.EQUAL, target=rpc_pb2.Compare.MOD, key=key, mod_revision=revision
        )
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
        answer = await self._txn(rpc_pb2.TxnRequest(compare=[compare], success=[put]), timeout=CALL_TIMEOUT_S)
        return answer.header.revision if answer.succeeded else None

    async def revision_of(self, key: bytes) -> int:
        answer = await self._range(rpc_pb2.RangeRequest(key=key), timeout=CALL_TIMEOUT_S)
        return answer.kvs[0].mod_revision if answer.kvs else 0

    async def close(self) -> None:
        await self._channel.close()


def stores(generator: str, endpoints: list[str], *, spread: bool) -> list[Store]:
    """Return a list of clients, which contains one client for the first endpoint. With `spread`, the list contains one
    client for each endpoint.

    `generator` selects the kind of client, which is `client` for raftkv's own client, or `grpc` for the plain client.
    """
    orders = [endpoints[n:] + endpoints[:n] for n in range(len(endpoints))] if spread else [endpoints]
    return [OwnStore(order) if generator == "client" else PlainStore(order[0]) for order in orders]
