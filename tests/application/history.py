"""A model of the store, built from a listing and the events that follow it."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace

from raftkv import KeyValue, WatchBatch, WatchEvent
from tests.sim.checkers import Violation

WATCH_RULE = "a watch equals the history"
NO_END = b"\xff" * 8
"""Sorts after every key, and after every rest of a key."""

Span = tuple[bytes, bytes]
"""The first key of a range, and its exclusive end."""


def require(condition: object, rule: str, *details: object) -> None:
    if not condition:
        raise Violation(rule, "; ".join(f"{detail!s:.1500}" for detail in details))


class History:
    """All changes after revision `first`, up to `revision`. Keys are whole, without regard to namespaces."""

    def __init__(self, revision: int, items: Iterable[KeyValue]) -> None:
        self.first = self.revision = revision
        self._events: defaultdict[int, list[WatchEvent]] = defaultdict(list)
        self._versions: defaultdict[bytes, list[KeyValue]] = defaultdict(list, {item.key: [item] for item in items})
        self._keys = sorted(self._versions)
        self._puts: defaultdict[bytes, list[int]] = defaultdict(list)

    def add(self, batch: WatchBatch) -> None:
        require(batch.revision == self.revision + 1, WATCH_RULE, f"revision {batch.revision} follows {self.revision}")
        self.revision = batch.revision
        for event in batch:
            item, before = event.item, self.get(event.key, self.revision)
            if event.kind == "put":
                expected = (before.create_revision, before.version + 1) if before else (self.revision, 1)
                require((item.create_revision, item.version) == expected, WATCH_RULE, item, f"follows {before}")
                self._puts[item.value].append(self.revision)
            else:
                require(before, WATCH_RULE, f"the missing key {item.key} is deleted at {self.revision}")
            self._events[self.revision].append(replace(event, previous=before))
            if item.key not in self._versions:
                insort(self._keys, item.key)
            self._versions[item.key].append(item)

    def get(self, key: bytes, revision: int) -> KeyValue | None:
        versions = self._versions.get(key, [])
        count = bisect_right(versions, revision, key=lambda item: item.mod_revision)
        return versions[count - 1] if count and versions[count - 1].version else None

    def range(self, prefix: bytes, revision: int) -> list[KeyValue]:
        return self.within((prefix, prefix + NO_END), revision)

    def within(self, span: Span, revision: int) -> list[KeyValue]:
        keys = self._keys[bisect_left(self._keys, span[0]) : bisect_left(self._keys, span[1])]
        return [item for key in keys if (item := self.get(key, revision))]

    def events(self, prefix: bytes, first: int = 0, last: int | None = None) -> list[WatchEvent]:
        revisions = range(first, (self.revision if last is None else last) + 1)
        return [one for at in revisions for one in self._events.get(at, ()) if one.key.startswith(prefix)]

    def changes(self, revision: int) -> list[KeyValue]:
        return [event.item for event in self._events.get(revision, ())]

    def revisions_of(self, value: bytes) -> list[int]:
        """Return the revision of each put of this value."""
        return self._puts[value]
