"""A group of watchers that have received the same part of the history, with an index by watched key.

A *live* group is up to date. Any other one is still reading the history.
"""

from __future__ import annotations

from collections.abc import Iterator, Set

from raftkv.state.mvcc.change_search import KeyRange
from raftkv.state.watch.interval_index import IntervalIndex
from raftkv.state.watch.watcher import Watcher


class WatcherGroup:
    """Watches of single keys are in a dictionary, and watches of ranges are in an interval index. The time to deliver a
    change does not depend on the number of watchers of other keys.

    Args:
        is_live: whether the group gets changes as they are applied.
    """

    def __init__(self, *, is_live: bool = False) -> None:
        self.is_live = is_live
        self._all: dict[Watcher, None] = {}
        self._by_key: dict[bytes, dict[Watcher, None]] = {}
        self._count_max = 0
        self._by_range: IntervalIndex[Watcher] = IntervalIndex()
        self._range_counts: dict[KeyRange, int] = {}
        self.previous_count = 0
        """Number of watchers in this group whose clients also want the previous values of changed keys."""

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[Watcher]:
        return iter(self._all)

    @property
    def ranges(self) -> Set[KeyRange]:
        """The different ranges of the watchers; empty for a live group, which never searches the history."""
        return self._range_counts.keys()

    def add(self, watcher: Watcher) -> None:
        """Add a watcher to this group. The watcher must not be in another group."""
        assert watcher.group is None, f"watch {watcher.watch_id} is in a group already"
        watcher.group = self
        self._all[watcher] = None
        self._count_max = max(self._count_max, len(self._all))
        self.previous_count += watcher.previous
        self._count_range(watcher, 1)
        if watcher.end is None:
            self._by_key.setdefault(watcher.key, {})[watcher] = None
        elif watcher.key < watcher.end:
            self._by_range.add(watcher.key, watcher.end, watcher)

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher."""
        assert watcher.group is self, f"watch {watcher.watch_id} is not in this group"
        del self._all[watcher]
        self._forget(watcher)
        if self._count_max > 8 * len(self._all) + 1000:  # A dictionary keeps its memory when it becomes empty.
            self._all, self._by_key = dict(self._all.items()), dict(self._by_key.items())
            self._count_max = len(self._all)

    def take(self) -> Watcher | None:
        """Remove and return any watcher of the group, or return None if the group is empty."""
        if not self._all:
            return None
        watcher, _ = (
            self._all.popitem()
        )  # Remove the last entry, because finding the first entry of a dictionary gets slower with each removal.
        self._forget(watcher)
        return watcher

    def _forget(self, watcher: Watcher) -> None:
        watcher.group = None
        self.previous_count -= watcher.previous
        self._count_range(watcher, -1)
        if watcher.end is None:
            same_key = self._by_key[watcher.key]
            del same_key[watcher]
            if not same_key:
                del self._by_key[watcher.key]
        elif watcher.key < watcher.end:
            self._by_range.remove(watcher.key, watcher.end, watcher)

    def _count_range(self, watcher: Watcher, change: int) -> None:
        if self.is_live:
            return
        key_range = watcher.key_range
        count = self._range_counts.pop(key_range, 0) + change
        if count:
            self._range_counts[key_range] = count

    def watching(self, key: bytes) -> list[Watcher]:
        """Return the watchers in this group that watch `key`."""
        return [*self._by_key.get(key, ()), *self._by_range.at(key)]
