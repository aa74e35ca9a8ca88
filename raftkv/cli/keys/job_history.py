"""Reads from the history of a queue's keys what has happened to its jobs.

The transactions of `raftkv.client.scheduling.job_store` are recognized by the order of their changes:

| in one revision | meaning |
|---|---|
| a job is deleted, and then one with its ID is created | it was postponed, has failed, or has become due |
| a job is created, and then a failed one with its ID is deleted | it was retried |
| each other job is deleted right before or after a worker's claim | they are finished. A follow-up job comes first |
| any other deletion | somebody has deleted jobs, perhaps the whole queue |

That module also defines a job's KEY, ID, notes and claim. An *area* is a folder of a queue's keys, such as `failed`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from raftkv.cli.keys.work import Work
from raftkv.cli.past_changes import changes_of_range
from raftkv.client.scheduling.job_store import id_of
from raftkv.net.caller import Caller
from raftkv.pb.mvcc_pb2 import KeyValue

AREAS_WITH_VALUES: Final = (b"jobs", b"jobs.delayed", b"failed")
"""Each job is in exactly one of these areas of its queue."""


class Step(NamedTuple):
    """A change of one job.

    Attributes:
        old, new: its KEY, or its ID among the failed jobs; empty before it was added, and after its end.
        is_arrival: whether it was added in a revision that has deleted no job, as by an import.
    """

    revision: int
    old: bytes
    new: bytes
    is_finished: bool = False
    is_arrival: bool = False


def is_job_itself(key: bytes, work: Work) -> bool:
    """Return whether a key has the value of a job, unlike its notes, its ID or its claim."""
    return any(key == work.queue + area + b"/" + work.name for area in AREAS_WITH_VALUES)


def steps_of(caller: Caller, queue: bytes) -> Iterator[Step]:
    """Yield the steps since the last compaction. `queue` is its prefix, with the slash."""
    paused: set[bytes] = set()
    changes = changes_of_range(caller, queue + b"failed/", queue + b"taken0")  # Up to the end of `taken/`.
    for revision, together in groupby(changes, key=attrgetter("mod_revision")):
        yield from _steps_at(revision, queue, together, paused)


def _steps_at(revision: int, queue: bytes, changes: Iterable[KeyValue], paused: set[bytes]) -> Iterator[Step]:
    """`paused` has the jobs whose claim is only the pause after a failure, and is kept up to date."""
    created: dict[bytes, int] = {}  # With the positions of the changes.
    unclaimed: dict[bytes, int] = {}
    deleted: list[tuple[int, bytes, bytes]] = []
    for position, change in enumerate(changes):
        area, _, name = change.key[len(queue) :].partition(b"/")
        if area in AREAS_WITH_VALUES and change.version == 1:
            created[name] = position
        elif area in AREAS_WITH_VALUES and change.version == 0:
            deleted.append((position, area, name))
        elif area == b"taken" and change.version > 1 and not change.value:
            paused.add(name)
        elif area == b"taken" and name in paused:
            paused.remove(name)
        elif area == b"taken" and change.version == 0:
            unclaimed[name] = position
    successors = {id_of(name): name for name in created}
    ended: dict[bytes, int] = {}
    for position, area, name in deleted:
        successor = successors.get(id_of(name), b"")
        if successor in created and (area != b"jobs" or created[successor] > position):
            del created[successor]
            yield Step(revision, name, successor)
        else:
            ended[name] = position
    is_by_worker = all(unclaimed.get(name) in (position - 1, position + 1) for name, position in ended.items())
    yield from (Step(revision, name, b"", is_finished=is_by_worker) for name in ended)
    yield from (Step(revision, b"", name, is_arrival=not deleted) for name in created)
