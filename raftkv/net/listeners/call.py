"""The interface through which an RPC method reads a call and responds to it. The call can arrive over gRPC or as JSON.

To end a call with an error, an RPC method raises `raftkv.errors.RequestError`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from raftkv.net.grpc_messages import Metadata
from raftkv.net.listeners.exchange import Identity

Response = bytes | list[bytes]
"""A serialized response. A long one is a list of parts, because copying it at once would block the event loop."""


def whole(response: Response) -> bytes:
    """Return a response as one byte string, even if the response is a list of parts."""
    return response if isinstance(response, bytes) else b"".join(response)


def chunks(parts: list[bytes], size_bytes: Callable[[], int]) -> Iterator[bytes]:
    """Yield a response in chunks, of which `size_bytes` returns the size of the next. This empties `parts`."""
    parts.reverse()
    rest = memoryview(b"")
    while parts or rest:
        left = size_bytes()
        chunk: list[bytes | memoryview] = [rest[:left]]
        left, rest = left - len(chunk[0]), rest[left:]
        while left and parts:
            if len(parts[-1]) > left:
                rest = memoryview(parts.pop())
                chunk.append(rest[:left])
                left, rest = 0, rest[left:]
            else:
                left -= len(parts[-1])
                chunk.append(parts.pop())
        yield b"".join(chunk)


class Call(Protocol):
    """One RPC call, which can be unary or streaming. The call is cancelled when its client disconnects.

    Attributes:
        deadline: time on the event loop's clock; None if the call has no deadline.
        connection_name: unique name of the client's connection.
        identity: identity in the client's certificate; None if the client has none.
    """

    @property
    def deadline(self) -> float | None: ...

    @property
    def connection_name(self) -> str: ...

    @property
    def identity(self) -> Identity | None: ...

    @property
    def metadata(self) -> Metadata:
        """The client's headers, with names in lower case. Values are bytes if the name ends in `-bin`."""

    async def write(self, response: Response, *, stalled_s: float | None = None) -> None:
        """Send one serialized response of a stream. Returns when flow control allows the next response.

        The parts of a list are removed from it as they are sent, so that their memory is freed.

        Raises:
            TimeoutError: the client has read nothing for `stalled_s` seconds, or for less if the node lacks memory.
        """

    def write_now(self, response: bytes, *, is_alone: bool = False) -> bool:
        """Send a small response if that needs no wait; otherwise return False. No `write` may be in progress.

        `is_alone` says that no further response follows in this iteration of the event loop.
        """
