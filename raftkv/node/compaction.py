"""Decides how much of the applied log every node keeps. A leader keeps more while a follower needs it (`kept_log`)."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from raftkv.raft.types import Entry

STEP_ENTRIES_MIN = 256
"""Minimum number of entries to compact at once, because each compaction writes a record to the log."""
STEPS_PER_LOG = 8
"""Fewer than `STEP_ENTRIES_MIN` entries are compacted at once if their size reaches one *step*, which is the retained
size divided by this number.
"""


class LogRetention:
    """Sizes of committed entries that are not compacted yet, oldest first."""

    def __init__(self, entries_retained: int, bytes_retained: int) -> None:
        self._entries_retained = entries_retained
        self._bytes_retained = bytes_retained
        self._sizes: deque[tuple[int, int]] = deque()
        self._bytes = 0

    def add(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            size = entry.size
            self._sizes.append((entry.index, size))
            self._bytes += size

    @property
    def is_too_large(self) -> bool:
        """Whether the entries exceed the retained size by a whole step, so that they should be compacted now."""
        return self._bytes - self._bytes_retained >= self._bytes_retained // STEPS_PER_LOG

    def reset(self) -> None:
        """Clear the recorded sizes of the log entries, because a snapshot has replaced the log."""
        self._sizes.clear()
        self._bytes = 0

    def compactable(self, durable_index: int) -> int:
        """Return the index up to which log entries can be removed now, or 0 if removing them is not worth a write yet.

        `durable_index` is that of the last entry whose effect is on the state machine's disk. A restarted node applies
        later entries again, so the log must keep them.
        """
        count, size = len(self._sizes), self._bytes
        index = dropped = 0
        for entry_index, entry_size in self._sizes:
            is_surplus = count > self._entries_retained or size > self._bytes_retained
            if not is_surplus or entry_index > durable_index:
                break
            index = entry_index
            count, size, dropped = count - 1, size - entry_size, dropped + 1
        if dropped < STEP_ENTRIES_MIN and self._bytes - size < self._bytes_retained // STEPS_PER_LOG:
            return 0
        for _ in range(dropped):
            self._sizes.popleft()
        self._bytes = size
        return index
