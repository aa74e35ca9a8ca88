"""A few rounds of `machine_kills.py`, which also measures delays.

It kills the processes that run a periodic job and a job queue.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.client.scheduling.machine_kills import run_through_kills

pytestmark = pytest.mark.long

KILLS = 3


def test_every_period_and_every_job_is_done_once_although_machines_are_killed() -> None:
    with LocalCluster.temporary(nodes=3) as cluster:
        cluster.up()
        runs = run_through_kills(cluster, kills=KILLS, seed=1)

    assert (runs.missed, runs.repeated, runs.jobs_lost, runs.jobs_repeated) == (0, 0, 0, 0)
