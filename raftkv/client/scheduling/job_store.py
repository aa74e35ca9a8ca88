"""The keys of a job queue, and the transactions that change them. Pure.

    NAME/jobs/KEY               the value of a job. The version of this key is the number of claims plus one
    NAME/taken/KEY              the claim of a worker, on its lease; or, with an empty value, a short pause
    NAME/jobs.notes/KEY         the `Notes` of a job that was interrupted or has failed before
    NAME/jobs.delayed/KEY       a job that must not begin yet: its notes, a newline, and its value
    NAME/jobs.due/TIME/KEY      the delayed jobs in the order of their due times; most with their size
    NAME/jobs.ids/ID            the KEY of an unfinished job, if that is `TIME=ID`
    NAME/failed/ID              the value of a job that was given up; under its KEY if an earlier one has this ID
    NAME/failed.notes/ID        its notes

A KEY begins with a time in 16 hexadecimal digits, so jobs are sorted by age. `TIME-RANDOM` is also the ID of its job,
and `TIME=ID` contains an ID of the user's choice. A job that is delayed again gets the KEY `TIME=ID` with its new due
time, and keeps its ID.

Each of these prefixes is an *area*. A job is *free* if it is below `jobs/` and has no claim. `usesReserve` lets a full
store accept a request.

The program might have keys of its own in these areas. A key is *foreign* if no KEY follows the area, unless it is a
failed job with notes. Foreign keys are neither run, listed nor counted.

Older data can have notes and IDs without a job, so these count only while their job exists.
"""

from __future__ import annotations

import itertools
import json
import re
import secrets
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, fields, replace
from typing import Final

from raftkv.client.calls import Key, to_bytes
from raftkv.client.coordination.key_queue import QueueEntry
from raftkv.client.transaction import TxnBuilder
from raftkv.client.values import KeyValue, RangeResult, TxnResult
from raftkv.errors import ConfigError
from raftkv.pb import key_queue_requests as requests
from raftkv.pb.job_keys import DUE, FAILED_NOTES, JOBS, NOTES, TAKEN
from raftkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

DIED: Final = "the worker died or lost its lease, or ended without finishing the job"
ID_BYTES_MAX: Final = 200
DUE_PAGE: Final = 32
"""Number of delayed jobs that a worker moves to the waiting jobs in one transaction. Each needs up to four
of its 128 operations.
"""
_TIME: Final = re.compile(rb"[0-9a-f]{16}")
_KEY: Final = re.compile(rb"[0-9a-f]{16}(?:-[0-9a-f]{8}|=.+)", re.DOTALL)
_DAY_NS: Final = 86400 * 10**9
_OWN_ID: Final = re.compile(rb"[0-9a-f]{16}=(.+)", re.DOTALL)
_spacing_ns = itertools.count()
"""Separates the KEYs of jobs with the same due time. Among 100,000 of them, two would have the same random part."""


@dataclass(frozen=True, slots=True)
class Notes:
    """The history of a job. It is stored as JSON, without the fields that have their default values.

    Attributes:
        earlier: number to add to the claims that the job's key has counted. Moving a job resets the version of its key,
            and a claim that was returned unused is no attempt.
        excused: number of attempts that ended with an orderly stop, such as Ctrl-C.
        version: version of the job's key when a worker last ended an attempt. A free job with a higher version has lost
            its worker.
        has_died: whether a worker has died in the last attempt that failed.
        begun_by: the worker of the last allowed attempt, which cannot write its name when it dies.
        due_ns: end of the delay or pause, in nanoseconds since 1970.
        key: the KEY of a failed job.
        error, traceback, worker, failed_ns: the last failure.
    """

    earlier: int = 0
    excused: int = 0
    version: int = 1
    has_died: bool = False
    begun_by: str | None = None
    due_ns: int = 0
    key: str | None = None
    error: str | None = None
    traceback: str | None = None
    worker: str | None = None
    failed_ns: int = 0

    def __bytes__(self) -> bytes:
        values = {name: value for name, default in _DEFAULTS.items() if (value := getattr(self, name)) != default}
        return json.dumps(values, separators=(",", ":")).encode()

    @staticmethod
    def parse(data: bytes) -> Notes:
        return Notes(**{name: value for name, value in json.loads(data).items() if name in _DEFAULTS})


_DEFAULTS: Final = {field.name: field.default for field in fields(Notes)}
NO_NOTES: Final = Notes()
STOP_WORDS: Final = (b'"has_died":', b'"begun_by":')
"""A free job with one of these in its notes has lost a worker, so the store does not hand it out."""


@dataclass(slots=True)
class StoredJob:
    """A job below `NAME/jobs/`. `key` is its KEY."""

    key: bytes
    item: KeyValue
    notes: Notes = NO_NOTES

    @staticmethod
    def unclaimed(key: bytes, item: KeyValue, notes: Notes) -> StoredJob:
        """Return a job that no worker has. If the worker of its last attempt has died, the notes say so."""
        if item.version > notes.version:
            notes = replace(
                notes, has_died=True, error=DIED, traceback=None, worker=notes.begun_by, begun_by=None, failed_ns=0
            )
        return StoredJob(key, item, notes)

    @property
    def id(self) -> str:
        return id_of(self.key).decode()

    @property
    def is_foreign(self) -> bool:
        return not is_key(self.key)

    @property
    def attempts(self) -> int:
        """Number of attempts that have begun."""
        return self.notes.earlier + self.item.version - 1

    @property
    def attempts_used(self) -> int:
        """Number of attempts that count towards the limit."""
        return self.attempts - self.notes.excused

    def ended(self) -> Notes:
        """Return the notes that a worker writes when it ends its attempt."""
        return replace(self.notes, version=self.item.version, begun_by=None, due_ns=0)


@dataclass(slots=True)
class Page:
    """A part of a queue at one revision.

    Attributes:
        free: the jobs that no worker has, oldest first and without values.
        free_count: number of free jobs in the whole requested range.
        following: KEY at which the next page begins; None at the end of the range.
        orphans: KEYs of notes without a job.
        due: the first delayed jobs, as pairs of due time and KEY.
        has_claims: whether a worker has one of the jobs.
        has_foreign: whether there are foreign keys among the jobs.
    """

    revision: int
    free: list[StoredJob]
    free_count: int
    following: bytes | None
    orphans: list[bytes]
    due: list[tuple[int, bytes]]
    has_claims: bool
    has_foreign: bool


class JobStore:
    """Creates the requests for one job queue. Workers can send each of their transactions several times."""

    def __init__(self, name: Key) -> None:
        self.name = to_bytes(name, "name")
        self.label = self.name.decode(errors="backslashreplace")
        """The name for messages."""
        self.prefix = self.name + b"/"
        self.jobs = self.prefix + JOBS
        self.taken = self.prefix + TAKEN
        self.notes = self.prefix + NOTES
        self.delayed = self.prefix + b"jobs.delayed/"
        self.due = self.prefix + DUE
        self.ids = self.prefix + b"jobs.ids/"
        self.failed = self.prefix + b"failed/"
        self.failed_notes = self.prefix + FAILED_NOTES

    # Adding and deleting jobs.

    def add(self, key: bytes, value: bytes, due_ns: int = 0) -> TxnRequest:
        """Add a job, unless its ID is in use. In that case, read the key of the ID."""
        puts = self._delay(key, value, Notes(due_ns=due_ns)) if due_ns else [_put(self.jobs + key, value)]
        if (own_id := id_of(key)) == key:
            return TxnRequest(success=puts)
        index = self.ids + own_id
        return TxnRequest(compare=[_missing(index)], success=[*puts, _put(index, key)], failure=[_get(index)])

    def despite_leftover(self, adding: TxnRequest, index: KeyValue) -> TxnRequest:
        """Change a request of `add` or `retry`, so that it succeeds if the job that had its ID does not exist."""
        return TxnRequest(compare=[*self._is_leftover(index), *adding.compare[1:]], success=adding.success)

    def retry(self, failed: KeyValue, notes: Notes) -> TxnRequest:
        """Move a failed job back to the waiting jobs, under the conditions of `add`."""
        job_id = failed.key.removeprefix(self.failed)
        key = job_id if notes.key is None else notes.key.encode()
        if not is_key(key):
            key = _key_with_id(time.time_ns(), job_id)
        request = self.add(key, failed.value)
        request.compare.append(_unchanged(failed))
        request.success.extend(map(_delete, (failed.key, self.failed_notes + job_id, self.notes + key)))
        return request

    def delete(self, item: KeyValue, due_ns: int) -> TxnRequest:
        """Delete a job in any state, unless its key `item` has changed."""
        if item.key.startswith(self.failed):
            deletions = [_delete(item.key), _delete(self.failed_notes + item.key[len(self.failed) :])]
        elif item.key.startswith(self.delayed):
            key = item.key[len(self.delayed) :]
            deletions = [_delete(item.key), _delete(self._due_key(due_ns, key)), *self._free_id(key)]
        else:
            key = item.key[len(self.jobs) :]
            deletions = [*self._remove(key), *self._free_id(key)]
        return TxnRequest(compare=[_unchanged(item)], success=deletions)

    # Finding jobs.

    def page(self, start: bytes, end: bytes | None, limit: int, due_before_ns: int) -> TxnRequest:
        """Read up to `limit` jobs from the KEY `start` to `end` (None: no end), and one delayed job more than `DUE_PAGE`."""
        reads = [
            RangeRequest(
                key=area + start,
                range_end=requests.end_of(area) if end is None else area + end,
                limit=limit,
                keys_only=area != self.notes,
            )
            for area in (self.jobs, self.taken, self.notes)
        ]
        due_end = self._due_key(due_before_ns, b"")
        reads.append(RangeRequest(key=self.due, range_end=due_end, limit=DUE_PAGE + 1, keys_only=True))
        return TxnRequest(success=[RequestOp(request_range=read) for read in reads])

    def parse_page(self, done: TxnResult) -> Page:
        """Return the result of `page`. It ends where the first of its three lists was cut off by the limit."""
        *lists, due = ranges_in(done)
        jobs, taken, notes = (
            by_key(area, found.items) for area, found in zip((self.jobs, self.taken, self.notes), lists, strict=True)
        )
        ends = [max(keys) for keys, found in zip((jobs, taken, notes), lists, strict=True) if found.more]
        following = min(ends) + b"\0" if ends else None
        free = [
            StoredJob.unclaimed(key, item, notes_of(item, notes.get(key)))
            for key, item in jobs.items()
            if key not in taken and is_key(key) and (following is None or key < following)
        ]
        orphans = [key for key in notes if key not in jobs and (following is None or key < following)]
        free_count = max(len(free), lists[0].count - lists[1].count)
        delayed = [self.parse_due(one.key) for one in due.items]
        has_foreign = not all(map(is_key, jobs))
        if following is not None and not all(map(is_key, taken)):
            free_count = max(free_count, 1)  # Foreign keys were counted as claims, so later pages might have free jobs.
        return Page(done.revision, free, free_count, following, orphans, delayed, any(map(is_key, taken)), has_foreign)

    def samples(self, area: bytes) -> list[RangeRequest]:
        """Count the keys of `jobs` or `taken`, and read one before and one after the times of its jobs. Nearly every
        foreign key is sorted there.
        """
        starts = (area, b"%b%016x" % (area, time.time_ns() + _DAY_NS))
        return [RangeRequest(key=start, range_end=requests.end_of(area), limit=1, keys_only=True) for start in starts]

    def read_due(self, before_ns: int, limit: int) -> TxnRequest:
        """Read the first keys below `NAME/jobs.due/`, with the sizes of their jobs."""
        read = RangeRequest(key=self.due, range_end=self._due_key(before_ns, b""), limit=limit)
        return TxnRequest(success=[RequestOp(request_range=read)])

    def parse_due(self, due_key: bytes) -> tuple[int, bytes]:
        """Return the due time and the KEY of a key below `NAME/jobs.due/`."""
        due_time, _, key = due_key[len(self.due) :].partition(b"/")
        return int(due_time, 16), key

    def read(self, key: bytes) -> TxnRequest:
        """Read a job and its notes."""
        return TxnRequest(success=[_get(self.jobs + key), _get(self.notes + key)])

    def read_delayed(self, keys: Iterable[bytes]) -> TxnRequest:
        request = TxnRequest()
        for key in keys:
            request.success.add().request_range.key = self.delayed + key
        return request

    def sweep(self, orphan: bytes) -> TxnRequest:
        """Delete notes whose job does not exist."""
        return TxnRequest(compare=[_missing(self.jobs + orphan)], success=[_delete(self.notes + orphan)])

    def promote(self, jobs: Iterable[tuple[int, bytes, KeyValue | None]]) -> TxnRequest:
        """Move all of several delayed jobs to the waiting ones, or none. Each is given as its due time, its KEY, and its
        key below `delayed`, which was read after that time.
        """
        request, puts = TxnRequest(), []
        for due_ns, key, delayed in jobs:
            revision = 0 if delayed is None else delayed.mod_revision
            request.compare.add(key=self.delayed + key, target=Compare.MOD, mod_revision=revision)
            request.success.add().request_delete_range.key = self._due_key(due_ns, key)
            if delayed is None:
                continue
            notes, value = split_delayed(delayed)
            if notes.due_ns == due_ns:  # Otherwise, the job was promoted, and was then delayed again.
                request.success.add().request_delete_range.key = delayed.key
                puts.append((self.jobs + key, value))
                if notes != Notes(due_ns=due_ns):
                    puts.append((self.notes + key, bytes(replace(notes, due_ns=0))))
        for key, value in puts:
            put = request.success.add().request_put
            put.key, put.value = key, value
        return request

    # Beginning and ending attempts.

    def claim(self, job: StoredJob, lease: int, token: bytes) -> RequestOp:
        """Take a free job, and return its value. If the job is not free, read its claim instead: `token` shows whether
        an earlier copy of this request has created it.
        """
        claim = self.taken + job.key
        request = self.claim_all([(job, lease, token)])
        request.compare.append(_missing(claim))
        if job.notes.begun_by is not None:
            request.success.append(_put(self.notes + job.key, bytes(job.notes)))
        request.failure.append(_get(claim))
        return RequestOp(request_txn=request)

    def claim_all(self, bids: Sequence[tuple[StoredJob, int, bytes]]) -> TxnRequest:
        """Take all of several jobs or none, given with the arguments of `claim`. A job that was free is still free if
        its key is unchanged, because every claim writes this key. The first results are the jobs.
        """
        request = TxnRequest()  # Filling in a message takes half the time of copying other messages into it.
        for job, _, _ in bids:
            request.compare.add(key=job.item.key, target=Compare.MOD, mod_revision=job.item.mod_revision)
            count = request.success.add().request_put
            count.key, count.ignore_value, count.prev_kv = job.item.key, True, True
        for job, lease, token in bids:  # A node applies consecutive puts without options in one step.
            claim = request.success.add().request_put
            claim.key, claim.value, claim.lease = self.taken + job.key, token, lease
        return request

    def are_claimed(self, jobs: Iterable[StoredJob]) -> TxnRequest:
        """Check that none of these jobs and none of their claims has changed."""
        request = TxnRequest()
        for job in jobs:
            for area in self.jobs, self.taken:
                request.compare.add(key=area + job.key, target=Compare.MOD, mod_revision=job.item.mod_revision)
        return request

    def write_notes(self, job: StoredJob) -> TxnRequest:
        """Store the notes of a job, if its claim has not changed."""
        is_held = Compare(key=self.taken + job.key, target=Compare.MOD, mod_revision=job.item.mod_revision)
        return TxnRequest(compare=[is_held], success=[_put(self.notes + job.key, bytes(job.notes))])

    def undo_claim(self, job: StoredJob, token: bytes) -> RequestOp:
        """Return the job of a `claim` that might have succeeded. Its lease might have been revoked in the meantime."""
        claim, version = self.taken + job.key, job.item.version + 1
        notes = replace(job.ended(), version=version, earlier=job.notes.earlier - 1)
        writes = [_delete(claim), _put(self.notes + job.key, bytes(notes))]
        if_revoked = RequestOp(request_txn=TxnRequest(compare=[_missing(claim)], success=writes))
        is_ours = Compare(key=claim, target=Compare.VALUE, value=token)
        undo = RequestOp(request_txn=TxnRequest(compare=[is_ours], success=writes, failure=[if_revoked]))
        is_next = Compare(key=job.item.key, target=Compare.VERSION, version=version)
        is_same = requests.created_at(job.item.key, job.item.create_revision)
        return RequestOp(request_txn=TxnRequest(compare=[is_next, is_same], success=[undo]))

    def finish(self, job: StoredJob, claim: QueueEntry | None, builder: TxnBuilder) -> TxnBuilder:
        """Delete a job and apply the writes in `builder` if `claim` still exists, and otherwise read the job's claim.
        Without `claim`, the condition is that no worker has claimed the job since.
        """
        taken = self.taken + job.key
        request = builder._request
        request.usesReserve = True
        request.compare.extend([_unchanged(job.item), _missing(taken)] if claim is None else _held(claim))
        for deletion in self._free_id(job.key):
            # A follow-up job can take over the ID, but a transaction cannot both delete and put its key.
            is_free = _missing(deletion.request_delete_range.key)
            follow_up = next((one.request_txn for one in request.success if is_free in one.request_txn.compare), None)
            if follow_up is None:
                request.success.append(deletion)
            else:
                follow_up.ClearField("compare")
        self._add_finishing(request, job)
        request.failure.append(_get(taken))
        return builder

    def finish_all(self, jobs: Sequence[StoredJob]) -> TxnRequest:
        """Delete claimed jobs, provided that none of their claims has changed."""
        request = TxnRequest()
        for job in jobs:
            taken = self.taken + job.key
            request.compare.add(key=taken, target=Compare.MOD, mod_revision=job.item.mod_revision)
            self._add_finishing(request, job)
            request.success.extend(self._free_id(job.key))
        return request

    def finished_names(self, job: StoredJob) -> list[bytes]:
        """Return the keys that `finish_all` deletes, as `ClaimRequest.finishes`."""
        names = [area + job.key for area in ((TAKEN, JOBS) if job.notes is NO_NOTES else (TAKEN, JOBS, NOTES))]
        return names + [one.request_delete_range.key[len(self.prefix) :] for one in self._free_id(job.key)]

    def release(self, job: StoredJob, notes: Notes) -> TxnRequest:
        """Delete the claim on a job, unless another worker has claimed the job since."""
        writes = [_delete(self.taken + job.key), _put(self.notes + job.key, bytes(notes))]
        return TxnRequest(compare=[_unchanged(job.item)], success=writes)

    def unclaim(self, job: StoredJob, token: bytes) -> TxnRequest:
        """Delete nothing but the claim on a job, if it has this token."""
        is_ours = Compare(key=self.taken + job.key, target=Compare.VALUE, value=token)
        return TxnRequest(compare=[is_ours], success=[_delete(self.taken + job.key)])

    def put_back(self, job: StoredJob, lease: int) -> TxnRequest:
        """Undo the store's claim of a foreign key, which has detached it from its `lease`. The key's version stays above
        1, and it has no notes, so the store does not hand it out again.
        """
        writes = [_delete(self.notes + job.key)]
        if lease:
            writes.append(RequestOp(request_put=PutRequest(key=job.item.key, lease=lease, ignore_value=True)))
        return TxnRequest(compare=[_unchanged(job.item)], success=writes)

    def pause(self, job: StoredJob, notes: Notes, claim: QueueEntry, lease: int) -> TxnRequest:
        """Release a job when `lease` expires."""
        attach = RequestOp(request_put=PutRequest(key=claim.key, lease=lease))
        return TxnRequest(compare=_held(claim), success=[attach, _put(self.notes + job.key, bytes(notes))])

    def postpone(self, job: StoredJob, notes: Notes) -> TxnRequest:
        """Move a job to the delayed jobs, unless another worker has claimed it since. Its place in the queue is then
        that of a job which is added at `notes.due_ns`.
        """
        job_id = id_of(job.key)
        key = _key_with_id(notes.due_ns, job_id)
        puts = [*self._delay(key, job.item.value, _moved(job, notes)), _put(self.ids + job_id, key)]
        return TxnRequest(compare=[_unchanged(job.item)], success=[*self._remove(job.key), *puts])

    def set_aside(self, job: StoredJob, notes: Notes, job_id: bytes) -> TxnRequest:
        """Move a job to the failed jobs, unless another worker has claimed it since. `job_id` is its KEY, or its ID,
        which no failed job may have. The last operation writes the notes, or else reads them.
        """
        is_vacant = [] if job_id == job.key else [_missing(self.failed + job_id)]
        stored = bytes(replace(_moved(job, notes), key=job.key.decode()))
        puts = [_put(self.failed + job_id, job.item.value), _put(self.failed_notes + job_id, stored)]
        return TxnRequest(
            compare=[_unchanged(job.item), *is_vacant],
            success=[*self._remove(job.key), *self._free_id(job.key), *puts],
            failure=[_get(self.failed_notes + job_id)],
        )

    def _is_leftover(self, index: KeyValue) -> list[Compare]:
        return [_unchanged(index), _missing(self.jobs + index.value), _missing(self.delayed + index.value)]

    def _add_finishing(self, request: TxnRequest, job: StoredJob) -> None:
        for area in (self.jobs, self.taken) if job.notes is NO_NOTES else (self.jobs, self.taken, self.notes):
            request.success.add().request_delete_range.key = area + job.key

    def _remove(self, key: bytes) -> list[RequestOp]:
        return [_delete(area + key) for area in (self.jobs, self.taken, self.notes)]

    def _free_id(self, key: bytes) -> list[RequestOp]:
        return [] if (own_id := id_of(key)) == key else [_delete(self.ids + own_id)]

    def _delay(self, key: bytes, value: bytes, notes: Notes) -> list[RequestOp]:
        delayed = b"%b\n%b" % (bytes(notes), value)
        return [_put(self.delayed + key, delayed), _put(self._due_key(notes.due_ns, key), b"%d" % len(delayed))]

    def _due_key(self, due_ns: int, key: bytes) -> bytes:
        return b"%b%016x/%b" % (self.due, due_ns, key)


def new_key(own_id: str | None, due_ns: int) -> bytes:
    """Return the KEY of a new job. A delayed job gets its place in the queue by its due time.

    Raises:
        ConfigError: `own_id` is not allowed.
    """
    at = due_ns or time.time_ns()
    if own_id is None:
        return random_key(at + next(_spacing_ns) if due_ns else at)
    if not (isinstance(own_id, str) and own_id.isprintable() and 0 < len(own_id.encode()) <= ID_BYTES_MAX):
        raise ConfigError(f"id is {own_id!r}; it must be printable text of 1 to {ID_BYTES_MAX} bytes")
    return _key_with_id(at, own_id.encode())


def _key_with_id(at_ns: int, job_id: bytes) -> bytes:
    return b"%016x=%b" % (at_ns, job_id)


def random_key(at_ns: int) -> bytes:
    return b"%016x-%08x" % (at_ns, secrets.randbits(32))


def is_key(name: bytes) -> bool:
    """Return whether a name has the form of a KEY, which is the same in all releases."""
    return _KEY.fullmatch(name) is not None


def shows_foreign(area: bytes, samples: Iterable[RangeResult]) -> bool:
    """Return whether the results of `JobStore.samples` contain a foreign key."""
    return not all(is_key(item.key[len(area) :]) for found in samples for item in found.items)


def id_of(key: bytes) -> bytes:
    """Return the ID of the job with this KEY."""
    return own[1] if (own := _OWN_ID.fullmatch(key)) else key


def key_beyond(first: bytes, last: bytes, times: int) -> bytes | None:
    """Return the KEY that lies `times` their distance after two KEYs; None if they do not begin with a time."""
    if not (_TIME.match(first) and _TIME.match(last)):
        return None
    begin, end = int(first[:16], 16), int(last[:16], 16)
    return b"%016x" % min(end + times * (end - begin) + 1, 2**64 - 1)


def split_delayed(item: KeyValue) -> tuple[Notes, bytes]:
    """Return the notes and the value of a delayed job."""
    notes, _, value = item.value.partition(b"\n")
    return Notes.parse(notes), value


def notes_of(job: KeyValue, stored: KeyValue | None) -> Notes:
    """Return the notes of a job. Notes from before its key was created belong to an earlier job."""
    return NO_NOTES if stored is None or stored.mod_revision < job.create_revision else Notes.parse(stored.value)


def by_key(area: bytes, items: Sequence[KeyValue]) -> dict[bytes, KeyValue]:
    """Return items by the part of their keys that follows the prefix `area`."""
    size = len(area)
    return {item.key[size:]: item for item in items}


def ranges_in(done: TxnResult) -> list[RangeResult]:
    return [found for found in done.responses if isinstance(found, RangeResult)]


def _get(key: bytes) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key))


def _moved(job: StoredJob, notes: Notes) -> Notes:
    """Add the claims that the job's key has counted to the notes, because this key is about to be deleted."""
    return replace(notes, earlier=notes.earlier + job.item.version - 1, version=1)


def _held(claim: QueueEntry) -> list[Compare]:
    return [requests.created_at(claim.key, claim.revision), requests.attached_to(claim.key, claim.lease)]


def _unchanged(item: KeyValue) -> Compare:
    return Compare(key=item.key, target=Compare.MOD, mod_revision=item.mod_revision)


def _missing(key: bytes) -> Compare:
    return requests.created_at(key, 0)


def _put(key: bytes, value: bytes) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value))


def _delete(key: bytes) -> RequestOp:
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key))
