"""What the client needs from gRPC. `channel.py` implements it with raftkv's own HTTP/2, and `grpcio_channel.py` with a
channel of grpcio. Messages are encoded, and everything runs on the client's event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from raftkv.net.grpc_status import End
from raftkv.pb import paths

Metadata = Sequence[tuple[str, str]]

HEALTH_CHECK: Final = "/grpc.health.v1.Health/Check"
NO_SIGN_OF_LIFE: Final = frozenset({paths.LEASE_KEEP_ALIVE, paths.IDENTIFY, HEALTH_CHECK})
"""Responses to these RPCs do not show that a server works, because a member whose disk hangs still sends them."""


class GrpcCall(Protocol):
    """A call with a stream of messages in each direction. Its owner uses either `listen` or `read`."""

    @property
    def has_room(self) -> bool:
        """Whether another message would be sent at once, instead of waiting in a buffer."""

    def listen(
        self, on_message: Callable[[bytes], None], on_end: Callable[[End], None], on_room: Callable[[], None]
    ) -> None:
        """Set callbacks for each message, for the end of the call, and for when `has_room` becomes true again. Call
        this before the next `await`.
        """

    async def read(self) -> bytes | None:
        """Return the next message; None after the last. Flow control makes the server wait for a slow reader.

        Raises:
            CallEnded: the call failed.
        """

    def send_message(self, message: bytes) -> None:
        """Send a message, unless the call has ended."""

    def finish(self) -> None:
        """Send no more messages."""

    def cancel(self) -> None:
        """End the call, unless it has ended."""


class GrpcChannel(Protocol):
    """The calls to one server. It is never used again after its connection has ended."""

    @property
    def answered_at(self) -> float:
        """`time.monotonic()` at which data of a response last arrived, except for `NO_SIGN_OF_LIFE`."""

    @property
    def is_open(self) -> bool:
        """Whether the server accepts new calls."""

    @property
    def round_trip_s(self) -> float:
        """The shortest round trip that the kernel has measured; 0: unknown."""

    @property
    def is_gone(self) -> bool:
        """Whether the channel and all its calls have ended."""

    @property
    def has_room(self) -> bool:
        """Whether another call can begin now. Servers limit the number of calls on one connection."""

    def keep(self, *, is_kept: bool) -> None:
        """Tell the channel whether the client has no other connection; see `Channel.is_kept`."""

    def call_at_end(self, function: Callable[[], None]) -> None:
        """Call a function when `is_open` becomes false, if the channel notices that. It replaces an earlier one."""

    def begin(self, path: str, *, metadata: Metadata = ()) -> GrpcCall:
        """Begin a call. `has_room` must be true."""

    async def ask(
        self, path: str, message: bytes, timeout: float, *, metadata: Metadata = (), is_stream: bool = False
    ) -> bytes:
        """Make a call with one request, and return its response.

        With `is_stream`, the server can send several responses. They are joined, which protobuf parses as one message.

        Raises:
            CallEnded: there is no response.
        """

    async def close(self) -> None:
        """Cancel all calls, and begin no more. Can be called several times."""
