"""A node's ports in virtual time: the product's queues for log and state machine, processed at simulated times.

All of this belongs to the node's process: it pauses and dies with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import lmdb

from raftkv.node import ApplyQueue
from raftkv.raft import Entry, Save, SavedMark, SnapshotMeta
from raftkv.raft.tie_breaker import TieBreak, TieBreakerRecord
from raftkv.state.machine import StateMachine, records
from raftkv.storage import WalQueue
from tests.sim.checkers import Violation
from tests.sim.record import Record

CLOCK_STEP_S = 1e-6
IDLE_WAIT = 50_000
"""How often an idle state machine checks whether a commit or a compaction is due, in microseconds."""
JOBS_PER_LATE_START = 2
"""For one in so many jobs, the thread takes the state only at the end of its delay, so that small work can overtake."""
LOST_COMMITS_MAX = 2
"""In each run of a node, so many commits fail because the map is full, after entries were applied inside them."""


class VirtualLog:
    """The log's thread. A group of saves takes as long as the simulated disk needs."""

    def __init__(self, queue: WalQueue, delay: Callable[[], int]) -> None:
        self._queue = queue
        self._delay = delay
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._since: float | None = None
        self.hangs_until = 0.0

    def save(self, save: Save, done: Callable[[SavedMark], None]) -> None:
        self._queue.save(save, done)
        self._begin()

    def compact(self, base: SnapshotMeta) -> None:
        self._queue.compact(base)
        self._begin()

    def in_flight_since(self) -> float | None:
        return self._since

    @property
    def is_busy(self) -> bool:
        return self._timer is not None

    def hang(self, seconds: float) -> None:
        """Let the disk complete nothing before this time."""
        self.hangs_until = self._loop.time() + seconds

    def recover(self) -> None:
        """Let the disk respond again."""
        self.hangs_until = 0.0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = self._loop.call_later(self._delay() / 1e6, self._work)

    def end(self) -> None:
        """Write everything that is queued, and close the log."""
        if self._timer is not None:
            self._timer.cancel()
        self._queue.finish()
        while self._queue.work():
            pass

    def _begin(self) -> None:
        if self._timer is None:
            now = self._since = self._loop.time()
            self._timer = self._loop.call_at(max(now + self._delay() / 1e6, self.hangs_until), self._work)

    def _work(self) -> None:
        self._timer = None
        if self.hangs_until - self._loop.time() > CLOCK_STEP_S:
            self._timer = self._loop.call_at(self.hangs_until, self._work)
            return
        self._since = None
        if self._queue.work() and self._queue.backlog:
            self._begin()


class VirtualRecord:
    """The way to the tie-breaker's record. Some calls are never answered."""

    def __init__(self, node: int, record: Record) -> None:
        self._node = node
        self._record = record
        self._loop = asyncio.get_running_loop()

    async def read(self) -> TieBreakerRecord:
        content: TieBreakerRecord = await self._call(None)
        return content

    async def swap(self, expected: TieBreakerRecord, new: TieBreakerRecord) -> bool:
        is_replaced: bool = await self._call(TieBreak(expected, new))
        return is_replaced

    async def check_writable(self) -> None:
        """This record refuses no writes."""

    async def create(self, first: TieBreakerRecord) -> None:
        raise NotImplementedError

    async def close(self) -> None:
        raise NotImplementedError

    async def _call(self, request: TieBreak | None) -> Any:
        answer: asyncio.Future[Any] = self._loop.create_future()
        self._record.call(self._node, request, lambda result: None if answer.done() else answer.set_result(result))
        return await answer


class VirtualApplier:
    """The apply thread. `looked_at` is called after each change of the state, except during a commit."""

    idle_wait = IDLE_WAIT

    def __init__(
        self, machine: StateMachine, queue: ApplyQueue, delay: Callable[[], int], looked_at: Callable[[], None]
    ) -> None:
        self._machine = machine
        self._queue = queue
        self._delay = delay
        self._looked_at = looked_at
        self._loop = asyncio.get_running_loop()
        self._is_busy = self._has_ended = self._has_state = False
        self._jobs_begun = self.lost_commits = 0
        self._idle_timer = self._loop.call_later(self.idle_wait / 1e6, self._keep_house)
        queue.pause()

    @property
    def given_index(self) -> int:
        return self._queue.given_index

    @property
    def committing_index(self) -> int | None:
        return self._queue.committing_index

    @property
    def steps_count(self) -> int:
        return self._queue.steps_count

    @property
    def cluster_version(self) -> int:
        return self._machine.records.cluster_version

    @property
    def revision(self) -> int:
        return self._machine.revision

    def apply(self, entries: Sequence[Entry]) -> None:
        before = self._machine.applied_index
        self._queue.apply(entries)
        if self._machine.applied_index != before and self.committing_index is None and self._machine.is_lent:
            self._looked_at()
        self._look()

    def install(self, path: Path, snapshot: SnapshotMeta) -> None:
        self._queue.install(path, snapshot)
        self._look()

    def call(self, job: Callable[[StateMachine], Any], done: Callable[[Any], None], **options: bool) -> None:
        self._queue.call(job, done, **options)
        self._look()

    def end(self) -> None:
        """Run all queued jobs, and close the state machine."""
        self._has_ended = self._is_busy = True
        self._idle_timer.cancel()
        self._take_state()
        self._queue.finish()
        while self._queue.work(wait_s=0.0):
            pass

    def finish_commit(self) -> None:
        """End a commit in progress at once, so that the whole state can be read."""
        while self.committing_index is not None:
            self._take_state()
            if not self._queue.work(wait_s=0.0):
                return

    def occupy(self) -> None:
        """Let the thread be busy for the time of a job, so that it gets all entries meanwhile."""
        self._begin()
        if self.committing_index is None:
            self._take_state()

    def _look(self) -> None:
        if self._queue.backlog:
            self._begin()

    def _begin(self) -> None:
        if not self._is_busy:
            self._is_busy = True
            self._jobs_begun += 1
            if self.committing_index is None and self._jobs_begun % JOBS_PER_LATE_START:
                self._take_state()
            self._loop.call_later(self._delay() / 1e6, self._work)

    def _take_state(self) -> None:
        if not self._has_state:
            self._has_state = True
            self._queue.resume()

    def _work(self) -> None:
        if self._has_ended:
            return
        self._take_state()
        has_entries_inside = self.committing_index not in (None, self._machine.applied_index)
        if has_entries_inside and self.lost_commits < LOST_COMMITS_MAX:
            self._lose_commit()
        self._is_busy = True
        if not self._queue.work(wait_s=0.0):
            return
        if has_entries_inside and not self._machine._store.is_committing:  # The next commit can begin at once.
            stored, claimed = records.load(self._machine._store).applied.index, self._machine.durable_index
            if stored < claimed:
                raise Violation("commits are durable", f"the state claims entry {claimed}, and its file has {stored}")
        if not self._queue.is_applying and self.committing_index is None:
            self._looked_at()
        self._is_busy = self._has_state = False
        self._queue.pause()
        self._look()

    def _lose_commit(self) -> None:
        environment = self._machine._store.environment
        if environment._readers > 1:
            return  # The map grows only after a snapshot has ended, and the simulator has no second thread for that.

        def commit(_txn: object) -> None:
            del environment.commit
            raise lmdb.MapFullError("the simulated map is full")

        environment.commit = commit
        self.lost_commits += 1

    def _keep_house(self) -> None:
        """The work that the thread does when no job arrives."""
        if not self._is_busy:
            self._work()
        self._idle_timer = self._loop.call_later(self.idle_wait / 1e6, self._keep_house)
