"""Decides which jobs and schedules of a file an import writes: only those that move to another store.

*Work* is the keys of queued jobs and schedules, and a *setting* is any other key (`raftkv.cli.keys.work`).

An export does not say whether its jobs have been done since. A job that the store lacks might be new to it, or finished.
The store's keys and history tell these apart:

| the store | what is written |
|---|---|
| is empty and has its whole history, or the user has passed --with-jobs | all but the work that the history shows as finished |
| has settings of the file | nothing |
| shows in its history how the file's first job was created | what it has not had since then |
| has its whole history, and has never had these queues | all, unless the keys get another prefix or namespace |
| any other | nothing |

The third row continues an interrupted import beside workers: jobs are written in order, before the settings. In the store
that the export came from, it writes nothing: all jobs of the file have existed there after the first one was created.
Keys that exist are never overwritten. Under another prefix, the history of the new keys shows nothing, so an empty store
must never have had any work.

The store is always the whole one, also with --namespace.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from raftkv.cli.clients import caller_of
from raftkv.cli.keys.job_history import AREAS_WITH_VALUES, Step, steps_of
from raftkv.cli.keys.work import RUN_STATE, Recognizer, Work
from raftkv.cli.options import Settings
from raftkv.cli.past_changes import changes_of_range
from raftkv.client import Client
from raftkv.client.scheduling.job_store import id_of
from raftkv.errors import Compacted, PermissionDenied
from raftkv.net.caller import Caller
from raftkv.pb import paths
from raftkv.state.replicated_limits import JUMP_BASE


@dataclass(slots=True)
class _Past:
    """The present and the past of a file's work in a store.

    Attributes:
        present: the work that it has now.
        finished: the jobs that a worker has finished, and the schedules that have reached a later state.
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
        maybe_unfinished_count: number of the keys left out whose work might not have run yet. --with-jobs would write them.
    """

    def __init__(self) -> None:
        self.lacking: dict[bytes, Work] = {}
        self.unchanged_count = 0
        self.maybe_unfinished_count = 0
        self._past = _Past()
        self._first: Work | None = None
        self._schedules: dict[Work, bytes] = {}

    def add(self, key: bytes, value: bytes, work: Work, *, exists: bool) -> None:
        """Record a key of the file."""
        if not work.queue:
            self._schedules[work] = value
        if work.queue and (self._first is None or work < self._first):
            self._first = work
        if exists:
            self._past.present.add(work)
        else:
            self.lacking[key] = work

    def chosen(
        self, kv: Client, caller: Caller, settings: Settings, *, is_forced: bool, has_settings: bool, is_renamed: bool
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
        readable_key = min(self.lacking)
        is_empty = not has_settings and _is_empty(settings, caller, readable_key, never_had_work=is_renamed)
        finished, present = self.finished_and_present(kv, caller, wanted)
        possible = wanted - present - finished
        is_whole = _has_whole_history(caller, readable_key)  # Asked last, because a compaction can happen meanwhile.
        if is_forced or (is_empty and is_whole):
            chosen = possible
        elif not has_settings and (past.arrived_at or (is_whole and not is_renamed and not past.has_used_queues)):
            chosen = {work for work in possible if past.deleted_at.get(work, 0) <= past.arrived_at}
        else:
            chosen = set()
        self.maybe_unfinished_count = sum(work in possible and work not in chosen for work in self.lacking.values())
        return {key: work for key, work in self.lacking.items() if work in chosen}

    def finished_and_present(self, kv: Client, caller: Caller, wanted: set[Work]) -> tuple[set[Work], set[Work]]:
        """Return the work that the history shows as finished, and the work that the store has in any state."""
        past = self._past
        for queue in sorted({work.queue for work in (*wanted, *past.present) if work.queue}):
            self._read_queue(kv, caller, queue, wanted)
        for schedule in (work for work in wanted if not work.queue):
            self._read_schedule(caller, schedule)
        return past.finished, past.present

    def _read_queue(self, kv: Client, caller: Caller, queue: bytes, wanted: set[Work]) -> None:
        """Read the keys before the history, so that a job that ends in between appears in both."""
        past = self._past
        current: set[bytes] = set()
        for area in AREAS_WITH_VALUES:
            prefix = queue + area + b"/"
            current.update(key[len(prefix) :] for key in _current_keys(kv, prefix))
        past.has_used_queues |= bool(current)
        by_id: dict[bytes, list[Work]] = {}
        for work in wanted:
            if work.queue == queue:
                by_id.setdefault(id_of(work.name), []).append(work)
        origins: dict[bytes, list[Work]] = {}  # The wanted jobs that each name in the store has come from.
        for step in steps_of(caller, queue):
            self._record(queue, step, origins, by_id)
        for name in current:
            # A job that the file has, too, does not stand for another one with its ID, unless it has come from that.
            is_in_file = Work(queue, name) in past.present
            past.present.update(origins.get(name, ()) if is_in_file else by_id.get(id_of(name), ()))

    def _record(
        self, queue: bytes, step: Step, origins: dict[bytes, list[Work]], by_id: dict[bytes, list[Work]]
    ) -> None:
        """Follow the wanted jobs through a step of the history."""
        past = self._past
        past.has_used_queues = True
        alike = by_id.get(id_of(step.old or step.new), [])
        works: list[Work] = []
        if step.old in origins:
            works = origins.pop(step.old)
        elif step.old:  # Its beginning is compacted, so it might have had any name with this ID.
            works = [work for work in alike if work.name == step.old] or alike
        past.deleted_at.update(dict.fromkeys(works, step.revision))
        if step.is_finished:
            past.finished.update(works)
        if step.new and alike:
            origins[step.new] = [work for work in alike if work in works or work.name == step.new]
            past.finished.difference_update(origins[step.new])
        if step.is_arrival and Work(queue, step.new) == self._first:
            past.arrived_at = step.revision

    def _read_schedule(self, caller: Caller, schedule: Work) -> None:
        known = self._schedules[schedule]
        for change in changes_of_range(caller, schedule.name, schedule.name + b"\0"):
            self._past.deleted_at[schedule] = change.mod_revision
            if _progress_of(change.value) > _progress_of(known):
                self._past.finished.add(schedule)


def _progress_of(state: bytes) -> tuple[bytes, bool]:
    """Return the period in a schedule's state, and whether its run is done. Other values sort first."""
    found = RUN_STATE.match(state)
    return (found["at"], found["done"] == b"true") if found else (b"", False)


def _current_keys(kv: Client, prefix: bytes) -> Iterator[bytes]:
    return (item.key for item in kv.range(prefix=prefix, keys_only=True))


def _is_empty(settings: Settings, caller: Caller, readable_key: bytes, *, never_had_work: bool) -> bool:
    if caller.call(paths.RANGE, key=readable_key).header.revision == 1:
        return True  # Nothing was ever written. A user with one prefix can see this, too.
    with caller_of(replace(settings, namespace="")) as whole:
        try:
            if whole.call(paths.RANGE, key=b"\0", range_end=b"\0", count_only=True).count:
                return False
            work_of = Recognizer().work_of
            history = changes_of_range(whole, b"\0", b"\0") if never_had_work else ()
            return not any(work_of(change.key, change.value) for change in history)
        except PermissionDenied:
            return False


def _has_whole_history(caller: Caller, readable_key: bytes) -> bool:
    """A revision from `JUMP_BASE` on shows a migration or a restore, after which some history is missing."""
    try:
        return bool(caller.call(paths.RANGE, key=readable_key, revision=1).header.revision < JUMP_BASE)
    except Compacted:
        return False
