"""The metrics of queues and schedules.

docs/glossary.md explains *namespace*.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import raftkv
from raftkv.client.scheduling.periods import RunState
from raftkv.client.scheduling.registry import PREFIX, Registration
from raftkv.server.metrics.application import LABELLED_MAX, SURVEYED_MAX
from tests.server.gateway.http import Http
from tests.server.metrics.test_metrics import samples_of, value
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long
HOUR_S = 3600


@contextmanager
def node(directory: Path, *flags: str) -> Iterator[tuple[raftkv.Client, Http]]:
    with servers_in(directory) as servers:
        endpoint = servers.start(*flags).ready().endpoint
        with raftkv.connect(endpoint, timeout=WAIT_S) as kv:
            yield kv, Http(f"http://{endpoint}")


def series(http: Http, name: str) -> dict[tuple[str, ...], float]:
    """Return the values of a metric by the values of their labels."""
    found = samples_of(http).items()
    return {tuple(text for _, text in sorted(labels)): number for (of, labels), number in found if of == name}


def add_old_job(kv: raftkv.Client, queue: str) -> None:
    kv.put(f"{queue}/jobs/{time.time_ns() - HOUR_S * 10**9:016x}-00000000", "old")


def add_schedule(kv: raftkv.Client, name: str, period: str, at: int) -> None:
    kv.put(PREFIX + name, bytes(Registration(function="app.job", period=period)))
    kv.put(name, bytes(RunState(at, 1, True, 1)))


def test_metrics_describe_each_queue_and_schedule_by_name(tmp_path: Path) -> None:
    with node(tmp_path, "--metrics-names") as (kv, http):
        kv.put_many({f"cache/{number}": "" for number in range(3000)})
        mails, name = kv.queue('shop/"mails"\n', attempts=1), 'shop/"mails"\n'
        for _ in range(2):
            mails.put("hello")
        with mails.get(timeout=WAIT_S):
            raise ConnectionError
        running = mails.get(timeout=WAIT_S)
        mails.put("later", delay=HOUR_S)
        add_old_job(kv, "idle")
        add_schedule(kv, "nightly", "0 3 * * *", 3 * HOUR_S)

        wait_for(lambda: series(http, "raftkv_schedule_overdue_seconds"))

        jobs = {state: count for (queue, state), count in series(http, "raftkv_queue_jobs").items() if queue == name}
        assert jobs == mails.counts() == {"waiting": 0, "running": 1, "delayed": 1, "failed": 1}
        assert value(http, "raftkv_queue_oldest_waiting_seconds", queue="idle") == pytest.approx(HOUR_S, abs=120)
        assert series(http, "raftkv_schedule_last_success_timestamp_seconds") == {("nightly",): 3 * HOUR_S}
        overdue_s = value(http, "raftkv_schedule_overdue_seconds", schedule="nightly")
        assert overdue_s == pytest.approx(time.time() - 27 * HOUR_S, abs=120)
        running.done()


def test_metrics_find_the_queues_and_schedules_of_a_namespace(tmp_path: Path) -> None:
    with node(tmp_path, "--metrics-names") as (kv, http), raftkv.connect(kv.endpoints, namespace="a/shop/") as shop:
        add_old_job(shop, "mails")
        add_schedule(shop, "schedules/report", "1h", HOUR_S)
        add_schedule(kv, "a/shop/moved", "30000d", HOUR_S)
        add_schedule(shop, "moved", "1h", HOUR_S)

        wait_for(lambda: series(http, "raftkv_schedule_overdue_seconds"))

        overdue = {name for (name,), seconds in series(http, "raftkv_schedule_overdue_seconds").items() if seconds}
        assert overdue == {"a/shop/schedules/report", "a/shop/moved"}
        assert value(http, "raftkv_queue_jobs", queue="a/shop/mails", state="waiting") == 1


def test_without_the_flag_metrics_have_no_names_but_show_one_unattended_queue(tmp_path: Path) -> None:
    with node(tmp_path) as (kv, http):
        add_old_job(kv, "secret-busy")
        add_old_job(kv, "secret-idle")
        running = kv.queue("secret-busy").get(timeout=WAIT_S)
        add_schedule(kv, "secret-report", "1h", 0)
        kv.put_many({f"broken/jobs.due/0{'x' * 15}/a": "", f"broken/jobs/{'0' * 16}=a": "", "schedules/x": "[]"})
        kv.put(PREFIX + "odd", '{"function": 1, "period": "1h", "ttl": "x"}')
        kv.put("odd", bytes(RunState(0, 1, True, 1)))
        before = value(http, "etcd_mvcc_txn_total")

        wait_for(lambda: series(http, "raftkv_schedule_overdue_seconds"))

        assert "secret" not in http.get("/metrics").text
        assert [value(http, "raftkv_queue_jobs", queue="", state=state) for state in ("waiting", "running")] == [1, 1]
        assert value(http, "raftkv_queue_unattended_seconds", queue="") >= HOUR_S
        assert value(http, "etcd_mvcc_txn_total") == before
        running.done()


def test_the_number_of_series_is_bounded_and_a_truncation_is_reported(tmp_path: Path) -> None:
    with node(tmp_path, "--metrics-names") as (kv, http):
        kv.put_many({f"q{number}/failed.notes/a": "{}" for number in range(SURVEYED_MAX + 1)})
        kv.put_many({f"q{number}/failed/a": "" for number in range(SURVEYED_MAX + 1)})

        wait_for(lambda: series(http, "raftkv_queue_jobs"))

        failed = {queue: count for (queue, state), count in series(http, "raftkv_queue_jobs").items() if count}
        assert (len(failed), sum(failed.values())) == (LABELLED_MAX + 1, SURVEYED_MAX)
        assert series(http, "raftkv_application_truncated") == {("queues",): 1, ("schedules",): 0}


def test_an_empty_queue_keeps_its_series_even_if_no_scrape_has_seen_a_job(tmp_path):
    with node(tmp_path, "--metrics-names") as (kv, http):
        kv.queue("quick").put("hello")
        kv.queue("quick").get(timeout=WAIT_S).done()
        add_old_job(kv, "emptied")
        wait_for(lambda: series(http, "raftkv_queue_jobs").get(("emptied", "waiting")) == 1)

        kv.delete(prefix="emptied/")
        add_old_job(kv, "later")
        wait_for(lambda: ("later",) in series(http, "raftkv_queue_oldest_waiting_seconds"))

        jobs = series(http, "raftkv_queue_jobs")
        assert [jobs["quick", "waiting"], jobs["emptied", "waiting"]] == [0, 0]


def test_empty_queues_give_their_labels_to_queues_with_jobs(tmp_path):
    with node(tmp_path, "--metrics-names") as (kv, http):
        kv.put_many({f"old{number}/failed/a": "" for number in range(LABELLED_MAX)})
        kv.put_many({f"old{number}/failed.notes/a": "{}" for number in range(LABELLED_MAX)})
        wait_for(lambda: len(series(http, "raftkv_queue_oldest_waiting_seconds")) == LABELLED_MAX + 1)

        kv.delete(prefix="old")
        add_old_job(kv, "urgent")

        wait_for(lambda: ("urgent",) in series(http, "raftkv_queue_oldest_waiting_seconds"), timeout_s=3 * WAIT_S)
        assert len(series(http, "raftkv_queue_oldest_waiting_seconds")) == LABELLED_MAX + 1


def test_the_running_time_of_a_job_grows_until_it_is_done(tmp_path):
    with node(tmp_path) as (kv, http):
        queue = kv.queue("mails")
        queue.put_many(["first", "second"])
        first = queue.get(timeout=WAIT_S)

        def running_s():
            return series(http, "raftkv_queue_longest_running_seconds").get(("",), 0)

        wait_for(lambda: running_s() > 0.5)
        first.done()
        queue.get(timeout=WAIT_S).done()

        wait_for(lambda: running_s() == 0)
