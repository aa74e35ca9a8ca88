"""The current client completes the jobs and runs that a killed worker of a release has left behind."""

from __future__ import annotations

import contextlib
import sys
from datetime import UTC, datetime, timedelta

import pytest

import raftkv
from tests.support import wait_for
from tests.versions.clusters import DEADLINE_S, connect, endpoints_of, kill_and_start_with
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version, wait_until_ready

pytestmark = pytest.mark.long


def test_waiting_claimed_and_failed_jobs_of_a_release_are_done_exactly_once(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released, nodes=1)
    with released.run("leave_jobs.py", endpoints_of(cluster)) as worker:
        wait_until_ready(worker)
    kill_and_start_with(cluster, today)

    with connect(cluster) as kv:
        queue = kv.queue("mails", ttl=int(DEADLINE_S))
        ((failed_id, failed),) = queue.failed().items()
        assert (failed.text, queue.count()) == ("failed", 3)
        assert queue.retry(failed_id)
        while queue.count():
            job = queue.get(timeout=DEADLINE_S)
            job.done(kv.op.put(f"sent/{job.text}", str(job.attempt)))

        sent = list(kv.range(prefix="sent/"))
        attempts = {item.name.removeprefix("sent/"): int(item.text) for item in sent}
        assert attempts == {"done": 1, "waiting": 1, "claimed": 2, "postponed": 2, "failed": 1}
        assert {item.version for item in sent} == {1}
        assert kv.count(prefix="mails/") == 0


def test_workers_of_a_release_and_of_today_share_a_queue(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(today, nodes=1)
    with connect(cluster) as kv:
        queue = kv.queue("mails", ttl=int(DEADLINE_S))
        queue.put("failed once")
        failing = queue.get(timeout=DEADLINE_S)
        queue.put("stopped six times")
        for _ in range(6):
            with contextlib.suppress(SystemExit), queue.get(timeout=DEADLINE_S):
                sys.exit()
        failing.fail()

        with released.run("do_jobs.py", endpoints_of(cluster)) as old:
            wait_until_ready(old)
            wait_for(lambda: queue.count() == 0, "the old worker's jobs")
            with today.run("do_jobs.py", endpoints_of(cluster)) as new:
                wait_until_ready(new)
                for first in range(0, 300, 50):
                    kv.txn().then(*(queue.adding(first + one, delay=one % 2 / 100) for one in range(50))).commit()
                wait_for(lambda: kv.count(prefix="mails/") == 0, "an empty queue")

        sent = list(kv.range(prefix="sent/"))
        assert (len(sent), {item.version for item in sent}) == (302, {1})
        assert kv.require("sent/failed once").text == "2"


def test_workers_of_a_release_and_of_today_share_postponed_jobs(released, today, start_cluster):
    cluster = start_cluster(today, nodes=1)
    with connect(cluster) as kv:
        queue = kv.queue("mails", ttl=int(DEADLINE_S))
        ids = {"first": queue.put("first")}
        queue.get(timeout=DEADLINE_S).postpone(0)

        with released.run("postpone_jobs.py", endpoints_of(cluster)) as old:
            wait_until_ready(old)
            wait_for(lambda: kv.count(prefix="mails/") == 0, "the old worker's job")
            with today.run("postpone_jobs.py", endpoints_of(cluster)) as new:
                wait_until_ready(new)
                ids |= {str(one): queue.put(one, id=f"mail/{one}" if one % 2 else None) for one in range(60)}
                wait_for(lambda: kv.count(prefix="mails/") == 0, "an empty queue")

        sent = list(kv.range(prefix="sent/"))
        assert {item.name.removeprefix("sent/"): item.text for item in sent} == ids
        assert {item.version for item in sent} == {1}


def test_a_schedule_of_a_release_continues_with_its_interrupted_run_and_does_every_period_once(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released, nodes=1)
    with released.run("leave_a_run.py", endpoints_of(cluster)) as worker:
        wait_until_ready(worker)
    kill_and_start_with(cluster, today)

    def tick(run: raftkv.Run) -> None:
        run.done(kv.op.put(f"runs/{run.at.timestamp():.0f}", str(run.attempt)))

    with connect(cluster) as kv:
        with kv.every(1, tick, name="ticks", missed="all"):
            wait_for(lambda: kv.count(prefix="runs/") >= 6, "six runs")
        runs = list(kv.range(prefix="runs/"))

    periods = [int(run.name.removeprefix("runs/")) for run in runs]
    assert periods == list(range(periods[0], periods[0] + len(runs)))
    assert {run.version for run in runs} == {1}
    assert int(runs[2].text) > 1, "the interrupted run is repeated"


def test_delayed_jobs_of_a_release_keep_their_times_and_their_ids(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released, nodes=1)
    with released.run("leave_delayed_jobs.py", endpoints_of(cluster)) as worker:
        wait_until_ready(worker)
    kill_and_start_with(cluster, today)

    with connect(cluster) as kv:
        queue = kv.queue("mails", ttl=int(DEADLINE_S))
        queue.put("a duplicate", id="distant")
        for _ in range(3):
            job = queue.get(timeout=DEADLINE_S)
            job.done(kv.op.put(f"sent/{job.text}", ""))

        sent = [item.name.removeprefix("sent/") for item in kv.range(prefix="sent/")]
        assert sent == ["soon", "soon, from a transaction", "soon, with an ID"]
        assert queue.counts() == {"waiting": 0, "running": 0, "delayed": 2, "failed": 0}
        distant, paused = queue.find("distant"), queue.find("paused")
        assert (distant.text, distant.due_at) == ("in 2100", datetime(2100, 1, 1, tzinfo=UTC))
        assert (paused.attempts, paused.error) == (1, "no such customer")
        assert paused.due_at > datetime.now(UTC) + timedelta(hours=12)
        assert [queue.delete("distant"), queue.delete("paused"), kv.count(prefix="mails/")] == [True, True, 0]
