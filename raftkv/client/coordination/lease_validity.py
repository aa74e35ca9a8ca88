"""Calculates how long the owner of a lease may rely on it, by the owner's clock.

    granted less than a TTL ago, counted from when the request was *sent* ──► valid
    renewed less than a TTL ago, counted in the same way                  ──► valid
    neither                                                               ──► lost forever, whatever responses come later

The server starts to count the TTL later than the owner, because a request arrives after it was sent. The servers
therefore keep the lease for at least as long as its owner considers it valid. Each check calculates the validity from
the clock, and does not depend on a running task. If a process was suspended until its lease expired, the next check
therefore finds that the lease is lost.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, Protocol

from raftkv.errors import LeaseLost

RENEWALS_PER_TTL: Final = 3
"""With three renewals per TTL, a lease survives two failed renewals."""


class Validity(Protocol):
    """Whether a lease (`LeaseValidity`), or a lock or an election (`Ownership`), is still valid. Thread-safe."""

    @property
    def is_over(self) -> bool: ...
    def remaining(self) -> float: ...
    def listen(self, listener: Callable[[], None]) -> None: ...
    def ignore(self, listener: Callable[[], None]) -> None: ...


class LossEvent:
    """An event that is set when a lease, a lock or an election is lost. Subclasses add `wait`."""

    def __init__(self, validity: Callable[[], Validity]) -> None:
        self._validity = validity

    def __repr__(self) -> str:
        try:
            return f"<raftkv event: {'lost' if self.is_set() else 'not lost'}>"
        except RuntimeError as error:  # The lease was not granted yet.
            return f"<raftkv event: {error}>"

    def is_set(self) -> bool:
        """Return whether the lease is lost, by this host's clock. Sends no request."""
        return self._validity().is_over


_CLOCK: Final[int | None] = getattr(time, "CLOCK_BOOTTIME", None)


def now() -> float:
    """Return the time of a monotonic clock, in seconds. On Linux, this clock continues while the host is suspended."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


class LeaseValidity:
    """The validity of a lease. Any thread can read it. It has no mutex, because a signal handler or finalizer could then
    wait for its own thread.

    Attributes:
        lease_id: the ID of the lease.
        granted_ttl: the TTL in seconds that the server has granted.
        is_abandoned: whether this is a forked child, and the lease belongs to the parent process.
    """

    def __init__(self, lease_id: int, ttl: int, *, sent_at: float, clock: Callable[[], float] = now) -> None:
        self.lease_id = lease_id
        self.granted_ttl = ttl
        self.is_abandoned = False
        self._clock = clock
        self._sent_at = sent_at
        self._expires_at = sent_at + ttl
        self._ends: list[tuple[str, bool]] = []
        """Why the lease has ended, and whether it was lost. If several threads notice an end, the first entry counts."""
        self._listeners: set[Callable[[], None]] = set()

    @property
    def is_over(self) -> bool:
        """Whether the lease was lost, revoked, or left to the parent process after a fork."""
        if not self._ends and self._clock() >= self._expires_at:
            self._ends.append((f"no renewal was confirmed within its TTL of {self.granted_ttl} s", True))
        return bool(self._ends)

    @property
    def why_over(self) -> str:
        return self._ends[0][0]

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended although its owner has not revoked it."""
        return self.is_over and self._ends[0][1]

    def remaining(self) -> float:
        """Return the seconds for which the lease is certainly valid without another renewal."""
        return 0.0 if self.is_over else max(0.0, self.expires_in())

    def expires_in(self) -> float:
        """Return the seconds until the lease's TTL runs out; 0 or less if it has. Unlike `remaining`, this ignores
        `end`.
        """
        return self._expires_at - self._clock()

    def renew_in(self, renewals_per_ttl: int = RENEWALS_PER_TTL) -> float:
        """Return the seconds until the next renewal is due, which is never after the end of the lease."""
        due_at = self._sent_at + self.granted_ttl / renewals_per_ttl
        return max(0.0, min(due_at, self._expires_at) - self._clock())

    def renewed(self, ttl: int, *, sent_at: float) -> None:
        """Record a renewal for `ttl` seconds, whose request was sent at `sent_at`."""
        if not self.is_over:
            self._sent_at = sent_at
            self._expires_at = max(self._expires_at, sent_at + ttl)

    def end(self, why: str, *, is_lost: bool) -> None:
        """End the lease, unless it has ended, and call the listeners. Later listeners are called at once."""
        if not self.is_over:
            self._ends.append((why, is_lost))
        for listener in list(self._listeners):
            listener()

    def abandon(self, why: str) -> None:
        """End the lease in a forked child, because it belongs to the parent. This also discards the
        listeners, whose threads do not exist in the child.
        """
        self._listeners.clear()
        self.is_abandoned = True
        self._ends.append((why, True))

    def require(self) -> None:
        """Raise an error unless the lease is valid.

        Raises:
            LeaseLost: the lease is not valid, for the reason in the error text.
        """
        if self.is_over:
            raise LeaseLost(f"lease {self.lease_id:016x} is gone: {self.why_over}")

    def listen(self, listener: Callable[[], None]) -> None:
        """Call a function when the lease ends, on the thread that notices the end."""
        self._listeners.add(listener)
        if self._ends:
            listener()

    def ignore(self, listener: Callable[[], None]) -> None:
        """Remove a listener."""
        self._listeners.discard(listener)
