"""The connections, retries and logins of etcd's Go client 3.5.

Source: clientv3's client.go, retry.go and retry_interceptor.go, and gRPC's connection-backoff.md.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from benchmarks.fleet.tls_connection import Dialer, Stream, TlsConnection
from raftkv.errors import Code
from raftkv.net.grpc_status import CallEnded, End
from raftkv.net.http2.hpack import Field
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.services import method_at

CALL_S: Final = 5.0
ATTEMPTS_MAX: Final = 100
RETRY_S: Final = 0.025
"""The pause after a quorum of the members has been tried."""
REPEATABLE: Final = (paths.RANGE, paths.LEASE_GRANT)


def grpc_backoff_s(failures: int) -> float:
    return 1.0 if failures == 1 else min(120, 1.6 ** (failures - 1)) * random.uniform(0.8, 1.2)


class GoChannel:
    """Sends calls round robin over one connection to each address.

    Args:
        addresses: the ports behind each address. Several stand for a balancer, which picks any that accepts.
        login: user and password, or None if the certificate names the user.
        backoff_s: the pause after so many failed attempts to connect.
    """

    def __init__(
        self,
        dialer: Dialer,
        addresses: Sequence[Sequence[int]],
        login: tuple[str, str] | None = None,
        *,
        backoff_s: Callable[[int], float] = grpc_backoff_s,
    ) -> None:
        self.token = b""
        self.logins = 0
        self._dialer = dialer
        self._addresses = addresses
        self._login = login
        self._backoff_s = backoff_s
        self._connections: dict[int, TlsConnection] = {}
        self._has_connected = asyncio.Event()
        self._turn = random.randrange(6)

    @property
    def is_fully_connected(self) -> bool:
        return len(self._connections) == len(self._addresses)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for ports in self._addresses:
                tasks.create_task(self._keep_connected(ports))

    async def _keep_connected(self, ports: Sequence[int]) -> None:
        failures = 0
        while True:
            failures = 0 if await self._use_connection(ports) else failures + 1
            if failures:
                await asyncio.sleep(self._backoff_s(failures))

    async def _use_connection(self, ports: Sequence[int]) -> bool:
        """Connect, and wait until the connection takes no more calls. Returns False if connecting has failed."""
        for port in random.sample(ports, len(ports)):
            connection = TlsConnection(self._dialer)
            try:
                if not await connection.connect(port):
                    continue
                if not await connection.shake_hands():
                    return False
                self._connections[port] = connection
                self._has_connected.set()
                await connection.retired.wait()
            except asyncio.CancelledError:
                connection.close()
                raise
            del self._connections[port]
            return True
        return False

    async def _pick(self, port: int | None = None) -> TlsConnection:
        while True:
            ready = [one for at, one in self._connections.items() if port in (None, at) and not one.retired.is_set()]
            if ready:
                self._turn += 1
                return ready[self._turn % len(ready)]
            self._has_connected.clear()
            await self._has_connected.wait()

    def _fields(self, path: str) -> list[Field]:
        return [(b":path", path.encode()), *([(b"token", self.token)] if self.token else [])]

    async def log_in(self) -> None:
        """Get a new token, as the Go client does before every stream. Raises CallEnded."""
        if self._login is not None:
            self.logins += 1
            request = rpc_pb2.AuthenticateRequest(name=self._login[0], password=self._login[1])
            self.token = (await self.call(paths.AUTHENTICATE, request, timeout_s=None)).token.encode()

    async def open_stream(self, path: str, on_message: Callable[[bytes], None]) -> Stream:
        connection = await self._pick()
        return connection.begin(self._fields(path), on_message)

    async def call(
        self, path: str, request: Message, *, timeout_s: float | None = CALL_S, port: int | None = None
    ) -> Any:
        """Return the response of any member, or of the one at `port`. Raises CallEnded."""
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                for attempt in range(ATTEMPTS_MAX):
                    end, responses = await self._attempt(path, request, timeout.when(), port)
                    if end.code is Code.OK:
                        return method_at(path).response_type.FromString(responses[0])
                    if end.code is Code.UNAUTHENTICATED and self.token:
                        self.token = b""
                        await self.log_in()
                    elif not (end.was_refused or (end.code is Code.UNAVAILABLE and path in REPEATABLE)):
                        break
                    await asyncio.sleep(RETRY_S * (attempt % 2))
        except TimeoutError:
            end = End(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
        raise CallEnded(end)

    async def _attempt(
        self, path: str, request: Message, deadline: float | None, port: int | None
    ) -> tuple[End, list[bytes]]:
        connection = await self._pick(port)
        fields, responses = self._fields(path), list[bytes]()
        if deadline is not None:
            left_s = deadline - asyncio.get_running_loop().time()
            fields.append((b"grpc-timeout", b"%du" % max(1, left_s * 1e6)))
        stream = connection.begin(fields, responses.append, request=request.SerializeToString())
        try:
            return await stream.ended, responses
        finally:
            stream.cancel()
