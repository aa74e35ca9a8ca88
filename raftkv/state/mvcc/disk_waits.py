"""Limits the time for which the event loop waits for pages of the data file that are not in the kernel's cache.

Nothing tells in advance whether a page is cached. So the loop may begin any short read or log entry, and its time counts as a wait
if the thread had a major page fault meanwhile. A busy host causes none. While the allowed time is used up, the state
machine's own thread (the *apply thread*) does all work: requests then wait for the disk, but heartbeats do not.
"""

from __future__ import annotations

import math
import resource
from collections.abc import Callable
from typing import Final

WAIT_S: Final = 0.01
"""The loop may wait this long at a time. The request or entry that is in progress is then still completed."""
WAIT_SHARE: Final = 0.1
"""In the long run, the loop may wait for this share of the time."""
PAUSE_MAX_S: Final = 60.0
"""After a single very long wait, the loop uses the store again after this time."""
SAMPLE_S: Final = 0.001
"""Page faults are counted once in this much work, because that takes a system call."""

_THREAD: Final = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)  # Only Linux counts for each thread.


def major_faults() -> int:
    """Return the number of times that the calling thread has waited for a page from the disk."""
    return resource.getrusage(_THREAD).ru_majflt


class DiskWaits:
    """The time that the event loop may still wait. Only the thread that is using the store may call the methods."""

    def __init__(self) -> None:
        self._clock: Callable[[], float] | None = None
        """Set while the event loop uses the store."""
        self._counted_at = 0.0
        self._worked_s = 0.0
        """Time of the loop's work since `_faults` was read."""
        self._faults = major_faults()
        self._allowed_at = -math.inf

    def begin(self, clock: Callable[[], float]) -> bool:
        """Return whether the event loop may use the store now. If so, `end` must follow."""
        now = clock()
        if now < self._allowed_at:
            return False
        self._clock = clock
        self._counted_at = now
        return True

    def must_stop(self) -> bool:
        """Return whether the caller is the event loop, and must leave the rest of its work to the apply thread."""
        if self._clock is None:
            return False
        now = self._clock()
        self._worked_s += now - self._counted_at
        self._counted_at = now
        if self._worked_s >= SAMPLE_S:
            self._sample(now)
        return now < self._allowed_at

    def end(self) -> None:
        assert self._clock is not None, "the event loop does not have the state"
        now = self._clock()
        self._clock = None
        self._worked_s += now - self._counted_at
        if self._worked_s >= SAMPLE_S:
            self._sample(now)

    def _sample(self, now: float) -> None:
        faults = major_faults()
        if faults != self._faults:
            unused_from = max(self._allowed_at, now - WAIT_S / WAIT_SHARE)
            self._allowed_at = min(unused_from + self._worked_s / WAIT_SHARE, now + PAUSE_MAX_S)
        self._faults = faults
        self._worked_s = 0.0
