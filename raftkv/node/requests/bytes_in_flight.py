"""Limits the size of the proposals in flight, because lease renewals and small writes are committed only after them.

Two large proposals keep a low-latency link, the disks and the state machines busy. A link with a long round trip holds
more: the data that it carries during the round trips of a proposal. That rate is measured, so a slow link gets no long
queue.
"""

from __future__ import annotations

from typing import Final

BYTES_MIN: Final = 2 << 20
"""So much may always be in flight. The last proposal can exceed the limit."""
ROUND_TRIPS: Final = 4
"""A forwarded proposal needs two round trips. With twice as many, the limit grows until the link is full."""
FIRST_BYTES_PER_S: Final = 125e6
"""Assumed at the start of a burst, so that it need not begin slowly."""


class BytesInFlight:
    """Attributes:
    round_trip_s: to the members that a commit needs.
    bytes: total size of the proposals in flight.
    """

    def __init__(self) -> None:
        self.round_trip_s = 0.0
        self.bytes = 0
        self._bytes_per_s = FIRST_BYTES_PER_S

    @property
    def is_full(self) -> bool:
        return self.bytes >= BYTES_MIN and self.bytes >= BYTES_MIN + self._bytes_per_s * ROUND_TRIPS * self.round_trip_s

    def measured(self, size_bytes: int, took_s: float) -> None:
        """Record that a proposal was answered, and the size that was in flight with it when it was sent."""
        if not self.bytes:
            self._bytes_per_s = FIRST_BYTES_PER_S
        elif size_bytes >= BYTES_MIN and took_s > 0:
            self._bytes_per_s = size_bytes / took_s
