"""The parts of a job queue that the store knows. Each follows the queue's name and a slash, and is followed by the KEY
of a job. `raftkv.client.scheduling.job_store` describes all keys. The names of queues and schedules are recognized
here, too.

A *schedule* is the stored state of a periodic job. A job's *notes* record its earlier attempts. A queue's *backlog*
consists of its unfinished jobs. A *namespace* is a prefix that a client puts before all its keys.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

JOBS: Final = b"jobs/"
TAKEN: Final = b"taken/"
NOTES: Final = b"jobs.notes/"
DUE: Final = b"jobs.due/"
FAILED_NOTES: Final = b"failed.notes/"
_DUE_TIME: Final = re.compile(rb"[0-9a-f]{16}")
_JOB: Final = re.compile(
    rb"/(?:(?P<unfinished>jobs/|jobs\.delayed/)|failed/)[0-9a-f]{16}(?:-[0-9a-f]{8}\Z|=)|/failed\.notes/"
)
"""Follows the name of a queue. A failed job with an ID of the user's choice is recognized by its notes."""
_AFTER_TIMES: Final = b"g"
SCHEDULE_PREFIXES: Final = (b"raftkv-schedules/", b"schedules/")
"""The records of all schedules, and the schedules with default names: see `raftkv.client.scheduling.registry`."""
_RECORDS: Final = b"/" + SCHEDULE_PREFIXES[0]


def due_ns_of(name: bytes) -> int:
    """Return the time in a name below `DUE`; 0 if it has none."""
    return int(found[0], 16) if (found := _DUE_TIME.match(name)) else 0


def queues_in(keys: Sequence[bytes]) -> tuple[list[bytes], bytes]:
    """Return the queue of each job among sorted keys. If they end within a backlog, also return the key that follows it;
    otherwise an empty key.
    """
    joined = b"".join(keys)
    if b"/jobs" not in joined and b"/failed" not in joined:
        return [], b""
    found = list(map(_JOB.search, keys))
    last = found[-1]
    following = last.string[: last.end("unfinished")] + _AFTER_TIMES if last and last["unfinished"] else b""
    return [one.string[: one.start()] for one in found if one], following


def failing_queues_in(keys: Sequence[bytes]) -> list[bytes]:
    """Return the queue of each failed job among these keys."""
    found = (_JOB.search(key) for key in keys if b"/failed" in key)
    return [one.string[: one.start()] for one in found if one and not one["unfinished"]]


def namespaces_in(keys: Sequence[bytes]) -> set[bytes]:
    """Return the namespaces that have the record of a schedule among these keys."""
    if _RECORDS not in b"".join(keys):
        return set()
    return {key[: at + 1] for key in keys if (at := key.find(_RECORDS)) >= 0}


def schedule_areas(namespaces: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the prefixes to search for schedules, each after its namespace. In a namespace, all have a record."""
    outside = [(b"", prefix) for prefix in SCHEDULE_PREFIXES]
    return outside + [(namespace, namespace + SCHEDULE_PREFIXES[0]) for namespace in sorted(namespaces)]


def schedule_of(namespace: bytes, key: bytes, lease: int) -> bytes | None:
    """Return the schedule that a key in one of `schedule_areas` might stand for; None for a process's key."""
    return None if lease else namespace + key.removeprefix(namespace + SCHEDULE_PREFIXES[0])
