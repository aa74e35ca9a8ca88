"""Delays, IDs, attempts, time limits and the listing of jobs, on etcd and on raftkv.

A worker *claims* a job with a key on its lease. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import sys
import threading
import uuid
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import raftkv
import raftkv.aio
import raftkv.testing
from raftkv.client.coordination import lease_calls, loop_tasks
from raftkv.client.operation import TXN
from raftkv.client.scheduling.job_orders import CLAIM
from raftkv.client.scheduling.job_store import DIED
from raftkv.client.scheduling.leading import this_process
from raftkv.client.transport.engine import Engine
from tests.support import WAIT_S, free_port, wait_for

pytestmark = pytest.mark.usefixtures("patient_leaving")


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def found(queue: raftkv.JobQueue, job_id: str) -> raftkv.JobInfo:
    job = queue.find(job_id)
    assert job is not None
    return job


@pytest.mark.long
def test_a_delayed_job_begins_after_its_delay(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    tomorrow = queue.put("tomorrow", delay=timedelta(days=1))
    due_at = datetime.now(UTC) + timedelta(seconds=0.2)
    queue.put("soon\n", at=due_at)

    with queue.get(timeout=WAIT_S) as job:
        began_at = datetime.now(UTC)

    assert (job.text, job.attempt, began_at >= due_at) == ("soon\n", 1, True)
    assert (queue.count(), found(queue, tomorrow).state) == (1, "delayed")
    assert queue.delete(tomorrow)
    assert kv.count(prefix=name) == 0


@pytest.mark.long
def test_a_job_whose_delay_has_passed_is_waiting_even_without_a_worker(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name, pauses="1m", time_limit="5m")
    queue.put("", id="later", delay="2h")
    queue.put("", id="due", delay=0.001)

    wait_for(lambda: found(queue, "due").state == "waiting", "the end of the delay")

    assert queue.counts() == {"waiting": 1, "running": 0, "delayed": 1, "failed": 0}
    assert [job.id for job in (*queue.jobs("waiting"), *queue.jobs("delayed"))] == ["due", "later"]
    assert not queue.delete("due", state="delayed")
    assert queue.delete("due", state="waiting")


@pytest.mark.long
async def test_an_idle_worker_gets_a_job_that_is_added_with_a_delay(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        waiting = asyncio.create_task(queue.get(timeout=WAIT_S))
        for _ in range(5):  # The worker reads the queue during these requests.
            await queue.count()

        await kv.txn().then(queue.adding("soon", delay=0.05)).commit()

        assert (await waiting).text == "soon"


@pytest.mark.long
def test_more_delayed_jobs_than_fit_into_a_page_become_due_at_once(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    kv.txn().then(*(queue.adding(number, delay=0.001) for number in range(70))).commit()

    jobs = [queue.get(timeout=WAIT_S) for _ in range(70)]

    assert sorted(int(job.text) for job in jobs) == list(range(70))


@pytest.mark.long
@pytest.mark.parametrize("delay", [None, 0.01])
def test_an_id_prevents_duplicates_until_its_job_is_done(kv: raftkv.Client, name: str, delay: float | None) -> None:
    queue = kv.queue(name)
    assert queue.put("first", id="order/7", delay=delay) == queue.put("while waiting", id="order/7") == "order/7"

    with queue.get(timeout=WAIT_S) as job:
        kv.txn().then(queue.adding("while running", id="order/7")).commit()

    assert (job.id, job.text, kv.count(prefix=name)) == ("order/7", "first", 0)
    queue.put("afterwards", id="order/7")
    assert found(queue, "order/7").text == "afterwards"


@pytest.mark.long
def test_jobs_with_ids_keep_their_order(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    added = [queue.put("", id="z"), queue.put(""), queue.put("", id="0")]

    assert [queue.get(timeout=WAIT_S).id for _ in added] == added


@pytest.mark.long
def test_a_follow_up_job_can_have_the_id_of_its_job(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    queue.put("first", id="poll")

    queue.get(timeout=WAIT_S).done(queue.adding("second", id="poll", delay=60))
    queue.put("third", id="poll")

    assert [job.text for job in queue.jobs()] == ["second"]


@pytest.mark.long
def test_leftover_keys_in_older_data_block_nothing(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name, pauses=0)
    queue.put("first", id="sync")
    queue.get(timeout=WAIT_S).fail()
    kv.delete(prefix=f"{name}/jobs/")  # The notes and the ID stay.

    queue.put("second", id="sync")
    job = queue.get(timeout=WAIT_S)
    job.done()

    assert (job.text, job.attempt, sum(queue.counts().values())) == ("second", 1, 0)


@pytest.mark.long
def test_a_job_with_leftover_notes_has_no_earlier_attempts(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name, pauses=0)
    job_id = queue.put("report")
    for _ in range(2):
        with pytest.raises(SystemExit), queue.get(timeout=WAIT_S) as job:
            sys.exit()
    kv.delete(job.item.key)
    kv.put(job.item.key, job.value)

    assert kv.queue(name, attempts=1).get(timeout=WAIT_S).is_last_attempt
    assert found(queue, job_id).attempts == 1


@pytest.mark.long
def test_a_failed_job_is_kept_when_another_job_with_its_id_fails(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    for text in ("first", "second"):
        queue.put(text, id="sync")
        queue.get(timeout=WAIT_S).fail(text, retry=False)

    failed = {job.text: job for job in queue.jobs("failed")}

    assert (failed["first"].id, failed["first"].error, failed["second"].error) == ("sync", "first", "second")
    assert queue.retry(failed["second"].id)
    job = queue.get(timeout=WAIT_S)
    assert (job.id, job.text, list(queue.failed())) == ("sync", "second", ["sync"])


@pytest.mark.long
@pytest.mark.parametrize(("attempts", "pauses"), [(1, 60), (7, 0), (3, [0, timedelta(milliseconds=10)])])
def test_a_failed_job_has_its_error_time_and_worker(kv: raftkv.Client, name: str, attempts: int, pauses: Any) -> None:
    queue = kv.queue(name, attempts=attempts, pauses=pauses)
    queue.put("mail", id="ann")
    seen = []

    for _ in range(attempts):
        with queue.get(timeout=WAIT_S) as job:
            seen.append((job.attempt, job.is_last_attempt))
            raise ConnectionError(job.attempt)

    failed = queue.failed()["ann"]
    assert seen == [(number, number == attempts) for number in range(1, attempts + 1)]
    assert (failed.text, failed.attempts, failed.error) == ("mail", attempts, f"ConnectionError({attempts})")
    assert "raise ConnectionError" in str(failed.traceback)
    assert str(failed.worker).endswith(f":{os.getpid()}")
    assert failed.failed_at is not None
    assert queue.retry("ann")
    queue.get(timeout=WAIT_S).done()
    assert kv.count(prefix=name) == 0


@pytest.mark.long
def test_a_job_whose_worker_died_in_the_last_attempt_names_this_worker(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name, attempts=1)
    job_id = queue.put("crash")
    queue.put("fine")
    with raftkv.connect(kv.endpoints) as dead:
        dead.queue(name, attempts=1).get(timeout=WAIT_S)

    assert queue.get(timeout=WAIT_S).text == "fine"

    failed = found(queue, job_id)
    assert (failed.state, failed.error, failed.failed_at is None) == ("failed", DIED, False)
    assert str(failed.worker).endswith(f":{os.getpid()}")


@pytest.mark.long
def test_closing_a_client_warns_about_its_unfinished_jobs(
    node: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with raftkv.connect(node) as kv:
        queue = kv.queue(name, attempts=1)
        for job_id in ("done", "failed", "forgotten"):
            queue.put("", id=job_id)
        queue.get(timeout=WAIT_S).done()
        queue.get(timeout=WAIT_S).fail()
        queue.get(timeout=WAIT_S)

    assert f"unfinished jobs of '{name}' (1, such as forgotten)" in caplog.text


@pytest.mark.long
def test_a_worker_without_a_server_warns_through_the_logger_of_jobs(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python prints this logger's warnings even if logging is not configured."""
    monkeypatch.setattr(loop_tasks, "ATTEMPT_MAX_S", 0.05)
    with raftkv.connect(f"127.0.0.1:{free_port()}") as kv:
        queue = kv.queue("mails")
        worker = threading.Thread(target=list, args=(queue,))
        worker.start()

        wait_for(
            lambda: any(
                one.name == "raftkv.jobs" and "waits for a server" in one.getMessage() for one in caplog.records
            )
        )

        queue.stop()
        worker.join()


@pytest.mark.long
def test_an_orderly_stop_does_not_use_up_the_only_attempt(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name, attempts=1)
    queue.put("report")

    with pytest.raises(SystemExit), queue.get(timeout=WAIT_S):
        sys.exit()

    assert queue.get(timeout=WAIT_S).is_last_attempt


@pytest.mark.long
def test_a_failed_job_is_not_retried_beside_a_new_job_with_its_id(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    queue.put("first", id="sync")
    queue.get(timeout=WAIT_S).fail("no such user", retry=False)
    queue.put("second", id="sync")

    assert not queue.retry("sync")
    assert [(job.state, job.text) for job in queue.jobs()] == [("waiting", "second"), ("failed", "first")]


@pytest.mark.long
def test_jobs_are_counted_listed_and_deleted_in_every_state(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    for job_id in ("failed", "paused", "postponed", "running", "waiting"):
        queue.put(job_id, id=job_id)
    queue.get(timeout=WAIT_S).fail(retry=False)
    queue.get(timeout=WAIT_S).fail(pause=8)
    queue.get(timeout=WAIT_S).fail(pause=timedelta(hours=1))
    queue.get(timeout=WAIT_S)

    assert queue.counts() == {"waiting": 1, "running": 1, "delayed": 2, "failed": 1}
    assert {state: [job.text for job in queue.jobs(state)] for state in queue.counts()} == {
        "waiting": ["waiting"],
        "running": ["running"],
        "delayed": ["paused", "postponed"],
        "failed": ["failed"],
    }
    assert all(job == queue.find(job.id) and queue.delete(job.id) for job in list(queue.jobs()))
    assert (kv.count(prefix=name), queue.find("waiting"), queue.delete("waiting")) == (0, None, False)


@pytest.mark.long
def test_a_job_is_lost_when_its_claim_is_deleted(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    queue.put("render")
    job = queue.get(timeout=WAIT_S)

    kv.delete(prefix=f"{name}/taken/")

    assert job.lost.wait(WAIT_S)
    with pytest.raises(raftkv.LeaseLost, match="its claim was deleted"):
        job.require()
    with pytest.raises(raftkv.LeaseLost, match="nothing was written"):
        job.done()


@pytest.mark.long
def test_a_job_that_outlasts_its_lease_can_finish_if_no_other_worker_took_it(node: str, name: str) -> None:
    with raftkv.connect(node) as kv:
        queue = kv.queue(name, ttl=2)
        queue.put("compute")
        job = queue.get(timeout=WAIT_S)
        lease = next(iter(kv.range(prefix=f"{name}/taken/"))).lease
        kv._sender.runner.perform(lease_calls.revoke(lease), WAIT_S)
        wait_for(lambda: job.lost.is_set() and "lease" in error_of(job), "the loss of the lease")

        job.done()

        assert kv.count(prefix=name) == 0


def error_of(job: raftkv.Job) -> str:
    with pytest.raises(raftkv.LeaseLost) as raised:
        job.require()
    return str(raised.value)


@pytest.mark.long
def test_a_thread_loses_its_job_at_the_time_limit(
    kv: raftkv.Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    queue = kv.queue(name, time_limit=2, pauses=0)  # The thread must have received the job by then.
    job_id = queue.put("hang")
    job = queue.get(timeout=WAIT_S)

    assert kv.queue(name).get(timeout=WAIT_S).attempt == 2

    assert job.lost.is_set()
    assert found(queue, job_id).error == "the time limit of 2 s has passed"
    assert "its thread cannot be interrupted" in caplog.text
    with pytest.raises(raftkv.LeaseLost, match="time limit"):
        job.done()


@pytest.mark.long
async def test_a_block_is_cancelled_at_the_time_limit(endpoint: str, name: str) -> None:
    async with asyncio.timeout(WAIT_S), raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name, time_limit=0.01, attempts=1)
        await queue.put("hang")

        async with await queue.get() as job:
            await asyncio.Event().wait()

        assert "time limit" in str((await queue.failed())[job.id].error)


@pytest.mark.long
def test_stop_ends_a_loop_after_its_job_and_a_waiting_loop_at_once(kv: raftkv.Client, name: str) -> None:
    busy, idle = kv.queue(name), kv.queue(f"{name}-idle")
    waiting = threading.Thread(target=list, args=(idle,))
    waiting.start()
    for _ in range(2):
        busy.put("mail")

    for job in busy:
        with job:
            busy.stop()
    idle.stop()

    waiting.join(WAIT_S)
    assert not waiting.is_alive()
    assert [(job.state, job.attempts) for job in busy.jobs()] == [("waiting", 0)]


@pytest.mark.long
@pytest.mark.parametrize("end", ["done", "fail"])
def test_an_exception_after_the_end_of_a_job_propagates(kv: raftkv.Client, name: str, end: str) -> None:
    queue = kv.queue(name)
    queue.put("mail")

    with pytest.raises(raftkv.LeaseLost, match="already finished"), queue.get(timeout=WAIT_S) as job:  # noqa: PT012
        getattr(job, end)()
        job.done()

    assert (queue.count(), job.lost.is_set()) == (int(end == "fail"), False)


@pytest.mark.long
def test_a_job_that_must_run_alone_begins_when_the_client_has_ended_its_other_jobs(
    kv: raftkv.Client, name: str
) -> None:
    queue = kv.queue(name, attempts=2)
    queue.put("held")
    held = queue.get(timeout=WAIT_S)
    queue.put("crash")
    with raftkv.connect(kv.endpoints) as dead:
        dead.queue(name).get(timeout=WAIT_S)

    with pytest.raises(raftkv.DeadlineExceeded):
        queue.get(timeout=0.2)
    held.done()

    assert queue.get(timeout=WAIT_S).text == "crash"


@pytest.mark.long
def test_a_job_that_must_run_alone_excludes_the_other_queues_of_its_client(kv: raftkv.Client, name: str) -> None:
    risky, mails = kv.queue(name, attempts=2), kv.queue(f"{name}-mails")
    kv.txn().then(risky.adding("crash"), mails.adding("mail"), mails.adding("mail")).commit()
    with raftkv.connect(kv.endpoints) as dead:
        dead.queue(name).get(timeout=WAIT_S)

    for running, waiting in ((mails, risky), (risky, mails)):
        job = running.get(timeout=WAIT_S)
        with pytest.raises(raftkv.DeadlineExceeded):
            waiting.get(timeout=0.2)
        job.done()

    mails.get(timeout=WAIT_S).done()


@pytest.mark.long
async def test_an_idle_worker_whose_lease_is_gone_gets_the_next_job(
    endpoint: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client.scheduling.job_search.LOOKAHEAD_NS", 3600 * 10**9)
    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name, ttl=3600)
        await queue.put("first")
        async with await queue.get(timeout=WAIT_S):
            (lease,) = [claim.lease async for claim in kv.range(prefix=f"{name}/taken/")]
        waiting = asyncio.create_task(queue.get(timeout=WAIT_S))
        await kv._sender.send(lease_calls.revoke(lease), WAIT_S)
        for _ in range(5):  # The worker reads the queue during these requests.
            await queue.count()

        await queue.put("second")

        assert (await waiting).text == "second"


@pytest.mark.long
async def test_the_last_attempts_after_a_crash_run_alone(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        queues = [kv.queue(name, attempts=3) for _ in range(3)]
        for _ in queues:
            await queues[0].put("one of them crashes")
        async with raftkv.aio.connect(endpoint) as dead:
            await asyncio.gather(*(dead.queue(name).get(timeout=WAIT_S) for _ in queues))
        running = []

        async def work(queue: raftkv.aio.AsyncJobQueue) -> None:
            async with await queue.get(timeout=WAIT_S):
                running.append((await queue.counts())["running"])

        await asyncio.gather(*map(work, queues))

    assert running == [1, 1, 1]


@pytest.mark.long
async def test_a_lost_job_does_not_affect_the_jobs_that_end_at_the_same_time(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        await kv.txn().then(*(queue.adding("", id=str(number)) for number in range(70))).commit()
        jobs = await asyncio.gather(*(queue.get(timeout=WAIT_S) for _ in range(70)))
        await kv.delete(f"{name}/taken/".encode() + jobs[0].item.key.rpartition(b"/")[2])

        results = await asyncio.gather(*(job.done() for job in jobs), return_exceptions=True)

        assert [type(result) for result in results] == [raftkv.LeaseLost] + [type(None)] * 69
        assert [job.id async for job in queue.jobs()] == [jobs[0].id]
        assert await kv.count(prefix=name) == 2


@pytest.mark.long
async def test_a_worker_that_is_cancelled_at_the_end_of_its_block_keeps_no_job(endpoint: str, name: str) -> None:
    async def work() -> None:
        async with await queue.get(timeout=WAIT_S):
            worker.cancel()

    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        await queue.put("mail")

        await asyncio.wait([worker := asyncio.create_task(work())])

        assert (await queue.counts())["running"] == 0


@pytest.mark.long
async def test_a_job_that_another_worker_took_first_does_not_affect_the_other_claims(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv, raftkv.aio.connect(endpoint) as other:
        queue = kv.queue(name)
        added = [await queue.put("") for _ in range(5)]
        jobs = [await queue.get(timeout=WAIT_S), await other.queue(name).get(timeout=WAIT_S)]

        jobs += await asyncio.gather(*(queue.get(timeout=WAIT_S) for _ in range(3)))

        assert sorted((job.id, job.attempt) for job in jobs) == [(job_id, 1) for job_id in added]


@pytest.mark.long
@pytest.mark.parametrize("end", ["close", "pause"])
def test_jobs_that_were_claimed_in_advance_keep_their_attempts(
    kv: raftkv.Client, name: str, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client.scheduling.worker.AHEAD_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.scheduling.worker.HOLD_S", WAIT_S if end == "close" else 0)
    queue = kv.queue(name)
    kv.txn().then(*(queue.adding("short") for _ in range(20))).commit()

    with raftkv.connect(kv.endpoints) as other:
        taking = other.queue(name, ttl=3600)
        for _ in range(3):
            taking.get(timeout=WAIT_S).done()
        if end == "pause":
            wait_for(lambda: queue.counts()["running"] == 0, "the return of the jobs")

    jobs = list(queue.jobs())
    assert [(job.state, job.attempts, job.error) for job in jobs] == [("waiting", 0, None)] * 17
    assert jobs[0].version == 2, "the job was not claimed in advance"
    assert queue.get(timeout=WAIT_S).attempt == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("queue_options", "put_options", "message"),
    [
        ({"attempts": 0}, {}, "attempts is 0"),
        ({"pauses": []}, {}, r"a pause is \[\]"),
        ({"pauses": "5 s"}, {}, "a pause is '5 s'"),
        ({"time_limit": 0}, {}, "time_limit is 0"),
        ({}, {"delay": float("nan")}, "delay is nan"),
        ({}, {"at": datetime(2030, 1, 1)}, "with a time zone"),
        ({}, {"at": datetime.now(UTC), "delay": 1}, "not both"),
        ({}, {"id": 7}, "id is 7"),
        ({}, {"id": ""}, "1 to 200 bytes"),
    ],
)
def test_invalid_arguments_are_refused(queue_options: Any, put_options: Any, message: str) -> None:
    with raftkv.connect() as kv, pytest.raises(raftkv.ConfigError, match=message):
        kv.queue("mails", **queue_options).adding("", **put_options)


@pytest.mark.long
@pytest.mark.parametrize(("size", "job_id"), [(1_800_000, None), (1_800_000, "large"), (3_000_000, None)])
def test_a_job_that_is_too_large_is_refused_with_the_limit(node: str, name: str, size: int, job_id: str | None) -> None:
    with raftkv.connect(node) as kv, pytest.raises(raftkv.RequestError, match=r"allowed: .*1572864 bytes") as refused:
        kv.queue(name).put(bytes(size), id=job_id, timeout=WAIT_S)

    assert "allowed" not in refused.value.message


@pytest.mark.long
@pytest.mark.parametrize("delay", [None, "1h"])
def test_create_returns_whether_it_has_added_a_job(kv: raftkv.Client, name: str, delay: str | None) -> None:
    queue = kv.queue(name)

    assert [queue.create(value, id="ann", delay=delay) for value in ("first", "second")] == [True, False]
    assert found(queue, "ann").text == "first"
    assert queue.delete("ann")
    assert queue.create("third", id="ann")


@pytest.mark.long
async def test_a_loop_over_an_empty_queue_requests_no_lease(
    node: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = asyncio.Queue[str]()

    async def stop_at(step: str) -> None:
        steps.put_nowait(step)
        await asyncio.Event().wait()

    monkeypatch.setattr("raftkv.client.scheduling.worker.Worker.renew_lease", lambda _: stop_at("lease"))
    monkeypatch.setattr("raftkv.client.watches.watching.AsyncWatch.next", lambda _, timeout: stop_at("watch"))
    monkeypatch.setattr("raftkv.client.watches.watch_pool.WatchPool.wait", lambda *_: stop_at("watch"))
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        waiting = asyncio.ensure_future(anext(aiter(kv.queue(name))))
        step = await asyncio.wait_for(steps.get(), WAIT_S)
        waiting.cancel()

    assert step == "watch"


@pytest.mark.long
def test_errors_name_the_limits_that_the_server_was_started_with() -> None:
    flags = ["--max-request-bytes=100000", "--max-txn-ops=7"]
    with raftkv.testing.cluster(1, flags=flags) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        for size in (200_000, 3_000_000):
            with pytest.raises(raftkv.RequestError, match=r"\(100000 bytes\)"):
                kv.queue("mails").put(bytes(size))
        with pytest.raises(raftkv.InvalidArgument, match=r"\(7\)"):
            kv.txn().then(*(kv.op.put(str(number), "") for number in range(8))).commit()


def test_a_queue_cannot_be_pickled() -> None:
    with raftkv.connect() as kv, pytest.raises(TypeError, match="belongs to this process"):
        pickle.dumps(kv.queue("mails"))


@pytest.mark.parametrize("delay", [None, "1h"])
def test_put_many_adds_more_jobs_than_a_transaction_holds_in_order(
    kv: raftkv.Client, name: str, delay: str | None
) -> None:
    queue = kv.queue(name)

    assert queue.put_many(range(300), delay=delay) == 300

    assert [job.json() for job in queue.jobs("delayed" if delay else "waiting")] == list(range(300))
    with pytest.raises(TypeError, match="values is a str"):
        queue.put_many("one job")


async def test_a_postponed_job_keeps_its_only_attempt(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        queue = kv.queue(name, attempts=1)
        await queue.put_many(["mail"])

        for delay in (0, 0.01, "1h"):
            async with await queue.get(timeout=WAIT_S) as job:
                await job.postpone(delay)

        assert job.attempt == 1
        assert [(one.state, one.attempts, one.text) async for one in queue.jobs()] == [("delayed", 0, "mail")]


@pytest.mark.parametrize("is_blocking", [True, False])
async def test_a_job_whose_claim_is_in_flight_when_the_client_closes_keeps_its_attempt(
    endpoint: str, name: str, is_blocking: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    perform, is_claimed = Engine.perform, threading.Event()

    async def respond_late(engine: Engine, operation: Any, timeout: float) -> Any:
        response = await perform(engine, operation, timeout)
        if operation.kind in (TXN, CLAIM) and this_process().encode() in operation.request:
            monkeypatch.setattr(Engine, "perform", perform)
            is_claimed.set()
            await asyncio.sleep(0.2)
        return response

    monkeypatch.setattr("raftkv.client.scheduling.held_jobs.RETURN_S", WAIT_S)
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        await kv.queue(name).put("mail")
        monkeypatch.setattr(Engine, "perform", respond_late)
        closing: Any = (raftkv.connect if is_blocking else raftkv.aio.connect)(endpoint, timeout=WAIT_S)
        get = closing.queue(name, attempts=1).get
        taking = asyncio.create_task(asyncio.to_thread(get) if is_blocking else get())
        assert await asyncio.to_thread(is_claimed.wait, WAIT_S)

        await (asyncio.to_thread(closing.close) if is_blocking else closing.close())

        with pytest.raises(raftkv.Cancelled):
            await taking
        assert [(one.state, one.attempts) async for one in kv.queue(name).jobs()] == [("waiting", 0)]
