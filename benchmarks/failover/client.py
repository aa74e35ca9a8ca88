"""A client of etcd's API that makes one put after the other, and tries the next endpoint after a failure.

The client makes unary calls of `etcdserverpb.KV/Put` through grpc.aio, and uses no code of raftkv's client, so it is
the same for raftkv and for etcd. Like the balancer of etcd's own clients, this client skips endpoints whose connection
has ended, as long as another endpoint is connected. (A server that stops normally ends its connections with GOAWAY.)
Every put writes a new key, so the benchmark can later look for each acknowledged put.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import grpc

from raftkv.pb import rpc_pb2

PUT_DEADLINE_S = 0.2
PAGE_KEYS = 1_000
CALL_DEADLINE_S = 5.0
OPTIONS = (
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),
    # Reconnect quickly to a node that has restarted.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
)
SMALL_VALUE_BYTES = 256
LARGE_VALUES_BYTES_MAX = 128 << 20
"""After this total size, values become small. Otherwise a fast cluster would fill its healthy disks."""


class EtcdClient:
    """Connections to all endpoints, in the order in which the client tries them."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._channels = [grpc.aio.insecure_channel(endpoint, options=OPTIONS) for endpoint in endpoints]
        self._puts = [_method(channel, "Put", rpc_pb2.PutResponse) for channel in self._channels]
        self._ranges = [_method(channel, "Range", rpc_pb2.RangeResponse) for channel in self._channels]
        self.at = 0

    async def connect(self, timeout_s: float = CALL_DEADLINE_S) -> None:
        """Connect to every endpoint, and wait until all are connected."""
        async with asyncio.timeout(timeout_s):
            await asyncio.gather(*(channel.channel_ready() for channel in self._channels))

    async def close(self) -> None:
        for channel in self._channels:
            await channel.close()

    async def put(self, key: bytes, value: bytes, *, timeout_s: float) -> str | None:
        """Send the put once, to the current endpoint. After a failure, return the error and use the next endpoint."""
        return await self._once(self._puts, rpc_pb2.PutRequest(key=key, value=value), timeout_s)

    async def get(self, key: bytes, *, timeout_s: float) -> str | None:
        """Like `put`, for a linearizable read."""
        return await self._once(self._ranges, rpc_pb2.RangeRequest(key=key), timeout_s)

    async def _once(self, methods: Sequence[Any], request: Any, timeout_s: float) -> str | None:
        used = self.at = self._connected()
        try:
            await methods[used](request, timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            # If several calls fail at the same time, only the first selects the next endpoint.
            if self.at == used:
                self.at = (used + 1) % len(self._puts)
            return f"{error.code().name}: {error.details()}"
        return None

    def _connected(self) -> int:
        """Return the index of the first connected endpoint from the current one on. Skipped ones reconnect."""
        count = len(self._channels)
        for turn in range(count):
            index = (self.at + turn) % count
            if self._channels[index].get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY:
                return index
        return self.at

    async def keys(self, prefix: bytes) -> set[bytes]:
        """Return all keys with a prefix, with linearizable reads."""
        found: set[bytes] = set()
        start, end = prefix, prefix[:-1] + bytes([prefix[-1] + 1])
        while True:
            request = rpc_pb2.RangeRequest(key=start, range_end=end, keys_only=True, limit=PAGE_KEYS)
            answer = await self._anywhere("Range", request, rpc_pb2.RangeResponse)
            found.update(item.key for item in answer.kvs)
            if not answer.more:
                return found
            start = answer.kvs[-1].key + b"\0"

    async def delete(self, prefix: bytes) -> None:
        """Delete all keys with a prefix."""
        end = prefix[:-1] + bytes([prefix[-1] + 1])
        await self._anywhere(
            "DeleteRange", rpc_pb2.DeleteRangeRequest(key=prefix, range_end=end), rpc_pb2.DeleteRangeResponse
        )

    async def compact(self) -> None:
        """Compact the whole history, because the history of a benchmark would fill the database's quota."""
        found = await self._anywhere("Range", rpc_pb2.RangeRequest(key=b"\0", count_only=True), rpc_pb2.RangeResponse)
        request = rpc_pb2.CompactionRequest(revision=found.header.revision)
        await self._anywhere("Compact", request, rpc_pb2.CompactionResponse)

    async def _anywhere(self, method: str, request: Any, answer_type: Any) -> Any:
        for attempt, channel in enumerate(self._channels, 1):
            try:
                return await _method(channel, method, answer_type)(request, timeout=CALL_DEADLINE_S)
            except grpc.aio.AioRpcError:
                if attempt == len(self._channels):
                    raise
        raise AssertionError("no endpoints")


class NewKeys:
    """Puts of a new key each, with a record of the acknowledged keys."""

    def __init__(self, client: EtcdClient, prefix: bytes, *, value_bytes: int = SMALL_VALUE_BYTES) -> None:
        self._client = client
        self._prefix = prefix
        self._value = b"v" * value_bytes
        self.acknowledged: set[bytes] = set()

    async def put(self, number: int) -> str | None:
        key = b"%s%08d" % (self._prefix, number)
        if number * len(self._value) > LARGE_VALUES_BYTES_MAX:
            self._value = self._value[:SMALL_VALUE_BYTES]
        error = await self._client.put(key, self._value, timeout_s=PUT_DEADLINE_S)
        if error is None:
            self.acknowledged.add(key)
        return error


def _method(channel: grpc.aio.Channel, name: str, answer_type: Any) -> Any:
    return channel.unary_unary(
        f"/etcdserverpb.KV/{name}",
        request_serializer=lambda request: request.SerializeToString(),
        response_deserializer=answer_type.FromString,
    )
