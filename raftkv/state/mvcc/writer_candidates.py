"""Caches, for each read-write lock in use, the keys that might belong to writers (`raftkv.pb.key_queue_requests`).

    locks/a/  ──►  locks/a/475a (a writer), locks/a/475d (not read yet)

Each put below a cached prefix adds its key. The next reader that enters the lock's queue reads the added keys, and
removes those that are no writers. Each value is therefore read once, however many readers follow. Like
`creation_order`, the cache is never stored, and differs between nodes.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence

from raftkv.pb.key_queue_requests import LEASE_NAME_BYTES_MAX
from raftkv.state.mvcc.creation_order import DELETIONS_MAX, KEYS_MAX, PREFIXES_MAX, UNREAD_CHANGES_MAX

Candidates = OrderedDict[bytes, bool]
"""Keys, and whether each was read and is a writer. They include all writers of a queue, and can include deleted keys.
A plain dict would find its last key slowly after many removals.
"""


class WriterCandidates:
    """The candidates of all cached queues of one store."""

    def __init__(self) -> None:
        self.queues: dict[bytes, Candidates] = {}
        """By prefix, with the most recently read one last."""
        self._key_count = 0
        self._unread_changes = 0

    def clear(self) -> None:
        self.queues.clear()
        self._key_count = self._unread_changes = 0

    def find(self, prefix: bytes) -> Candidates | None:
        """Return the candidates of a queue, or None if it is not cached. Only `remove` may shorten them."""
        self._unread_changes = 0
        candidates = self.queues.pop(prefix, None)
        if candidates is not None:
            self.queues[prefix] = candidates
        return candidates

    def add(self, prefix: bytes, keys: Iterable[bytes]) -> Candidates:
        """Begin to cache a queue, given all current keys below its prefix."""
        candidates = OrderedDict((key, False) for key in keys if _queue_of(key) == prefix)
        self.queues[prefix] = candidates
        self._key_count += len(candidates)
        self._make_room()
        return candidates

    def put(self, key: bytes) -> None:
        """Record a put. An overwrite counts, too: it can attach a lease, or remove a reader's mark from the value."""
        self._unread_changes += 1
        if self._unread_changes >= UNREAD_CHANGES_MAX:
            self.clear()
        elif (candidates := self.queues.get(_queue_of(key))) is not None:
            self._key_count += key not in candidates
            candidates[key] = False
            self._make_room()

    def remove(self, key: bytes) -> None:
        """Remove a key that was deleted, or is no writer."""
        candidates = self.queues.get(_queue_of(key))
        if candidates is not None and key in candidates:
            del candidates[key]
            self._key_count -= 1

    def delete_all(self, keys: Sequence[bytes]) -> None:
        """Record a deletion. The keys of a large one stay until they are read, so that it takes no longer."""
        if len(keys) <= DELETIONS_MAX:
            for key in keys:
                self.remove(key)

    def _make_room(self) -> None:
        while len(self.queues) > PREFIXES_MAX or self._key_count > KEYS_MAX:
            self._key_count -= len(self.queues.pop(next(iter(self.queues))))


def _queue_of(key: bytes) -> bytes:
    """Return the prefix of the only queue in which a key can be a contender; empty if there is none."""
    return key[: key.rfind(b"/", -LEASE_NAME_BYTES_MAX - 1) + 1]
