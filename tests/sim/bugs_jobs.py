"""Bugs in the wait for a job, and in the order of several queues. See `known_bugs`."""

from __future__ import annotations

from raftkv.client.scheduling.job_waiting import JobEnd
from raftkv.client.scheduling.queue_order import QueueOrder
from tests.sim.planting import Planter, bug


@bug(0, tier=7)
def a_wait_ends_when_its_job_is_postponed(plant: Planter) -> None:
    find = JobEnd._find

    async def hasty(self, reader):
        was_seen, job = self._sighting, await find(self, reader)
        return None if was_seen and job and job.state == "delayed" else job

    plant(JobEnd, "_find", hasty)


@bug(0, tier=7, seed=15)
def a_worker_stays_with_a_later_queue_that_has_a_backlog(plant: Planter) -> None:
    first_waiting = QueueOrder._first_waiting

    async def without_a_look(self, likely):
        return await first_waiting(self, None) if likely is None else likely

    plant(QueueOrder, "_first_waiting", without_a_look)
