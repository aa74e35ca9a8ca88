"""The watchers that must read the history, and the order in which they may.

A *cohort* is the watchers that continue at the same revision. In each *turn*, one cohort reads a bounded slice of the
history: by a *scan* of all changes, or by a *search* of the index for its keys (`change_search`). Every second turn
goes to the cohort that is furthest behind, and it absorbs the others as it reaches them. Any number of watchers
therefore costs at most about two passes over the history. The other turns are round-robin, so a watcher that needs
little does not wait for one that needs much. No turn visits all cohorts, because each watcher can have its own.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from heapq import heappop, heappush
from itertools import chain, islice
from typing import Final

from raftkv.state.mvcc.change_search import ChangeSearch, KeyRange
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.watch.delivery import Delivery
from raftkv.state.watch.group import WatcherGroup
from raftkv.state.watch.watcher import Watcher

TURN_REVISIONS: Final = 50
"""A turn takes about as long as reading this many revisions. Cohorts that lie closer together share a plain scan."""
SEARCHED_KEYS_MAX: Final = 200_000
"""Limit of the keys in the searches of all waiting cohorts. Beyond it, a search begins anew in each turn."""
LISTING_CHOICES: Final = 32
"""A large cohort returns after each turn, so only this many of its ranges are candidates for `_RangeListing`."""


class Run:
    """A group of watchers that have missed some changes, and read them from the history together."""

    def __init__(self, revision: int, group: WatcherGroup, reader: ChangeReader, delivery: Delivery) -> None:
        self.group = group
        self.reader = reader
        self.revision = revision
        """The watchers of this group have already received all changes before this revision."""
        self.delivery = delivery


class _RangeListing:
    """Lists the revision of each cohort under one of its ranges, because only a search of all of them can serve it."""

    def __init__(self) -> None:
        self._range_of: dict[int, KeyRange] = {}
        self._revisions: dict[KeyRange, set[int]] = {}

    def add(self, revision: int, ranges: Iterable[KeyRange]) -> None:
        """Note further ranges of a cohort. The rarest counts, because all clients might also watch a common key."""
        if revision in self._range_of:
            ranges = chain([self.pop(revision)], ranges)
        rarest = min(ranges, key=lambda one: len(self._revisions.get(one, ())))
        self._range_of[revision] = rarest
        self._revisions.setdefault(rarest, set()).add(revision)

    def pop(self, revision: int) -> KeyRange:
        key_range = self._range_of.pop(revision)
        self._revisions[key_range].remove(revision)
        if not self._revisions[key_range]:
            del self._revisions[key_range]
        return key_range

    def under(self, ranges: Iterable[KeyRange]) -> list[set[int]]:
        return [self._revisions[one] for one in self._revisions.keys() & ranges]


class Cohorts:
    """Groups of watchers that wait for their turn. Each group is one cohort."""

    def __init__(self, new_delivery: Callable[[], Delivery]) -> None:
        self._new_delivery = new_delivery
        self._groups: dict[int, WatcherGroup] = {}
        self._oldest_first: list[int] = []
        """Heap of the revisions of cohorts. Some are gone, but never the first."""
        self._listing = _RangeListing()
        self._searches: dict[int, ChangeSearch] = {}
        """The searches with which some cohorts continue."""
        self._searched_key_count = 0
        self._turns: deque[int | Run] = deque()
        """Revisions of cohorts, some of which are gone, and the runs that must keep their readers."""
        self._is_turn_of_oldest = False

    def __contains__(self, revision: int) -> bool:
        return revision in self._groups

    def join(self, revision: int, watcher: Watcher) -> None:
        """Add a watcher to the cohort that continues at a revision, which is created if needed."""
        if revision in self._groups:
            self._groups[revision].add(watcher)
            self._listing.add(revision, [watcher.key_range])
        else:
            group = WatcherGroup()
            group.add(watcher)
            self.add(revision, group)

    def add(self, revision: int, group: WatcherGroup) -> None:
        assert revision not in self._groups, f"two cohorts at revision {revision}"
        self._groups[revision] = group
        self._listing.add(revision, islice(group.ranges, LISTING_CHOICES))
        heappush(self._oldest_first, revision)
        self._turns.append(revision)

    def add_run(self, run: Run) -> None:
        """Give a turn to a group that no watcher may join."""
        self._turns.append(run)

    def keep_search(self, revision: int, search: ChangeSearch | None) -> None:
        """Let the cohort at `revision` continue a search, unless its ranges change."""
        if search is None:
            return
        if not search.key_count or self._searched_key_count < SEARCHED_KEYS_MAX:
            self._drop_search(revision)
            self._searches[revision] = search
            self._searched_key_count += search.key_count

    def _drop_search(self, revision: int) -> None:
        if revision in self._searches:
            self._searched_key_count -= self._searches.pop(revision).key_count

    def served_by(self, first: int, last: int, search: ChangeSearch | None) -> list[int]:
        """Return the revisions from `first` to `last` whose cohorts can use a slice, with the highest first.

        `search` has found the slice's changes; None if it has those of all keys.
        """
        groups = self._groups
        listed = [groups.keys()] if search is None else self._listing.under(search.ranges)
        near = range(first, last + 1) if last - first < sum(map(len, listed)) else chain.from_iterable(listed)
        found = (at for at in near if first <= at <= last and at in groups and _is_served(groups[at], search))
        return sorted(found, reverse=True)

    def take(self, revision: int, search: ChangeSearch | None = None) -> WatcherGroup | None:
        """Remove and return a cohort, if it is still there and `served_by` the search."""
        group = self._groups.get(revision)
        if group is None or not _is_served(group, search):
            return None
        self._drop_search(revision)
        self._listing.pop(revision)
        del self._groups[revision]
        while self._oldest_first and self._oldest_first[0] not in self._groups:
            heappop(self._oldest_first)
        return group

    def next_run(self, present: int) -> Run | None:
        """Return the next group that can read the history up to about `present`, with its reader prepared."""
        self._is_turn_of_oldest = not self._is_turn_of_oldest
        if self._is_turn_of_oldest and len(self._groups) > 1:
            oldest = self._oldest_first[0]
            are_close = TURN_REVISIONS * (len(self._groups) - 1) > present - oldest
            run = self._run_of(oldest)
            if run is not None and are_close:
                run.reader.search = None
                return run
            if run is not None:
                return _with_search(run)
        while self._turns:
            turn = self._turns.popleft()
            run = turn if isinstance(turn, Run) else self._run_of(turn)
            if run is not None and run.group:
                return _with_search(run)
            if run is not None:
                run.reader.close()
                run.delivery.clear()
        return None

    def _run_of(self, revision: int) -> Run | None:
        search = self._searches.get(revision)
        group = self.take(revision)
        if not group:
            return None
        reader = ChangeReader(revision)
        reader.search = search
        return Run(revision, group, reader, self._new_delivery())


def _with_search(run: Run) -> Run:
    """Give a run a search, unless its reader `is_live`: that one reads a large deletion, which might be compacted."""
    search, ranges = run.reader.search, run.group.ranges
    if not run.reader.is_live and (search is None or search.ranges != ranges):
        run.reader.search = ChangeSearch(ranges)
    return run


def _is_served(group: WatcherGroup, search: ChangeSearch | None) -> bool:
    return search is None or search.ranges.issuperset(group.ranges)
