"""Decides when a client *doubts* a server that does not answer, and so looks for another one.

The engine, watches and the *direct line* (a blocking call on its own thread; `threads/direct_line.py`) share this rule.

A server is *silent* if calls have waited for `Limits.stall_s` and a round trip without any data. The waits of calls that
gave up are added together, so the rule holds for any timeout.

A doubt fails no call (`pool.py`). But it costs a connection, and perhaps repeated work, so the client waits longer if the
whole store is slow.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

SLOW_MEMORY_S: Final = 10.0
"""Time for which a slow response extends the wait."""
SLOW_DECAY: Final = 0.8
"""Each faster response shortens the extended wait by this factor."""
DOUBLINGS_MAX: Final = 3
UPLOAD_BYTES_PER_S: Final = 100_000
"""Requests get the time to travel at this rate, because a retry would share their link. With several endpoints, they get
at most half of their timeout.
"""
LARGE_BYTES: Final = 10_000
"""With several endpoints, smaller requests get no such time, so that a busy client leaves a hanging member quickly."""
ROUND_TRIP_MAX_S: Final = 2.0
RECHECK_S: Final = 0.1
"""Interval at which a doubt is repeated while the server stays silent."""
LOGIN_S: Final = 2.0
"""Further time for a login at a single endpoint. Workers that start together wait for each other's password hashes."""
LEADER_SHARE: Final = 0.6
"""Shortens the wait after a move to the leader to the default election timeout, which is the wait at a follower."""


class Silence:
    """What a client has observed of its servers' responses. Times are by `time.monotonic()`.

    The direct line uses this object on its caller's thread. A lost update only changes the length of one wait.
    """

    def __init__(self, stall_s: float, endpoint_count: int) -> None:
        self.stall_s = stall_s
        self._endpoint_count = endpoint_count
        self._share = 1.0
        self._waited_s = 0.0
        """For how long calls have waited in vain for the current server, between its last result and `_counted_at`."""
        self._counted_at = 0.0
        self._left_count = 0
        """Connections that were left since the last result."""
        self._slow_s = 0.0
        self._slow_until = 0.0
        self._round_trip_s = 0.0
        """The shorter of the last two response times. Unlike one slow response, it counts for any length of time."""
        self._last_s = 0.0

    def count_endpoints(self, endpoint_count: int) -> None:
        self._endpoint_count = endpoint_count

    def upload_bytes(self, sizes: Iterable[int]) -> int:
        """Return the `size` for `leave_at`, given the sizes of all unanswered requests on the connection."""
        return sum(size for size in sizes if size >= LARGE_BYTES or self._endpoint_count == 1)

    def leave_at(
        self,
        *,
        sent_at: float,
        deadline: float,
        received_at: float,
        moves: int = 0,
        size: int = 0,
        logs_in: bool = False,
    ) -> float:
        """Return the time at which the server of an unanswered call counts as silent.

        Args:
            sent_at: when the call was sent.
            deadline: when its caller gives up.
            received_at: when data last arrived. Parts of a response count, since a large one takes long.
            moves: how many silent servers the call has already left. Each doubles the wait.
            size: see `upload_bytes`.
            logs_in: whether the call still waits for a login.
        """
        wait_s = self._share * self.stall_s * (1 << moves) + min(self._round_trip_s, ROUND_TRIP_MAX_S)
        if sent_at < self._slow_until:
            wait_s = max(wait_s, min(2 * self._slow_s, (deadline - sent_at) / 2))
        extra_s = size / UPLOAD_BYTES_PER_S
        if self._endpoint_count == 1:
            extra_s += logs_in * LOGIN_S
        elif size:
            extra_s = min(extra_s, (deadline - sent_at) / 2)
        at = max(sent_at, received_at) + wait_s
        if self._waited_s:  # `received_at` does not count here: a member without a quorum still reports each timeout.
            rounds = min(self._left_count // self._endpoint_count, DOUBLINGS_MAX)
            at = min(at, max(sent_at, self._counted_at) + max(wait_s, self.stall_s * (1 << rounds)) - self._waited_s)
        return at + extra_s

    def answered(self, sent_at: float, now: float) -> None:
        """Record a response for which a caller was still waiting."""
        self._waited_s, self._counted_at, self._left_count = 0.0, now, 0
        self.measured(now - sent_at, now)

    def measured(self, took_s: float, now: float) -> None:
        """Record the time that a response took, even if it does not show that the server can execute other calls."""
        self._round_trip_s, self._last_s = min(took_s, self._last_s), took_s
        self._slow_s = self._slow_s * SLOW_DECAY if now < self._slow_until else 0.0
        if took_s > self._slow_s:
            self._slow_s, self._slow_until = took_s, now + SLOW_MEMORY_S

    def connected(self, took_s: float) -> None:
        """Record the time that it took to connect, which stands for the round trip until there is a response."""
        self._round_trip_s = self._last_s = took_s

    def timed_out(self, sent_at: float, ended_at: float) -> None:
        """Record that a call to the current server has had no response in time."""
        if ended_at > (since := max(sent_at, self._counted_at)):
            self._waited_s += ended_at - since
            self._counted_at = ended_at

    def moved_to_leader(self) -> None:
        self._share = LEADER_SHARE

    def moved_nearer(self) -> None:
        self._share = 1.0

    def left(self) -> None:
        """Record that the client has given up its connection."""
        self._waited_s, self._share = 0.0, 1.0
        self._left_count += 1
