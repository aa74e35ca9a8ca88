"""The state machine's thread applies log entries, answers reads, commits the database, and removes compacted data.

Jobs come through one queue and run in order, so a read that is queued behind an entry sees the effect of that entry.
LMDB's write transaction stays open between commits, and only the state machine's thread begins and ends it. While the
state machine's thread waits for a job, the event loop may use the state itself. While the state machine's thread is
idle, the event loop itself answers reads of single keys and, if there are watches, applies single puts, because this
takes less time than two thread switches. If the event loop needs a page of the database that is not in memory, it is
blocked until the page was read from disk.

`ApplyQueue` contains the steps of applying, reading and committing, and `Applier` runs them on the state machine's
thread. Simulated nodes use `ApplyQueue` without a thread, in virtual time.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from raftkv.errors import RequestError
from raftkv.node.early_acks import EarlyAcks
from raftkv.node.events import (
    AnsweredEarly,
    Applied,
    ApplierIdle,
    Committing,
    Durable,
    Event,
    Failed,
    Installed,
    JobDone,
)
from raftkv.raft.types import Entry, NodeId, SnapshotMeta
from raftkv.state.machine import AppliedBatch, Postponed, StateMachine
from raftkv.state.machine.compaction_pace import PAUSE_S, QUIET_S

IDLE_WAIT_S = 0.5
"""If no job arrives within this number of seconds, the state machine's thread checks whether a commit or a compaction
is due.
"""
HELD_MAX = 64
"""The event loop can hold back up to this number of committed entries until the state machine's thread gets its next
job. Holding back entries avoids waking up the thread for each of them.
"""
PART_BYTES = 64 << 10
"""Maximum total size, in bytes, of several entries that are held back or applied together. A single entry can be
larger.
"""
LOOP_ENTRIES_MAX = 8
LOOP_BYTES_MAX = 8 << 10
"""If the waiting entries are within both limits, the event loop applies them itself. Otherwise, the event loop passes
them to the state machine's thread.
"""

Task = Callable[[], None]
Observer = Callable[[StateMachine], JobDone | None]
"""A function that is called on the state machine's thread after every change of the state. The observer's result is
passed to the event loop as an event.
"""


class ApplyQueue:
    """Jobs for a `StateMachine`. One thread calls `work`; the other methods may be called from any thread.

    The function `post` is called both on the state machine's thread and on the event loop. The queue has no size limit,
    because other limits already apply to the entries and reads in it. The Raft core limits the total size of the log
    entries in memory, and the queue contains only such entries. The number of queued reads is limited by the number of
    requests that clients have in progress.
    """

    def __init__(self, machine: StateMachine, post: Callable[[Event], None], *, wanted: tuple[NodeId, int]) -> None:
        self._machine = machine
        self._post = post
        self._wanted = wanted
        self._early_acks = EarlyAcks(machine, wanted=wanted)
        self._tasks: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        self._applying: Iterator[None] | None = None
        """Generator that applies the rest of the current entries step by step; None if no entries are being applied."""
        self._short_reads: queue.SimpleQueue[Task] = queue.SimpleQueue()
        """Queue of short reads of this node's state. A short read can run between two steps of a long job, such as
        applying many entries. For each short read, `_tasks` contains a call of `_read_next`.
        """
        self._held: list[Entry] = []
        """Committed entries that the event loop has not passed to the state machine's thread yet. No caller needs the
        results of these entries, and it would take longer to wake the thread for a few entries than to apply them
        later.
        """
        self._held_bytes = 0
        self._is_observed = False
        self.given_index = machine.applied_index
        """Index of the last entry that was passed to the state machine's thread. The entries in `_held` have higher
        indexes, because the state machine's thread has not received them yet.
        """
        self._durable_index = machine.durable_index
        self._observer: Observer | None = None
        self._is_idle = False
        """Whether the state machine's thread received no job during its last wait. A thread without jobs has time for
        other work.
        """
        self._is_waiting = False
        """Whether the thread waits for a job and lets the event loop use the state."""
        machine.while_committing = self.while_committing
        machine.can_postpone = True

    def apply(self, entries: Sequence[Entry]) -> Sequence[AppliedBatch]:
        """Apply committed entries. When all given entries are applied, the event `Applied` is posted. If the results of
        some entries are known before the entries are applied, the event `AnsweredEarly` might be posted before
        `Applied`. Call this method only on the event loop.

        Returns the batches of commands whose responses are already known.
        """
        # Compute the responses before the state machine's thread receives the entries, because this thread might then
        # change the state.
        batches, can_defer = self._early_acks.committed(entries)
        self._held += entries
        for entry in entries:
            self._held_bytes += entry.size
        if len(self._held) > HELD_MAX or self._held_bytes > PART_BYTES or not can_defer:
            self._wake()
        elif self._is_observed:
            # First send the responses that are already known, and apply the entries afterwards.
            self._post(ApplierIdle(self._apply_held))
        return batches

    def _wake(self) -> None:
        """Pass all entries that wait in `_held` to the state machine's thread."""
        if self._held:
            for part in _parts(self._take_held()):
                self._tasks.put(partial(self._apply, part))

    def _take_held(self) -> list[Entry]:
        held, self._held, self._held_bytes = self._held, [], 0
        self.given_index = held[-1].index
        return held

    def install(self, path: Path, snapshot: SnapshotMeta) -> None:
        """Replace the whole state of the state machine by a received snapshot. The event `Installed` is posted after
        the snapshot has replaced the state.
        """
        self._wake()
        self.given_index = snapshot.index
        self._tasks.put(lambda: self._install(path, snapshot))

    def _apply_held(self) -> None:
        """If possible, apply the waiting entries in `_held` on the event loop; otherwise pass them to the state
        machine's thread.
        """
        if not self._on_loop(lambda _: None):
            self._wake()

    def _on_loop(self, work: Callable[[StateMachine], None]) -> bool:
        """Apply the entries in `_held`, and then call `work`. Both steps run on the event loop, without the state
        machine's thread. Returns False and does nothing if the event loop must not use the state now.
        """
        if not self._early_acks.borrow():
            return False
        try:
            if not (self._is_waiting and self._machine.is_ready and self._apply_few()):
                return False
            work(self._machine)
        except BaseException as error:
            self._post(Failed(error))
        finally:
            self._early_acks.give_back()
        return True

    def _apply_few(self) -> bool:
        """If only a few entries wait in `_held`, and all of them are plain puts, apply these entries. Returns whether
        all committed entries are applied now.
        """
        held = self._held
        is_few = len(held) <= LOOP_ENTRIES_MAX and self._held_bytes <= LOOP_BYTES_MAX
        if held and is_few and self._early_acks.has_acked(held[-1].index):
            if held[0].index != self._machine.applied_index + 1:
                return False
            self._early_acks.state_changed()
            for _ in self._steps_of(self._take_held()):
                pass
        return not self._held and self.given_index == self._machine.applied_index

    def call(
        self,
        job: Callable[[StateMachine], Any],
        done: Callable[[Any], None],
        *,
        is_short: bool = False,
        is_local: bool = False,
    ) -> None:
        """Run `job` on the state machine's thread, then `done(result)` on the event loop. If the job raises a
        RequestError, the result is that error.

        If `is_short` is set and the state machine's thread is idle, `job` and `done` run on the event loop, before this
        method returns. After a read of a large value, the thread runs the next job nevertheless, because many clients
        can read large values at the same time. If `is_short` is set, only the event loop may call this method. If
        `is_short` and `is_local` are both set, the job may read an older state, so it does not wait for entries that
        take long to apply.
        """
        results: list[Any] = []
        is_on_loop = is_short and not self._machine.has_read_large
        if is_on_loop and self._on_loop(lambda machine: results.append(_result_of(job, machine))):
            for result in results:
                done(result)
            return
        self._wake()
        if is_short and is_local:
            self._short_reads.put(partial(self._call, job, done))
            self._tasks.put(self._read_next)
        else:
            self._tasks.put(partial(self._call, job, done))

    def observe(self, observer: Observer | None) -> None:
        """`observer` is called after each group of log entries that was applied, and after each snapshot that has
        replaced the state. `observe(None)` ends these calls.

        `observer` is also called when it begins to observe, because the event loop might have applied entries between
        this call and the job before it.
        """
        self._is_observed = observer is not None
        self._wake()
        self._tasks.put(partial(self._begin_to_observe, observer))

    def finish(self) -> None:
        """After all queued jobs have ended, commit the state and close the state machine."""
        self._wake()
        self._tasks.put(None)

    def work(self, *, wait_s: float = IDLE_WAIT_S) -> bool:
        """Run the next job. If no job arrives within `wait_s`, remove some compacted records instead. Commit the
        changes to the database afterwards, if a commit is due.

        If the database still contains compacted records, the wait for the next job is shorter. Before the next job
        runs, this method might also remove some compacted records; see `pacing`.

        Returns False if no more jobs will run, because `finish` was called or a job has failed unexpectedly. After an
        unexpected failure, the event `Failed` is posted, too.
        """
        try:
            is_open = self._next(wait_s)
            if self._applying is not None:
                return True
            if self._machine.commit_due():
                self._machine.commit()
            self._report_durable()
            if not is_open:
                self._machine.close()
        except BaseException as error:
            self._post(Failed(error))
            return False
        return is_open

    @property
    def backlog(self) -> int:
        """Approximate number of jobs that wait for the state machine's thread."""
        return self._tasks.qsize() + self.is_applying

    @property
    def is_applying(self) -> bool:
        """Whether some entries are applied only in part. Until all of these entries are applied, the state must not be
        committed, and no other code may change it.
        """
        return self._applying is not None

    @contextmanager
    def while_committing(self) -> Iterator[None]:
        """Context manager that surrounds each commit of the database. The state does not change during a commit, so the
        event loop can acknowledge puts early.
        """
        self._early_acks.allow_early_acks()
        # If entries arrive during the commit, the method `apply` checks whether their responses can be sent early.
        if self.backlog:
            self._post(Committing(self._acknowledge_early))
        try:
            yield
        finally:
            self._early_acks.go_on()

    def pause(self) -> None:
        """While the state machine's thread has no job, let the event loop use the state."""
        if not self.is_applying:
            self._is_waiting = True
            self._early_acks.allow_early_acks()

    def resume(self) -> None:
        """End the period, begun by `pause`, in which the event loop may use the state."""
        if not self.is_applying:
            self._early_acks.go_on()
            self._is_waiting = False

    def _acknowledge_early(self) -> None:
        """Send responses to puts that are committed but not applied yet, while the state machine's thread is busy with
        a commit of the database. The event loop calls this method, not the state machine's thread.
        """
        if batches := self._early_acks.acknowledge():
            self._post(AnsweredEarly(batches))

    def _next(self, wait_s: float) -> bool:
        if self._applying is not None:
            self._read_next()
            self._apply_on()
            return True
        if self._machine.compact_before_job():
            wait_s = min(wait_s, PAUSE_S if self._is_idle else QUIET_S)
        self.pause()
        try:
            task = self._tasks.get(timeout=wait_s)
        except queue.Empty:
            self.resume()
            if self._held:
                self._post(ApplierIdle(self._wake))
            self._is_idle = True
            self._machine.compact_some()
            return True
        self.resume()
        self._is_idle = False
        if task is None:
            return False
        task()
        return True

    def _apply(self, entries: Sequence[Entry]) -> None:
        self._applying = self._steps_of(entries)
        self._apply_on()

    def _apply_on(self) -> None:
        """Apply the next part of the entries that are being applied."""
        assert self._applying is not None, "no entries are being applied"
        try:
            next(self._applying)
        except StopIteration:
            self._applying = None

    def _read_next(self) -> None:
        """Run the next waiting short read, if there is one. A short read gets only a few keys, and can run between the
        steps of a long job.
        """
        if not self._short_reads.empty():
            self._short_reads.get()()

    def _steps_of(self, entries: Sequence[Entry]) -> Iterator[None]:
        """Apply log entries, and post an event that contains the results. Yields between two steps."""
        version = self._machine.members_version
        batches = yield from self._machine.apply_in_steps(entries, wanted=self._wanted)
        has_changed = self._machine.members_version != version
        self._early_acks.verify(batches)
        self._post(Applied(entries[-1].index, batches, has_changed, self._machine.clock))
        self._observe()

    def _install(self, path: Path, snapshot: SnapshotMeta) -> None:
        self._machine.install(path, snapshot)
        self._post(Installed(snapshot))
        self._observe()

    def _begin_to_observe(self, observer: Observer | None) -> None:
        self._observer = observer
        self._observe()

    def _observe(self) -> None:
        if self._observer is not None and (seen := self._observer(self._machine)) is not None:
            self._post(seen)

    def _call(self, job: Callable[[StateMachine], Any], done: Callable[[Any], None]) -> None:
        try:
            result = _result_of(job, self._machine)
        except Postponed:
            self._tasks.put(partial(self._call, job, done))
        else:
            self._post(JobDone(done, result))

    def _report_durable(self) -> None:
        if self._machine.durable_index != self._durable_index:
            self._durable_index = self._machine.durable_index
            self._post(Durable(self._durable_index, self._machine.bytes_on_disk, self._machine.bytes_in_use))


def _parts(entries: Sequence[Entry]) -> Iterator[Sequence[Entry]]:
    """Divide entries into parts that are applied one after the other, so that the first responses do not have to wait
    for the last entry.
    """
    start = size = 0
    for position, entry in enumerate(entries):
        if size and size + entry.size > PART_BYTES:
            yield entries[start:position]
            start, size = position, 0
        size += entry.size
    yield entries[start:]


def _result_of(job: Callable[[StateMachine], Any], machine: StateMachine) -> Any:
    try:
        return job(machine)
    except RequestError as error:
        return error


class Applier(ApplyQueue):
    """Runs the jobs of an `ApplyQueue` on a separate thread."""

    def __init__(self, machine: StateMachine, post: Callable[[Event], None], *, wanted: tuple[NodeId, int]) -> None:
        super().__init__(machine, post, wanted=wanted)
        self._thread = threading.Thread(target=self._run, name="raftkv-apply", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self, timeout_s: float | None = None) -> bool:
        """Finish all queued jobs, commit the state, and close the state machine. This method blocks, so do not call it
        on the event loop.

        Returns:
            The result is False if closing the state machine took longer than `timeout_s`, for example because the disk
            hangs. The process can exit even if this thread still hangs, because it is a daemon thread.
        """
        self.finish()
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _run(self) -> None:
        while self.work():
            pass
