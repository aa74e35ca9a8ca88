"""The clients that run beside the load of `benchmarks.soak`. Each has its own connection, and runs until cancelled."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, closing
from typing import Any, Final

from google.protobuf.message import Message

from benchmarks.loads.light_grpc import LightCaller
from benchmarks.loads.load import VALUE_BYTES
from raftkv.net.grpc_status import CallEnded
from raftkv.pb import lock_pb2, paths, rpc_pb2

LEASE_TTL_S: Final = 2
_KEY: Final = b"quiet"
_PAUSE_S: Final = 0.05
_PROBE_PAUSE_S: Final = 0.25
_LIVEZ_TIMEOUT_S: Final = 1.0
"""Default timeout of a probe in Kubernetes."""


@asynccontextmanager
async def beside(*clients: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run clients until the block ends."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(client) for client in clients]
        yield
        for task in tasks:
            task.cancel()


class QuietClient:
    """A program that makes few calls to one node, and should not suffer from the load.

    Attributes:
        seconds: duration of each call by its kind, including calls that failed or were cancelled.
        errors: number of failed calls by their kind.
    """

    def __init__(self, endpoint: str) -> None:
        self.seconds: defaultdict[str, list[float]] = defaultdict(list)
        self.errors: Counter[str] = Counter()
        self.lost_leases = 0
        self._endpoint = endpoint
        self._lease = 0

    async def put_and_get(self) -> None:
        with closing(LightCaller(self._endpoint)) as caller:
            while True:
                await self._call(caller, "put", paths.PUT, rpc_pb2.PutRequest(key=_KEY, value=bytes(VALUE_BYTES)))
                await self._call(caller, "get", paths.RANGE, rpc_pb2.RangeRequest(key=_KEY))
                await asyncio.sleep(_PAUSE_S)

    async def keep_lease(self) -> None:
        """Renew a lease after a third of its TTL, as etcd's client does. Replace it if it has expired."""
        with closing(LightCaller(self._endpoint)) as caller:
            while True:
                if self._lease:
                    renewal = rpc_pb2.LeaseKeepAliveRequest(ID=self._lease)
                    answer = await self._call(caller, "lease", paths.LEASE_KEEP_ALIVE, renewal)
                    if answer is not None and answer.TTL <= 0:
                        self._lease = 0
                        self.lost_leases += 1
                else:
                    grant = rpc_pb2.LeaseGrantRequest(TTL=LEASE_TTL_S)
                    answer = await self._call(caller, "lease", paths.LEASE_GRANT, grant)
                    self._lease = 0 if answer is None else answer.ID
                await asyncio.sleep(LEASE_TTL_S / 3 if answer is not None and self._lease else _PAUSE_S)

    async def lock_and_unlock(self) -> None:
        """Take and release a lock with the lease of `keep_lease`."""
        with closing(LightCaller(self._endpoint)) as caller:
            while True:
                await asyncio.sleep(_PROBE_PAUSE_S)
                request = lock_pb2.LockRequest(name=b"lock", lease=self._lease)
                if self._lease and (held := await self._call(caller, "lock", paths.LOCK, request)) is not None:
                    await self._call(caller, "lock", paths.UNLOCK, lock_pb2.UnlockRequest(key=held.key))

    async def probe_livez(self, endpoint: str) -> None:
        host, _, port = endpoint.rpartition(":")
        while True:
            began, response = time.perf_counter(), b""
            try:
                async with asyncio.timeout(_LIVEZ_TIMEOUT_S):
                    reader, writer = await asyncio.open_connection(host, int(port))
                    with closing(writer):
                        writer.write(f"GET /livez HTTP/1.1\r\nHost: {endpoint}\r\nConnection: close\r\n\r\n".encode())
                        response = await reader.read()
            except OSError:
                self.errors["livez"] += 1
            else:
                self.errors["livez"] += not response.startswith(b"HTTP/1.1 200")
            self.seconds["livez"].append(time.perf_counter() - began)
            await asyncio.sleep(_PROBE_PAUSE_S)

    async def _call(self, caller: LightCaller, kind: str, path: str, request: Message) -> Any:
        """Return the response, or None if the call failed."""
        began = time.perf_counter()
        try:
            return await caller.call(path, request)
        except CallEnded:
            self.errors[kind] += 1
            return None
        finally:
            self.seconds[kind].append(time.perf_counter() - began)


async def seconds_until_get(endpoint: str, limit_s: float) -> float:
    """Return the time until a node answers a linearizable get, or infinity if it takes longer than the limit."""
    began = time.perf_counter()
    with closing(LightCaller(endpoint)) as caller:
        while time.perf_counter() - began < limit_s:
            try:
                await caller.call(paths.RANGE, rpc_pb2.RangeRequest(key=_KEY))
            except CallEnded:
                await asyncio.sleep(_PAUSE_S)
            else:
                return time.perf_counter() - began
    return float("inf")
