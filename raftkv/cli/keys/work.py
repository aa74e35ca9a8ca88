"""Recognizes *work*: the keys of queues and schedules. Any other key is a *setting*.

Unlike a setting, work runs again if an old copy is written back. Queues and schedules are not registered, so the form
of a key and its value decide. `ci/jobs/build` has no job's KEY, and is a setting.
`raftkv.client.scheduling` describes the keys, in `job_store` (a job's KEY, ID, notes and claim), `every` and
`registry`. An *area* is a folder of a queue's keys, such as `jobs` or `failed`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.pb.job_keys import FAILED_NOTES, SCHEDULE_PREFIXES

_KEY: Final = rb"[0-9a-f]{16}(?:-[0-9a-f]{8}|=.+)"
_JOB: Final = re.compile(rb"/(?:jobs|taken|failed|jobs\.(?:notes|delayed|due/[0-9a-f]{16}))/(%b)\Z" % _KEY)
_CLAIMABLE: Final = re.compile(rb"/jobs/%b\Z" % _KEY)
_ID: Final = re.compile(rb"/jobs\.ids/(.+)\Z")
_FAILED: Final = re.compile(rb"/failed(?=/(.+)\Z)")
_FAILED_NOTES: Final = re.compile(rb"/failed\.notes/(.+)\Z")
_KEY_IN_NOTES: Final = re.compile(rb'\{.*"key":"[0-9a-f]{16}[-=]')
_ANY_AREA: Final = re.compile(rb"/(?:jobs|taken|failed)[./]")
RUN_STATE: Final = re.compile(
    rb'\{"at": "(?P<at>[0-9T:-]+)Z", "attempt": \d+, "done": (?P<done>true|false), "token": \d+'
)
_OF_SCHEDULES: Final = (b'{"at": "', b'{"function": "')
NOTES_KEPT_MAX: Final = 100_000
"""Further notes of failed jobs are not remembered, but looked up."""


class Work(NamedTuple):
    """The job or schedule to which a key belongs.

    Attributes:
        queue: the prefix of the job's queue, with its slash; empty for a schedule.
        name: the KEY of a job, the ID of a failed job, or the key of a schedule's state or record.
    """

    queue: bytes
    name: bytes


class Recognizer:
    """Recognizes work among keys that arrive in sorted order.

    A failed job with an ID of the user's choice looks like a setting, except that it has notes. They precede it.
    `read` returns the value of notes that have not arrived, or an empty one. Without it, all notes must arrive.
    """

    def __init__(self, read: Callable[[bytes], bytes] | None = None) -> None:
        self._read = read
        self._notes: set[bytes] = set()

    def work_of(self, key: bytes, value: bytes) -> Work | None:
        """Return None for a setting."""
        if _ANY_AREA.search(key) and (job := self._job_of(key, value)):
            return job
        if not value.startswith(_OF_SCHEDULES):
            return None
        is_record = SCHEDULE_PREFIXES[0] in key and b'"period": ' in value
        return Work(b"", key) if is_record or RUN_STATE.match(value) else None

    def _job_of(self, key: bytes, value: bytes) -> Work | None:
        if (found := _FAILED_NOTES.search(key)) and _KEY_IN_NOTES.match(value):
            if self._read is None or len(self._notes) < NOTES_KEPT_MAX:
                self._notes.add(key)
            return Work(_queue_before(found), found[1])
        if (found := _ID.search(key)) and re.fullmatch(rb"[0-9a-f]{16}=", value.removesuffix(found[1])):
            return Work(_queue_before(found), value)
        if found := _JOB.search(key):
            return Work(_queue_before(found), found[1])
        for found in _FAILED.finditer(key):
            notes = _queue_before(found) + FAILED_NOTES + found[1]
            if notes in self._notes or (self._read is not None and _KEY_IN_NOTES.match(self._read(notes))):
                return Work(_queue_before(found), found[1])
        return None


def is_claimable(key: bytes) -> bool:
    """Return whether a key has the value of a job that waits or runs."""
    return _CLAIMABLE.search(key) is not None


def _queue_before(area: re.Match[bytes]) -> bytes:
    return area.string[: area.start() + 1]
