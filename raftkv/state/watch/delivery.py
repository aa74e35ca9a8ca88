"""Collects the events of one revision for a group of watchers, then queues them on the watchers' streams.

A watcher gets a revision whole, so its events must fit into the node's memory budget (`raftkv.system.memory_budget`).
If they do not fit now, the watcher *starves*: it keeps no events, and reads the revision again later. If they remain
too large, the `Hub` ends the watch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from raftkv.state.mvcc.store import Change
from raftkv.state.watch import responses
from raftkv.state.watch.group import WatcherGroup
from raftkv.state.watch.held_events import HeldEvents
from raftkv.state.watch.limits import WatchLimits
from raftkv.state.watch.outbox import surely_refused
from raftkv.state.watch.watcher import Watcher
from raftkv.state.watch.work import WorkSteps
from raftkv.system.memory_budget import SMALL_BYTES, MemoryBudget, Use

YIELD_AFTER = 20
"""Number of watchers that are processed without an interruption."""
EVENT_BYTES = 48
REFERENCE_BYTES = 16
"""Memory of an event besides its content, and of each watcher's references to it."""


class Delivery:
    """Delivers the changes of one revision after the other to a group of watchers.

    A revision can have any number of changes, and a key any number of watchers, so the delivery works in small steps.
    Between two steps, a watcher can leave the group. A watcher may join only if it does not need the revision that is
    being delivered.

    Args:
        park: pauses a watcher whose stream has a full outbox (its queue of responses). It also gets the revision at
            which the watcher must continue.
        read_again: called with the same arguments if a watcher needs previous values, but these were not read.
        starve: called with the same arguments, and the size of the watcher's events so far, which did not fit.
    """

    def __init__(
        self,
        limits: WatchLimits,
        memory: MemoryBudget,
        *,
        park: Callable[[Watcher, int], None],
        read_again: Callable[[Watcher, int], None],
        starve: Callable[[Watcher, int, int], None],
    ) -> None:
        self._memory = memory
        self._reservation = memory.reservation(Use.READS)
        self._offered: HeldEvents | None = None
        self._starve = starve
        self._limits = limits
        self._park = park
        self._read_again = read_again
        self.clear()

    def clear(self) -> None:
        """Delete all events that were collected, but not queued for their streams yet."""
        self._wanted: dict[Watcher, list[bytes]] = {}
        self._lacking: dict[Watcher, None] = {}
        self._held = 0
        self._next_check_count = self._limits.events_gathered
        self._uncounted_bytes = 0
        self._reservation.release()
        if self._offered is not None:
            self._offered.release()
            self._offered = None

    def gather(self, group: WatcherGroup, changes: Iterable[Change], *, has_previous: bool) -> WorkSteps:
        """Collect the events for each watcher whose keys have changed. All changes must have the same revision. More
        changes of that revision can follow in the next call.

        If a watcher's events do not fit into its outbox, or into the memory, its delivery stops early.
        """
        looked_at = 0
        for change in changes:
            revision = change.revision
            if self._held >= self._next_check_count:
                self._park_refused(revision)
            plain = full = b""
            looked_at += 1
            for watcher in group.watching(change.key):
                looked_at += 1
                if looked_at > YIELD_AFTER:
                    yield 1 + looked_at // 5
                    looked_at = 0
                if watcher.group is not group or revision < watcher.next_revision:
                    continue
                if not (watcher.puts if change.is_put else watcher.deletes):
                    continue
                if not watcher.previous:
                    event = plain = plain or responses.event_of(change, previous=False)
                elif has_previous and watcher not in self._lacking:
                    event = full = full or responses.event_of(change, previous=True)
                else:
                    self._lacking[watcher] = None
                    continue
                self._wanted.setdefault(watcher, []).append(event)
                self._held += 1
                self._uncounted_bytes += REFERENCE_BYTES
            if plain or full:
                self._uncounted_bytes += len(plain) + len(full) + EVENT_BYTES
                if self._uncounted_bytes > SMALL_BYTES:
                    yield from self._count(group, revision)
            if looked_at > YIELD_AFTER:
                yield 1 + looked_at // 5
                looked_at = 0
        yield 1

    def _count(self, group: WatcherGroup, revision: int) -> WorkSteps:
        """Take memory for the latest events. If there is none, keep at most one watcher, which might fit alone."""
        more, self._uncounted_bytes = self._uncounted_bytes, 0
        if self._reservation.try_add(more, may_exceed=True):
            return
        self._reservation.release()
        wanted, self._wanted, self._held = self._wanted, {}, 0
        is_shared = len(wanted) > 1
        for watcher, events in wanted.items():
            size = sum(map(len, events)) + (EVENT_BYTES + REFERENCE_BYTES) * len(events)
            if watcher.group is not group:
                continue
            if is_shared and not self._wanted and self._reservation.try_add(size, may_exceed=True):
                self._wanted[watcher], self._held = events, len(events)
            else:
                self._starve(watcher, revision, size)
            yield 1 + len(events) // 200

    def _park_refused(self, revision: int) -> None:
        for watcher in surely_refused(self._wanted):
            del self._wanted[watcher]
            if watcher.group is not None:
                self._park(watcher, revision)
        self._held = sum(map(len, self._wanted.values()))
        self._next_check_count = max(2 * self._held, self._limits.events_gathered)

    def offer(self, group: WatcherGroup, revision: int) -> WorkSteps:
        """After all events of a revision were collected, add each watcher's events to the queue of its stream.

        The header of a response has the revision of its last event, because some clients resume after that revision.
        """
        if self._reservation.bytes:
            self._offered = HeldEvents(self._memory, self._reservation.bytes + self._uncounted_bytes)
            self._reservation.release()
        for watcher, events in self._wanted.items():
            is_there = watcher.group is group and watcher.next_revision <= revision
            if is_there and watcher.wants_events:
                if watcher.outbox.offer(watcher, events, revision, self._offered):
                    watcher.resume_revision = revision
                else:
                    self._park(watcher, revision)
            yield 1
        for watcher in self._lacking:
            if watcher.group is group:
                self._read_again(watcher, revision)
            yield 1
        self.clear()
