"""The base class of the HTTP/2 streams that a port serves, and their interface to the connection."""

from __future__ import annotations

import asyncio
from typing import Any, Protocol

from raftkv.net.http2 import Connection, Stream
from raftkv.net.listeners.exchange import Identity
from raftkv.net.listeners.uploads import ClientMemory


class Port(Protocol):
    """The part of `Http2Protocol` that every stream can use."""

    loop: asyncio.AbstractEventLoop
    carrier: Connection
    name: str
    identity: Identity | None
    memory: ClientMemory

    @property
    def socket(self) -> Any: ...

    @property
    def written_bytes(self) -> int:
        """The size of all frames that the connection has sent."""

    @property
    def delivered_bytes(self) -> int:
        """How much of that has reached the client's host."""

    def write_at_once(self) -> None: ...

    def abort(self) -> None: ...


class Progress:
    """Tells whether a client is reading a stream whose data waits. Call it for a value that changes if so.

    On a slow link, a stream can wait long for its turn, or for its earlier data to arrive. The progress of the
    connection counts then. Other traffic does not count once the client has that data, and asks for no more.
    """

    def __init__(self, stream: Stream, port: Port) -> None:
        self._stream = stream
        self._port = port
        self._sent: tuple[int, int] | None = None
        self._due_bytes = self._delivered_bytes = 0

    def __call__(self) -> object:
        stream, carrier = self._stream, self._stream.carrier
        is_wanted = stream.window_change + carrier.peer_stream_window > 0
        sent = (len(stream.unsent or b""), carrier.backlog_sent_bytes if is_wanted else 0)
        if sent != self._sent:
            self._sent, self._due_bytes = sent, self._port.written_bytes
        self._delivered_bytes = max(self._delivered_bytes, min(self._due_bytes, self._port.delivered_bytes))
        return sent, self._delivered_bytes


class Served(Stream):
    """An HTTP/2 stream, with the task that handles its request.

    Attributes:
        task: the task that handles the request, or None. When the port is closed, it waits until this task has ended.
    """

    __slots__ = ("_port", "task")

    _port: Port
    task: asyncio.Task[None] | None

    @property
    def connection(self) -> str:
        """Name of the connection."""
        return self._port.name

    @property
    def identity(self) -> Identity | None:
        """The identity in the client's TLS certificate."""
        return self._port.identity

    def cut_off(self) -> None:
        """End the stream immediately, because the node is shutting down."""
        raise NotImplementedError

    @property
    def needs_memory(self) -> bool:
        """Whether the client can keep this stream open for ever, and nothing else limits the number of such streams."""
        return False

    def take_memory(self) -> None:
        """Count a stream that `needs_memory` in the budget, or end it."""
        raise NotImplementedError

    def cancel_task(self) -> None:
        """Cancel the task, and drop it when it has ended. The traceback of its CancelledError refers to this stream, and
        that reference cycle would keep the response in memory.
        """
        if self.task is not None and self.task.cancel():
            self.task.add_done_callback(self._forget_task)

    def _forget_task(self, _task: object) -> None:
        self.task = None
