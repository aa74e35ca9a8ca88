"""Records the key ranges of large deletions, so that watches of other keys need not wait while the deletions are read.

A deletion of a million keys is one revision with a million records, which take seconds to read. All deleted keys lie
between a first and a last key, and only watches of keys in this range can be affected.

A *write* is all changes of one command. The *reader of new changes* is the `history.ChangeReader` that feeds watches.
"""

from __future__ import annotations

from typing import Final, NamedTuple

DELETIONS_MIN: Final = 1000
"""For a smaller deletion, reading each deleted key is faster than comparing their range with all watches."""


class BulkDeletion(NamedTuple):
    """A deletion of many keys between `first` and `last`, inclusive. Its changes have the sub revisions from `start` up
    to, but not including, `end`.
    """

    start: int
    end: int
    first: bytes
    last: bytes


class BulkDeletions:
    """The large deletions that the reader of new changes has not processed yet. They are kept only in memory, because
    watches also work without them.
    """

    def __init__(self) -> None:
        self.of_write: list[BulkDeletion] = []
        """The deletions of many keys in the current write."""
        self._by_revision: dict[int, list[BulkDeletion]] = {}

    def add(self, first: bytes, last: bytes, *, changes: int, count: int) -> None:
        """Record a deletion of `count` keys from `first` to `last`, if it is large. `changes` is the number of changes
        in the current write, including this deletion.
        """
        if count >= DELETIONS_MIN:
            self.of_write.append(BulkDeletion(changes - count, changes, first, last))

    def end_write(self, revision: int, *, is_read: bool) -> None:
        """Record the large deletions of a write under its revision, but only if there is a reader of new changes."""
        if is_read:
            self._by_revision[revision] = self.of_write
        self.of_write = []

    def clear(self) -> None:
        """Remove all records of large deletions, because the writes since the last commit were undone."""
        self.of_write = []
        self._by_revision.clear()

    def next_from(self, revision: int) -> tuple[int, list[BulkDeletion]] | None:
        """Return the first revision at or after `revision` that has large deletions, and those deletions. The records
        of earlier revisions are dropped.
        """
        while self._by_revision:
            first = min(self._by_revision)
            if first >= revision:
                return first, self._by_revision[first]
            del self._by_revision[first]
        return None

    def drop(self, revision: int) -> None:
        """Drop the large deletions of a revision that the reader has processed."""
        self._by_revision.pop(revision, None)
