"""Measures how fast the link to a peer is, so that the node's time limits can follow it.

Each side sends a ping once a second, which the other side's event loop answers. Unlike TCP's statistics, this includes
tunnels and proxies.

A message that takes long to arrive delays the heartbeats behind it, and the responses to them. The receiver therefore
reports its progress to both nodes, which count it as a sign of life. Such a transfer also fills the queues of the
network, so that packets are delayed or lost at once, before any ping shows it. The link then counts as *slow*.
"""

from __future__ import annotations

import asyncio
import math
import random
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from raftkv.net.tcp_info import TCP_NOTSENT_LOWAT, tcp_info
from raftkv.pb import peer_pb2
from raftkv.raft.types import NodeId
from raftkv.transport.events import PeerProgress, RoundTripMeasured, TransportEvent
from raftkv.transport.peer_stream import PeerStream

PING_EVERY_S: Final = 1.0
SAMPLES_KEPT: Final = 3
"""The round trip is the shortest of this many samples, because a node that stalls for a moment answers a ping late."""
LASTING_SAMPLES: Final = 8
"""A round trip counts as lasting if this many samples in a row were at least as long."""
SHORT_S: Final = 0.001
"""A link is *short* if any ping of its stream was this fast, because a busy node answers most of them late. It is no
longer short if it turns slow, or its lasting round trip reaches 5 ms, as after a change of the route.
"""
ROUND_TRIP_MAX_S: Final = 2.0
PROGRESS_EVERY_S: Final = 0.03
SLOW_AFTER_REPORTS: Final = 4
"""The link is slow if a single message causes this many reports of progress. A stalled node causes only one."""
SLOW_FOR_S: Final = 10.0
SLOW_ROUND_TRIP_S: Final = 0.25
"""Minimum round trip of a slow link, which is about the time in which TCP repeats a lost packet."""
SLOW_UNSENT_BYTES: Final = 16 << 10
"""On a slow link, the kernel accepts only this much unsent data, because a heartbeat cannot overtake it."""
LATE_PONG_S: Final = 1.5
"""A link is no longer *steady* if a ping takes this long."""


class Distance(NamedTuple):
    """The bounds of the round trip to a peer.

    Attributes:
        round_trip_s_min: TCP's shortest one, which no busy process lengthens. It ends at a proxy, and is 0 if unknown.
        round_trip_s_max: the shortest of the last pings, which pass proxies and wait for both event loops.
        steady_s: for how long all pings have been answered in time.
    """

    round_trip_s_min: float
    round_trip_s_max: float
    steady_s: float


class LinkMonitor:
    """The measurements of one stream. They end with the stream."""

    def __init__(self, node: NodeId, stream: PeerStream, report: Callable[[TransportEvent], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._node = node
        self._stream = stream
        self._report = report
        self._samples_s: deque[float] = deque(maxlen=SAMPLES_KEPT)
        self._lasting_samples_s = deque([0.0], maxlen=LASTING_SAMPLES)
        self._fastest_s = math.inf
        self._published = RoundTripMeasured(node, 0.0)
        self._pings: deque[tuple[float, Callable[[float], None]]] = deque()
        """The unanswered pings, oldest first. Their callers wait for the answers, which bounds their number."""
        self._timer: asyncio.TimerHandle | None = None
        self._reported_at: float | None = None
        """When the incomplete message began to arrive, or its progress was last reported. None without such a message."""
        self._report_count = 0
        self._slow_until = -math.inf
        self._path_s = tcp_info(stream.socket).round_trip_s
        self.round_trip_s = 0.0
        self._steady_since = self._steady_until = -math.inf

    @property
    def is_slow(self) -> bool:
        return self._loop.time() < self._slow_until

    def distance(self) -> Distance:
        now, tcp_s = self._loop.time(), tcp_info(self._stream.socket).round_trip_s
        steady_s = now - self._steady_since if now < self._steady_until else 0.0
        return Distance(tcp_s, max(tcp_s, min(self._lasting_samples_s)), steady_s)

    def start(self) -> None:
        self._publish()
        self._ping()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def arriving(self) -> None:
        """Record that bytes have arrived which do not complete a message."""
        now = self._loop.time()
        if self._reported_at is None:
            self._reported_at, self._report_count = now, 0
        elif now - self._reported_at >= PROGRESS_EVERY_S:
            self._reported_at = now
            self._report_count += 1
            self._send(peer_pb2.Frame(progress=self._report_count))
            self._progressed(self._report_count)

    def arrived(self) -> None:
        """Record that no message is incomplete any more."""
        self._reported_at = None

    def receive(self, frame: peer_pb2.Frame) -> None:
        """Process the fields of a frame that the peer's `LinkMonitor` has sent."""
        if frame.ping:
            self._send(peer_pb2.Frame(pong=True))
        if frame.pong and self._pings:
            sent_at, done = self._pings.popleft()
            done(self._loop.time() - sent_at)
        if frame.progress:
            self._progressed(frame.progress)

    def ping(self, size_bytes: int, done: Callable[[float], None]) -> None:
        """Send a ping with padding, and pass its duration to `done`."""
        self._pings.append((self._loop.time(), done))
        # The padding is random, because a tunnel might compress it.
        self._send(peer_pb2.Frame(ping=True, padding=random.Random(0).randbytes(size_bytes) if size_bytes else b""))

    def _ping(self) -> None:
        self.ping(0, self._measured)

    def _measured(self, sample_s: float) -> None:
        now = self._loop.time()
        if now >= self._steady_until:
            self._steady_since = now
        self._steady_until = now + PING_EVERY_S + LATE_PONG_S
        self._samples_s.append(sample_s)
        self._lasting_samples_s.append(sample_s)
        self._path_s = min(self._samples_s)
        self._fastest_s = min(self._fastest_s, sample_s)
        self._publish()
        pause_s = PING_EVERY_S if len(self._samples_s) == SAMPLES_KEPT else 0.0
        self._timer = self._loop.call_later(pause_s, self._ping)

    def _progressed(self, report_count: int) -> None:
        if report_count >= SLOW_AFTER_REPORTS:
            if not self.is_slow:
                self._limit_unsent(SLOW_UNSENT_BYTES)
            self._slow_until = self._loop.time() + SLOW_FOR_S
            self._publish()
        self._report(PeerProgress(self._node))

    def _publish(self) -> None:
        """Report the round trip if it has changed."""
        least_s = SLOW_ROUND_TRIP_S if self.is_slow else 0.0
        round_trip_s = round(min(max(self._path_s, least_s), ROUND_TRIP_MAX_S), 2)
        lasting_s = round(min(*self._lasting_samples_s, ROUND_TRIP_MAX_S), 2)
        is_short = self._fastest_s < SHORT_S and not (lasting_s or self.is_slow)
        measured = RoundTripMeasured(self._node, round_trip_s, lasting_s, is_short)
        if measured != self._published:
            self.round_trip_s, self._published = round_trip_s, measured
            self._report(measured)
        if not self.is_slow and self._slow_until > -math.inf:
            self._slow_until = -math.inf
            self._limit_unsent(0)

    def _limit_unsent(self, size_bytes: int) -> None:
        """Set the kernel's limit for unsent data; 0 restores its default."""
        if self._stream.socket is not None and TCP_NOTSENT_LOWAT is not None:
            with suppress(OSError, ValueError):  # The connection has just ended.
                self._stream.socket.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, size_bytes)

    def _send(self, frame: peer_pb2.Frame) -> None:
        if not self._stream.ended.done():
            self._stream.send(frame.SerializeToString())
