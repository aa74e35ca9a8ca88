"""Decides when a client leaves a server that does not answer. The engine, the direct line and watches share this rule.

A server is *silent* if calls have waited for `Limits.stall_s` without a response. The waits of calls that gave up are
added together, so the rule holds for any timeout. It holds for a single endpoint too, because a load balancer can lead
the next connection to another member.

Leaving fails no call: the old connection stays open for its responses. But it costs a connection and repeated work, so
the client waits longer if the whole store is slow.
"""

from __future__ import annotations

from typing import Final

SLOW_MEMORY_S: Final = 10.0
"""Time for which a slow response extends the wait."""
SLOW_DECAY: Final = 0.8
"""Each faster response shortens the extended wait by this factor."""
DOUBLINGS_MAX: Final = 3
UPLOAD_BYTES_PER_S: Final = 100_000
"""With one endpoint, requests get the time to travel at this rate, because a copy would share their link."""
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

    def leave_at(
        self, *, sent_at: float, deadline: float, heard_at: float, moves: int = 0, size: int = 0, logs_in: bool = False
    ) -> float:
        """Return the time at which the server of an unanswered call counts as silent.

        Args:
            sent_at: when the call was sent.
            deadline: when its caller gives up.
            heard_at: when data last arrived. Parts of a response count, since a large one takes long.
            moves: how many silent servers the call has already left. Each doubles the wait.
            size: bytes of all unanswered requests on the connection.
            logs_in: whether the call still waits for a login.
        """
        wait_s = self._share * self.stall_s * (1 << moves)
        if sent_at < self._slow_until:
            wait_s = max(wait_s, min(2 * self._slow_s, (deadline - sent_at) / 2))
        extra_s = size / UPLOAD_BYTES_PER_S + logs_in * LOGIN_S if self._endpoint_count == 1 else 0.0
        at = max(sent_at, heard_at) + wait_s
        if self._waited_s:  # `heard_at` does not count here: a member without a quorum still reports each timeout.
            rounds = min(self._left_count // self._endpoint_count, DOUBLINGS_MAX)
            at = min(at, max(sent_at, self._counted_at) + max(wait_s, self.stall_s * (1 << rounds)) - self._waited_s)
        return at + extra_s

    def answered(self, sent_at: float, now: float) -> None:
        """Record a response for which a caller was still waiting."""
        self._waited_s, self._counted_at, self._left_count = 0.0, now, 0
        self._slow_s = self._slow_s * SLOW_DECAY if now < self._slow_until else 0.0
        if now - sent_at > self._slow_s:
            self._slow_s, self._slow_until = now - sent_at, now + SLOW_MEMORY_S

    def timed_out(self, sent_at: float, ended_at: float) -> None:
        """Record that a call to the current server has had no response in time."""
        if ended_at > (since := max(sent_at, self._counted_at)):
            self._waited_s += ended_at - since
            self._counted_at = ended_at

    def moved_to_leader(self) -> None:
        self._share = LEADER_SHARE

    def left(self) -> None:
        """Record that the client has given up its connection."""
        self._waited_s, self._share = 0.0, 1.0
        self._left_count += 1
