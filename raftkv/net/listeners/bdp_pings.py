"""Spaces the replies to the PINGs with which gRPC for Go estimates the bandwidth-delay product (BDP) of its link.

It sends one after each response, unless the last one is unanswered. With small responses, that nearly doubles the packets
of a connection. A late reply makes it ask less often.

Its flow-control window grows through these PINGs, so those during a large transfer are answered at once. So are all
other PINGs, because a client might have a short timeout for them.

Source: internal/transport/bdp_estimator.go of grpc-go.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from raftkv.net.http2 import frames

PAYLOAD: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
PAUSE_S: Final = 0.1
"""A reply waits until the previous one is this old."""
TRANSFER_BYTES: Final = 16 << 10
"""A reply does not wait after this much data since the previous one. It is a quarter of a client's first window."""

_REPLY: Final = frames.frame(frames.PING, frames.ACK, 0, PAYLOAD)


class BdpPings:
    """The replies of one connection. At most one waits."""

    __slots__ = ("_due_at", "_loop", "_sent_bytes", "_timer", "_write")

    def __init__(self, loop: asyncio.AbstractEventLoop, write: Callable[[bytes], None]) -> None:
        self._loop = loop
        self._write = write
        self._due_at = -math.inf
        self._sent_bytes = 0
        self._timer: asyncio.Handle | None = None

    def defer(self, payload: bytes) -> bool:
        """Return whether this object sends the reply to a PING later. Otherwise, the caller must send it now."""
        if payload != PAYLOAD or self._timer is not None:
            return False
        if self._sent_bytes >= TRANSFER_BYTES or self._loop.time() >= self._due_at:
            self._begin_pause()
            return False
        self._timer = self._loop.call_at(self._due_at, self._reply)
        return True

    def sent(self, size_bytes: int) -> None:
        """Record data that the connection has sent."""
        self._sent_bytes += size_bytes
        if self._timer is not None and self._sent_bytes - size_bytes < TRANSFER_BYTES <= self._sent_bytes:
            self._timer.cancel()
            self._timer = self._loop.call_soon(self._reply)  # The caller might be in the middle of a frame.

    def stop(self) -> None:
        """Drop the callbacks, so that a closed connection is freed without a garbage collection."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._write = lambda _: None

    def _reply(self) -> None:
        self._timer = None
        self._begin_pause()
        self._write(_REPLY)

    def _begin_pause(self) -> None:
        self._due_at = self._loop.time() + PAUSE_S
        self._sent_bytes = 0
