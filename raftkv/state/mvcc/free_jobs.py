"""Finds the first unclaimed jobs of a job queue, without reading those that are finished or taken.

A worker *claims* the job `NAME/jobs/KEY` by creating `NAME/taken/KEY` (`raftkv.pb.job_keys`). A job is *free* if its
key exists and has no claim. Free jobs that are neighbours in the index form a *run*. Only the first key of each run is
kept in memory, so a backlog of any length needs one key:

    NAME/jobs/   finished finished │ free │ taken finished │ free free free free free
                                     ▲                       ▲

An *area* is the prefix `NAME/jobs/` or `NAME/jobs.due/`; the latter lists delayed jobs, which have no claims. Any key
with such a part counts, and it is in several areas if the name of one queue contains that of another.

The runs are computed whenever the state is loaded, and follow every write. Members can divide the same free jobs into
different runs, but a search has the same result on all of them.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import compress, islice
from typing import Final

from raftkv.pb.job_keys import DUE, JOBS, TAKEN, queues_in
from raftkv.state.mvcc.deferred_deletions import DeferredDeletions
from raftkv.state.mvcc.long_keys import LongKeys, VersionIndex, digest_of
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, TOMBSTONE, VERSION_COUNT
from raftkv.state.mvcc.sorted_keys import SortedKeys
from raftkv.state.replicated_limits import QUEUE_PREFIX_BYTES_MAX

SLICE_KEYS: Final = 1000
"""This many keys are joined for one search, which is much faster than a search in each."""
RANGE_KEYS_MIN: Final = 100
"""Fewer deleted keys are followed one by one, because a range clears the cache of all queues."""
HEADS_MAX: Final = 1024
HEAD_KEYS_MAX: Final = 128
CHANGED_AREAS_MAX: Final = 100

_PART: Final = re.compile(b"/(?=(%b))" % b"|".join(map(re.escape, (JOBS, TAKEN, DUE))))
_PART_END_MAX: Final = QUEUE_PREFIX_BYTES_MAX + len(DUE)
_JOBS, _TAKEN, _DUE = (b"/" + part for part in (JOBS, TAKEN, DUE))
_RUN_BEGINS: Final = re.compile(b"\0\1")

is_job_queue_key = _PART.search
"""Returns a true value for the keys whose creation and deletion `FreeJobs.change` must get."""


def has_job_queue_key(keys: Iterable[bytes]) -> bool:
    """Like `is_job_queue_key` for many keys, and faster. It can also be true if none is of a queue."""
    joined = b"".join(keys)
    return _JOBS in joined or _TAKEN in joined or _DUE in joined


class FreeJobs:
    """The runs of all queues.

    Invariants: every key in `_starts` is free. A free short key is in `_starts`, or follows a free key in the index, or
    is the first of its area there. Compaction keeps them, because it removes no free key.
    """

    def __init__(self, deletions: DeferredDeletions) -> None:
        self._deletions = deletions
        self._starts: defaultdict[int, SortedKeys] = defaultdict(SortedKeys)
        """The first keys of the runs, by the length of their area."""
        self._long_jobs = SortedKeys()
        """Keys that are too long for LMDB (`long_keys`) form no runs. All that exist are listed, even with a claim."""
        self._heads: dict[bytes, list[bytes]] = {}
        """Cache of the first free short keys of some areas, because consecutive claims count mostly the same jobs."""
        self._changed: dict[bytes, bytes] = {}
        """A recently changed key of each of some areas, for the metrics. Further areas are ignored while it is full."""

    def take_used_queues(self) -> list[bytes]:
        """Return the names of the queues in which jobs have changed since the last call."""
        names, _ = queues_in(sorted(self._changed.values()))
        self._changed.clear()
        return names

    def begin(self, index: VersionIndex, long_keys: LongKeys | None) -> None:
        """Use the cursors of a new transaction. Every other method moves them."""
        self._index, self._long_keys = index, long_keys

    # --- searches -----------------------------------------------------------------------------------------------------

    def first(self, area: bytes, count: int) -> list[bytes]:
        """Return the names of the first `count` free keys of an area."""
        head = self._heads.get(area, [])
        if len(head) < count:
            head += islice(self._short_in(area, head[-1] if head else None), count - len(head))
            if len(self._heads) >= HEADS_MAX:
                self._heads.clear()
            if head:
                self._heads[area] = head
        found = head if self._long_keys is None else merge(head, self._long_in(area))
        return [key[len(area) :] for key in islice(found, count)]

    def _short_in(self, area: bytes, after: bytes | None) -> Iterator[bytes]:
        """Yield the free short keys of an area: all, or those that follow the free key `after`."""
        cursor, size = self._index.cursor, len(area)
        if after is not None:
            key = self._after(after)
        else:
            key = cursor.key() if size <= KEY_BYTES_MAX and cursor.set_range(area) else None
        while key is not None and key.startswith(area):
            if self._is_free(key, size):
                yield key
                key = self._after(key)
            else:
                key = self._starts[size].first_from(key + b"\0")

    def _long_in(self, area: bytes) -> Iterator[bytes]:
        key = self._long_jobs.first_from(area)
        while key is not None and key.startswith(area):
            if self._is_free(key, len(area)):
                yield key
            key = self._long_jobs.first_from(key + b"\0")

    # --- writes -------------------------------------------------------------------------------------------------------

    def change(self, key: bytes) -> None:
        """Follow the creation or the deletion of a key, which reads must already see."""
        is_long_job = False
        for found in _PART.finditer(key, 0, _PART_END_MAX):
            start, end = found.span(1)
            if found[1] == TAKEN:
                if len(key) - len(TAKEN) + len(JOBS) <= KEY_BYTES_MAX:
                    self._update(key[:start] + JOBS + key[end:], start + len(JOBS))
            elif len(key) <= KEY_BYTES_MAX:
                self._update(key, end)
            else:
                is_long_job = True
        if is_long_job and self._exists(key):
            self._long_jobs.add(key)
        elif is_long_job:
            self._long_jobs.discard(key, key)

    def delete_all(self, keys: Sequence[bytes], *, is_range: bool) -> None:
        """Follow the deletion of keys, given in ascending order. With `is_range`, no key between them exists any more."""
        if is_range:
            self._delete_range(keys)
        for start in range(0, len(keys), SLICE_KEYS):
            some = keys[start : start + SLICE_KEYS]
            joined = b"".join(some)
            if not is_range and _might_be_jobs(joined):
                self._delete_jobs(some)
            if self._might_claim(some, joined):
                for key in filter(self._might_have_job, some):
                    self.change(key)

    def _delete_range(self, keys: Sequence[bytes]) -> None:
        """Follow the deletion of the jobs among keys between which no other key exists."""
        self._heads.clear()
        for listed in (self._long_jobs, *self._starts.values()):
            listed.discard(keys[0], keys[-1])
        self.change(next((key for key in reversed(keys) if len(key) <= KEY_BYTES_MAX), keys[-1]))

    def _delete_jobs(self, keys: Sequence[bytes]) -> None:
        """Follow the deletion of the jobs among any keys. Those of a lease are often neighbours, and so form a range."""
        if len(keys) >= RANGE_KEYS_MIN and self._are_neighbours(keys):
            self._delete_range(keys)
            return
        for key in keys:
            if _might_be_jobs(key):
                self.change(key)

    def _update(self, key: bytes, size: int) -> None:
        """Restore the invariants for a short key, whose first `size` bytes are its area, and for the next key."""
        area, starts, is_free = key[:size], self._starts[size], self._is_free(key, size)
        if len(self._changed) < CHANGED_AREAS_MAX:
            self._changed[area] = key
        head = self._heads.get(area, [])
        position = bisect_left(head, key)
        is_known = position < len(head)
        if is_known and head[position] == key:
            del head[position]
        if is_free and is_known:
            head.insert(position, key)
            del head[HEAD_KEYS_MAX:]
            starts.add(key)
        elif is_free:
            before = self._before(key)
            if before is not None and before.startswith(area) and not self._is_free(before, size):
                starts.add(key)
        else:
            starts.discard(key, key)
            if position < len(head):
                starts.add(head[position])
            elif (after := self._after(key)) is not None and after.startswith(area) and self._is_free(after, size):
                starts.add(after)

    # --- loading ------------------------------------------------------------------------------------------------------

    def load(self) -> None:
        """Compute all runs from the index. This takes about a tenth of the time of building it."""
        self._starts.clear()
        self._heads.clear()
        self._long_jobs = SortedKeys()
        cursor = self._index.cursor
        has_more = cursor.first()
        while has_more:
            keys = list(islice(cursor.iternext_nodup(keys=True, values=False), SLICE_KEYS))
            self._load_slice(keys)
            has_more = len(keys) == SLICE_KEYS and cursor.set_key(keys[-1])  # Slices overlap, as a run can begin there.
        if self._long_keys is not None:
            for key in filter(is_job_queue_key, self._long_keys.order.in_range(b"", None)):
                self.change(key)

    def _load_slice(self, keys: list[bytes]) -> None:
        """Add the runs that begin after a deleted or a taken job, given neighbouring keys of the index."""
        index, joined = self._index, b"".join(keys)
        has_claims = self._might_claim(keys, joined)
        if not (has_claims or _might_be_jobs(joined)):
            return
        index.seek(keys[-1])
        index.last_version()
        latest = islice(index.cursor.iterprev_nodup(keys=False, values=True), len(keys))
        exist = bytes([packed[VERSION_COUNT] != TOMBSTONE for packed in latest])[::-1]
        for found in _RUN_BEGINS.finditer(exist):
            self.change(keys[found.start() + 1])
        for key in compress(keys, exist) if has_claims else ():
            if _TAKEN in key:
                self.change(key)

    # --- the index ----------------------------------------------------------------------------------------------------

    def _might_claim(self, keys: Sequence[bytes], joined: bytes) -> bool:
        """Return whether sorted keys might include claims of jobs, unlike those below `photos/taken/`, for example."""
        if _TAKEN not in joined:
            return False
        name, part, _ = keys[0].partition(_TAKEN)
        if not (part and keys[-1].startswith(name + part) and joined.count(TAKEN) == len(keys)):
            return True
        area, cursor = (name + _JOBS)[:KEY_BYTES_MAX], self._index.cursor
        return cursor.set_range(area) and cursor.key().startswith(area)

    def _might_have_job(self, key: bytes) -> bool:
        """Return whether a key might be the claim of a job in the index. This takes a tenth of the time of `change`."""
        count = key.count(TAKEN)
        if count != 1 or len(key) > KEY_BYTES_MAX:
            return count > 0
        return self._index.seek(key.replace(TAKEN, JOBS))

    def _are_neighbours(self, keys: Sequence[bytes]) -> bool:
        """Return whether sorted keys are all short, and the index has no other key between them."""
        if self._long_keys is not None and any(self._long_keys.order.in_range(keys[0], keys[-1] + b"\0")):
            return False
        cursor = self._index.cursor
        if not cursor.set_key(keys[0]):
            return False
        return list(islice(cursor.iternext_nodup(keys=True, values=False), len(keys))) == list(keys)

    def _is_free(self, key: bytes, size: int) -> bool:
        if not self._exists(key):
            return False
        return not (key.endswith(_JOBS, 0, size) and self._exists(key[: size - len(JOBS)] + TAKEN + key[size:]))

    def _exists(self, key: bytes) -> bool:
        """Like `Store.latest`, but it also works in the read transaction of `load`."""
        index, index_key = self._index, key
        if len(key) > KEY_BYTES_MAX:
            if self._long_keys is None:
                return False
            index, index_key = self._long_keys.index, digest_of(key)
        if not (index.seek(index_key) and index.last_version()) or index.found_version()[VERSION_COUNT] == TOMBSTONE:
            return False
        return not self._deletions.revision_of(key)

    def _before(self, key: bytes) -> bytes | None:
        cursor = self._index.cursor
        return cursor.key() if cursor.set_key(key) and cursor.prev_nodup() else None

    def _after(self, key: bytes) -> bytes | None:
        cursor = self._index.cursor
        return cursor.key() if cursor.set_key(key) and cursor.next_nodup() else None


def _might_be_jobs(joined: bytes) -> bool:
    return _JOBS in joined or _DUE in joined
