"""Decides which jobs and schedules of a file an import writes: only those that move to another store.

An export does not say whether its jobs have been done since. A job that the store lacks might be new to it, or finished.
The store's keys and history tell these apart:

| the store | what is written |
|---|---|
| is empty, or the user has passed --with-jobs | all but the jobs that the history shows as finished |
| has settings of the file | nothing. The history is not read, because it can be long |
| shows in its history how the file's first job was created | what it has not had since then |
| has its whole history, and has never had these queues | all, unless the keys get another prefix |
| any other | nothing |

The third row continues an interrupted import beside workers: jobs are written in order, before the settings. In the store
that the export came from, it writes nothing: all jobs of the file have existed there after the first one was created.
Keys that exist are never overwritten.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter
from typing import Final

from raftkv.cli.history import changes_of_range
from raftkv.cli.keys.work import Work
from raftkv.client import Client
from raftkv.client.scheduling.job_store import id_of
from raftkv.errors import Compacted, PermissionDenied
from raftkv.net.caller import Caller
from raftkv.pb import mvcc_pb2

_AREAS_WITH_VALUES: Final = (b"jobs", b"jobs.delayed", b"failed")
"""Each job is in exactly one of these areas of its queue."""


@dataclass(slots=True)
class _Past:
    """What a store has, and has had, of the work in a file.

    Attributes:
        present: the work that it has now.
        finished: the jobs that a worker has finished.
        deleted_at: the last revision at which a job was deleted or changed its state, or a schedule was deleted.
        arrived_at: the last revision at which the file's first job was created; 0 if the history has none.
        has_used_queues: whether one of the queues has or had any job.
    """

    present: set[Work] = field(default_factory=set)
    finished: set[Work] = field(default_factory=set)
    deleted_at: dict[Work, int] = field(default_factory=dict)
    arrived_at: int = 0
    has_used_queues: bool = False


class Move:
    """The work in a file.

    Attributes:
        lacking: the keys that the store lacks, each with its job or schedule.
        unchanged_count: number of the keys that the store has with the same value.
        doubtful_count: number of the keys left out that --with-jobs might write.
    """

    def __init__(self) -> None:
        self.lacking: dict[bytes, Work] = {}
        self.unchanged_count = 0
        self.doubtful_count = 0
        self._past = _Past()
        self._first: Work | None = None

    def add(self, key: bytes, work: Work, *, exists: bool) -> None:
        """Record a key of the file."""
        if work.queue and (self._first is None or work < self._first):
            self._first = work
        if exists:
            self._past.present.add(work)
        else:
            self.lacking[key] = work

    def chosen(
        self, kv: Client, caller: Caller, *, is_forced: bool, has_settings: bool, is_renamed: bool
    ) -> dict[bytes, Work]:
        """Return the part of `lacking` that may be written.

        `has_settings` is True if the store has one of the file's settings, and `is_renamed` if the keys get another prefix.

        Raises:
            RequestError, Failure
        """
        past = self._past
        wanted = set(self.lacking.values()) - past.present
        if not wanted:
            return {}
        if has_settings and not is_forced:
            self.doubtful_count = sum(work in wanted for work in self.lacking.values())
            return {}
        is_empty = _is_empty(kv)
        queues = {work.queue for work in (*wanted, *past.present) if work.queue}
        for queue in sorted(queues):
            self._read_queue(kv, caller, queue, wanted)
        possible = wanted - past.present - past.finished
        if is_empty or is_forced:
            chosen = possible
        elif past.arrived_at or (
            not is_renamed and not past.has_used_queues and _has_whole_history(kv, min(self.lacking))
        ):
            for schedule in (work for work in possible if not work.queue):
                self._read_schedule(caller, schedule)
            chosen = {work for work in possible if past.deleted_at.get(work, 0) <= past.arrived_at}
        else:
            chosen = set()
        self.doubtful_count = sum(work in possible and work not in chosen for work in self.lacking.values())
        return {key: work for key, work in self.lacking.items() if work in chosen}

    def _read_queue(self, kv: Client, caller: Caller, queue: bytes, wanted: set[Work]) -> None:
        """Read the keys before the history, so that a job that ends in between appears in both."""
        past = self._past
        ids: set[bytes] = set()  # A job keeps its ID, but not its KEY, when it is postponed or fails.
        for area in _AREAS_WITH_VALUES:
            prefix = queue + area + b"/"
            ids.update(id_of(key[len(prefix) :]) for key in _current_keys(kv, prefix))
        past.has_used_queues |= bool(ids)
        past.present.update(work for work in wanted if work.queue == queue and id_of(work.name) in ids)
        changes = changes_of_range(caller, queue + b"failed/", queue + b"taken0")
        for revision, together in groupby(changes, key=attrgetter("mod_revision")):
            self._record(queue, revision, together, wanted)

    def _record(self, queue: bytes, revision: int, changes: Iterable[mvcc_pb2.KeyValue], wanted: set[Work]) -> None:
        """Record the changes of one revision in a queue."""
        past = self._past
        created, deleted, unclaimed = set[bytes](), set[bytes](), set[bytes]()
        for change in changes:
            area, _, name = change.key[len(queue) :].partition(b"/")
            if area in _AREAS_WITH_VALUES and change.version == 1:
                created.add(name)
            elif area in _AREAS_WITH_VALUES and change.version == 0:
                deleted.add(name)
            elif area == b"taken" and change.version == 0:
                unclaimed.add(name)
        past.has_used_queues |= bool(created or deleted)
        is_by_worker = deleted <= unclaimed  # Otherwise, somebody has deleted waiting jobs, perhaps the whole queue.
        for name in deleted:
            # A job that has failed before is in the file under its ID.
            for work in {Work(queue, name), Work(queue, id_of(name))} & wanted:
                past.deleted_at[work] = revision
                if is_by_worker:
                    past.finished.add(work)
        past.finished.difference_update(Work(queue, name) for name in created)  # It was postponed, or has failed.
        if not deleted and self._first is not None and self._first.queue == queue and self._first.name in created:
            past.arrived_at = revision

    def _read_schedule(self, caller: Caller, schedule: Work) -> None:
        for change in changes_of_range(caller, schedule.name, schedule.name + b"\0"):
            self._past.deleted_at[schedule] = change.mod_revision


def _current_keys(kv: Client, prefix: bytes) -> Iterator[bytes]:
    return (item.key for item in kv.range(prefix=prefix, keys_only=True))


def _is_empty(kv: Client) -> bool:
    try:
        return not kv.count()
    except PermissionDenied:
        return False


def _has_whole_history(kv: Client, readable_key: bytes) -> bool:
    try:
        kv.get(readable_key, revision=1)
    except Compacted:
        return False
    return True
