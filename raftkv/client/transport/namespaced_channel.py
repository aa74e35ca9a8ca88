"""A channel that translates the keys of every message; see `raftkv.net.namespace`. A client without a namespace does
not use this module.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.client.transport.interface import GrpcCall, GrpcChannel, Metadata
from raftkv.net.grpc_status import End
from raftkv.net.namespace import Namespace


class NamespacedChannel:
    """A `GrpcChannel` around another one. `interface.py` documents the methods."""

    def __init__(self, channel: GrpcChannel, namespace: Namespace) -> None:
        self._channel = channel
        self._namespace = namespace

    @property
    def answered_at(self) -> float:
        return self._channel.answered_at

    @property
    def is_open(self) -> bool:
        return self._channel.is_open

    @property
    def round_trip_s(self) -> float:
        return self._channel.round_trip_s

    @property
    def is_gone(self) -> bool:
        return self._channel.is_gone

    @property
    def has_room(self) -> bool:
        return self._channel.has_room

    def keep(self, *, is_kept: bool) -> None:
        self._channel.keep(is_kept=is_kept)

    def call_at_end(self, function: Callable[[], None]) -> None:
        self._channel.call_at_end(function)

    def begin(self, path: str, *, metadata: Metadata = ()) -> GrpcCall:
        return _NamespacedCall(self._channel.begin(path, metadata=metadata), self._namespace, path)

    async def ask(
        self, path: str, message: bytes, timeout: float, *, metadata: Metadata = (), is_stream: bool = False
    ) -> bytes:
        request = self._namespace.request(path, message)
        response = await self._channel.ask(path, request, timeout, metadata=metadata, is_stream=is_stream)
        return self._namespace.response(path, response)

    async def close(self) -> None:
        await self._channel.close()


class _NamespacedCall:
    """A `GrpcCall` around another one."""

    def __init__(self, call: GrpcCall, namespace: Namespace, path: str) -> None:
        self._call = call
        self._namespace = namespace
        self._path = path

    @property
    def has_room(self) -> bool:
        return self._call.has_room

    def listen(
        self, on_message: Callable[[bytes], None], on_end: Callable[[End], None], on_room: Callable[[], None]
    ) -> None:
        namespace, path = self._namespace, self._path
        self._call.listen(lambda message: on_message(namespace.response(path, message)), on_end, on_room)

    async def read(self) -> bytes | None:
        message = await self._call.read()
        return None if message is None else self._namespace.response(self._path, message)

    def send_message(self, message: bytes) -> None:
        self._call.send_message(self._namespace.request(self._path, message))

    def finish(self) -> None:
        self._call.finish()

    def cancel(self) -> None:
        self._call.cancel()
