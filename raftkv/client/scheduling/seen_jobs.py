"""The jobs that a client has added or waited for. Only this record shows that a job existed if a restore has lost it."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple

JOBS_MAX: Final = 4096
"""Beyond this number, the oldest job is dropped. A wait for it then depends on the store's history."""


class Sighting(NamedTuple):
    """A key of an unfinished job has existed at a revision.

    `timeline` identifies the store's history since its last restore (`raftkv.net.timelines`); 0: unknown.
    """

    key: bytes
    revision: int
    timeline: int


class SeenJobs:
    """The last sighting of each job, by the name of its queue and its ID. Any thread may use it."""

    def __init__(self) -> None:
        self._sightings: OrderedDict[tuple[bytes, str], Sighting] = OrderedDict()

    def get(self, queue: bytes, job_id: str) -> Sighting | None:
        return self._sightings.get((queue, job_id))

    def note(self, queue: bytes, job_id: str, sighting: Sighting) -> None:
        self._sightings[queue, job_id] = sighting
        if len(self._sightings) > JOBS_MAX:
            self._sightings.popitem(last=False)
