"""The structures in memory that are derived from the store's keys. The store reports each change here, and only here.

A missing update would give wrong responses on some members only, because each member caches what its own clients read.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence

from raftkv.state.mvcc.creation_order import CreationOrders
from raftkv.state.mvcc.deferred_deletions import DeferredDeletions
from raftkv.state.mvcc.free_jobs import FreeJobs, has_job_queue_key, is_job_queue_key
from raftkv.state.mvcc.key_blocks import KeyBlocks
from raftkv.state.mvcc.long_keys import LongKeys, VersionIndex
from raftkv.state.mvcc.sparse_ranges import SparseRanges
from raftkv.state.mvcc.writer_candidates import WriterCandidates


class DerivedStructures:
    """Four caches, which reads fill, and the list of unclaimed jobs. Reads must already see each change that is
    reported.

    Attributes:
        blocks: the number of keys in ranges, and responses to range requests.
        creation_orders: the keys in the order of their creation, for ranges that were searched by create revision.
        sparse_ranges: the existing keys between many deleted ones.
        writer_candidates: the keys that might make the readers of a shared lock wait.
        free_jobs: the jobs of job queues that a worker can claim. Unlike the caches, it is always complete.
    """

    def __init__(self, deletions: DeferredDeletions) -> None:
        self.blocks = KeyBlocks()
        self.creation_orders = CreationOrders()
        self.sparse_ranges = SparseRanges()
        self.writer_candidates = WriterCandidates()
        self.free_jobs = FreeJobs(deletions)

    def begin(self, index: VersionIndex, long_keys: LongKeys | None) -> None:
        """Use the cursors of a new transaction."""
        self.free_jobs.begin(index, long_keys)

    def load(self) -> None:
        """Begin anew from the index, after changes that were not reported."""
        self.blocks.clear()
        self.creation_orders.clear()
        self.sparse_ranges.clear()
        self.writer_candidates.clear()
        self.free_jobs.load()

    # A batch of puts can leave out the calls of `put` that would change nothing. The next two methods return whether
    # such calls are needed. Their results stay valid until the next read.

    def follows_overwrites(self) -> bool:
        return bool(self.blocks.starts or self.writer_candidates.queues)

    def follows_creation_of(self, keys: Iterable[bytes]) -> bool:
        return (
            self.follows_overwrites()
            or bool(self.sparse_ranges.starts or self.creation_orders)
            or has_job_queue_key(keys)
        )

    def put(self, key: bytes, revision: int, is_new: bool) -> None:
        """Update the structures after a put. `is_new` means that it has created the key."""
        if self.blocks.starts:
            self.blocks.change(key, int(is_new), revision)
        if self.writer_candidates.queues:
            self.writer_candidates.put(key)
        if not is_new:
            return
        if self.sparse_ranges.starts:
            self.sparse_ranges.created(key)
        self.creation_orders.change(key, revision)
        if is_job_queue_key(key):
            self.free_jobs.change(key)

    def delete(self, key: bytes, revision: int) -> None:
        """Update the structures after the deletion of one key."""
        if self.blocks.starts:
            self.blocks.change(key, -1, revision)
        self.creation_orders.change(key, 0)
        if self.writer_candidates.queues:
            self.writer_candidates.remove(key)
        if is_job_queue_key(key):
            self.free_jobs.change(key)

    def delete_all(self, keys: Sequence[bytes], revision: int, *, is_range: bool) -> None:
        """Like `delete`, for keys in ascending order. With `is_range`, no key between them exists any more."""
        start = 0
        while self.blocks.starts and start < len(keys):
            border = self.blocks.next_border(keys[start], None)
            end = len(keys) if border is None else bisect_left(keys, border, start)
            self.blocks.change(keys[start], start - end, revision)
            start = end
        if self.creation_orders:
            self.creation_orders.delete_all(keys)
        if self.writer_candidates.queues:
            self.writer_candidates.delete_all(keys)
        self.free_jobs.delete_all(keys, is_range=is_range)
