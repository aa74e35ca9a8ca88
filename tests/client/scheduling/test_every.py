"""Periodic jobs on etcd and on raftkv.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import os
import queue
import sys
import threading
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import pytest

import raftkv
import raftkv.aio
from raftkv.client.scheduling.attempts import ATTEMPTS_MAX
from raftkv.client.scheduling.periods import RunState
from tests.client.in_namespace import NAMESPACE
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def state_of(kv: raftkv.Client, name: str) -> RunState:
    item = kv.get(name)
    assert item is not None
    return RunState.parse(item.value)


def write_state(kv: raftkv.Client, name: str, *, attempt: int, is_done: bool) -> None:
    """Write the state of an earlier leader, whose period ended long ago."""
    kv.put(name, bytes(RunState(1_700_000_000, attempt, is_done, 1)).decode())


def test_a_period_is_done_by_one_of_several_processes(kv: raftkv.Client, name: str) -> None:
    runs: queue.Queue[tuple[str, int]] = queue.Queue()
    with raftkv.connect(kv.endpoints) as other:
        schedules = [
            client.every("1s", lambda run: runs.put((run.id, run.attempt)), name=name) for client in (kv, other)
        ]
        seen = [runs.get(timeout=WAIT_S) for _ in range(3)]
        schedules[0].close()
        seen += [runs.get(timeout=WAIT_S) for _ in range(2)]
        schedules[1].close()

    assert [attempt for _, attempt in seen] == [1] * 5
    assert len({run_id for run_id, _ in seen}) == 5
    assert sorted(seen) == seen


async def test_a_periodic_job_of_an_asyncio_client_is_a_coroutine(endpoint: str, name: str) -> None:
    ran = asyncio.Event()
    async with raftkv.aio.connect(endpoint) as kv:

        async def job(run: raftkv.aio.AsyncRun) -> None:
            await run.done(kv.op.put(f"{name}-log", run.id))
            ran.set()

        async with kv.every(1, job, name=name), asyncio.timeout(WAIT_S):
            await ran.wait()
        log = await kv.get(f"{name}-log")

    assert log is not None
    assert log.text.removeprefix(NAMESPACE).startswith(f"{name}@")


async def test_a_periodic_job_of_an_asyncio_client_can_be_a_plain_function(endpoint: str, name: str) -> None:
    attempts: asyncio.Queue[int] = asyncio.Queue()
    async with (
        asyncio.timeout(WAIT_S),
        raftkv.aio.connect(endpoint) as kv,
        kv.every(1, lambda run: attempts.put_nowait(run.attempt), name=name),
    ):
        assert [await attempts.get() for _ in range(2)] == [1, 1]


@pytest.mark.parametrize(
    ("on_crash", "attempt", "next_attempt"), [("repeat", 1, 2), ("repeat", ATTEMPTS_MAX, 1), ("skip", 1, 1)]
)
def test_a_run_whose_process_died_is_repeated_or_skipped(
    kv: raftkv.Client, name: str, on_crash: Any, attempt: int, next_attempt: int
) -> None:
    write_state(kv, name, attempt=attempt, is_done=False)
    runs: queue.Queue[int] = queue.Queue()

    with kv.every("1d", lambda run: runs.put(run.attempt), name=name, on_crash=on_crash):
        assert runs.get(timeout=WAIT_S) == next_attempt


def test_a_run_that_raises_is_repeated(kv: raftkv.Client, name: str, caplog: pytest.LogCaptureFixture) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    attempts: queue.Queue[int] = queue.Queue()

    def job(run: raftkv.Run) -> None:
        attempts.put(run.attempt)
        if run.attempt == 1:
            raise ConnectionError("no route")

    with kv.every("1d", job, name=name):
        assert [attempts.get(timeout=WAIT_S) for _ in range(2)] == [1, 2]

    assert "no route" in caplog.text
    assert state_of(kv, name).is_done


def test_a_process_that_lost_the_leadership_writes_nothing(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    errors: queue.Queue[BaseException | None] = queue.Queue()

    def job(run: raftkv.Run) -> None:
        if run.attempt == 1:
            kv.delete(prefix=f"{name}/")
            try:
                run.done(kv.op.put(f"{name}-log", "by the first"))
            except raftkv.LeaseLost as error:
                errors.put(error)
                raise
        errors.put(None)

    with kv.every("1d", job, name=name):
        assert isinstance(errors.get(timeout=WAIT_S), raftkv.LeaseLost)
        assert errors.get(timeout=WAIT_S) is None

    assert kv.get(f"{name}-log") is None


def test_a_run_can_change_counters(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    outcomes: queue.Queue[BaseException | None] = queue.Queue()

    def job(run: raftkv.Run) -> None:
        with pytest.raises(raftkv.FailedPrecondition) as refused:
            run.done(kv.op.increment(f"{name}-stock", -1, least=0))
        outcomes.put(refused.value)
        run.done(kv.op.increment(f"{name}-runs"))
        outcomes.put(None)

    with kv.every("1d", job, name=name):
        assert [str(outcomes.get(timeout=WAIT_S))[:9] for _ in range(2)] == ["a counter", "None"]

    assert kv.require(f"{name}-runs").text == "1"
    assert state_of(kv, name).is_done


def test_close_waits_for_the_run_in_progress(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    begun, may_end = threading.Event(), threading.Event()

    def job(run: raftkv.Run) -> None:
        begun.set()
        may_end.wait(WAIT_S)

    schedule = kv.every("1d", job, name=name)
    assert begun.wait(WAIT_S)
    threading.Timer(0.2, may_end.set).start()
    schedule.close()

    assert may_end.is_set()
    assert state_of(kv, name).is_done


def test_close_does_not_wait_for_the_next_attempt(
    kv: raftkv.Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client.scheduling.every.RETRY_S", 10 * WAIT_S)
    write_state(kv, name, attempt=1, is_done=True)
    begun = threading.Event()

    def job(run: raftkv.Run) -> None:
        begun.set()
        raise ConnectionError("no route")

    schedule = kv.every("1d", job, name=name)
    assert begun.wait(WAIT_S)
    closing = threading.Thread(target=schedule.close)
    closing.start()
    closing.join(WAIT_S)

    assert not closing.is_alive()
    assert not state_of(kv, name).is_done


async def coroutine(run: object) -> None:
    pass


def generator(run: object) -> Iterator[None]:
    yield


async def asynchronous_generator(run: object) -> AsyncIterator[None]:
    yield


@pytest.mark.parametrize(
    ("job", "options", "text"),
    [
        (None, {"name": "x"}, "job is None; allowed: a function"),
        (lambda: None, {"name": "x"}, "must take the run as its only argument: too many"),
        (lambda run, *, day: None, {"name": "x"}, "must take the run as its only argument: missing .*day"),
        (generator, {}, "is a generator function"),
        (asynchronous_generator, {}, "is a generator function"),
        (lambda _: None, {}, "has no name: pass name="),
        (coroutine, {}, "is asynchronous"),
        (print, {"missed": "some"}, "missed is 'some'"),
        (print, {"ttl": 0}, "ttl is 0"),
        (print, {"time_limit": 0}, "time_limit is 0"),
    ],
)
def test_wrong_arguments_of_every_are_refused(
    kv: raftkv.Client, job: Callable[[object], object], options: dict[str, Any], text: str
) -> None:
    with pytest.raises(raftkv.ConfigError, match=text):
        kv.every("5m", job, **options)


def test_two_schedules_of_a_client_need_different_names(kv: raftkv.Client, name: str) -> None:
    with kv.every("1d", print, name=name), pytest.raises(raftkv.ConfigError, match="pass another name="):
        kv.every("1d", print, name=name)


def test_a_closed_client_refuses_a_periodic_job(node):
    kv = raftkv.connect(node)
    kv.close()

    with pytest.raises(raftkv.Cancelled):
        kv.every(1, print)


async def test_a_job_that_awaits_a_cancelled_task_is_repeated(endpoint: str, name: str) -> None:
    attempts: asyncio.Queue[int] = asyncio.Queue()

    async def job(run: raftkv.aio.AsyncRun) -> None:
        attempts.put_nowait(run.attempt)
        if run.attempt == 1:
            child = asyncio.create_task(asyncio.sleep(WAIT_S))
            child.cancel()
            await child

    async with asyncio.timeout(WAIT_S), raftkv.aio.connect(endpoint) as kv, kv.every(1, job, name=name):
        assert [await attempts.get() for _ in range(2)] == [1, 2]


def test_a_job_that_exits_is_repeated(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    attempts: queue.Queue[int] = queue.Queue()

    def job(run: raftkv.Run) -> None:
        attempts.put(run.attempt)
        if run.attempt == 1:
            sys.exit()

    with kv.every("1d", job, name=name):
        assert [attempts.get(timeout=WAIT_S) for _ in range(2)] == [1, 2]


def test_a_run_that_is_done_refuses_further_writes(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    refused: queue.Queue[str] = queue.Queue()

    def job(run: raftkv.Run) -> None:
        run.done(kv.op.put(f"{name}-ann", "1"))
        with pytest.raises(RuntimeError) as error:
            run.done(kv.op.put(f"{name}-bob", "1"))
        refused.put(str(error.value))

    with kv.every("1d", job, name=name):
        assert "is done already" in refused.get(timeout=WAIT_S)

    assert state_of(kv, name).is_done
    assert kv.get(f"{name}-bob") is None


@pytest.mark.parametrize("function", [coroutine, generator, asynchronous_generator])
def test_a_run_whose_code_was_not_executed_is_not_done(
    kv: raftkv.Client, name: str, function: Callable[[object], object], caplog: pytest.LogCaptureFixture
) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    called = threading.Event()

    def decorated(run: raftkv.Run) -> object:
        called.set()
        return function(run)

    with kv.every("1d", decorated, name=name):
        assert called.wait(WAIT_S)

    assert not state_of(kv, name).is_done
    assert "the job has returned <" in caplog.text


async def test_a_run_that_returns_a_coroutine_without_awaiting_it_is_repeated(endpoint: str, name: str) -> None:
    attempts: asyncio.Queue[int] = asyncio.Queue()

    async def decorated(run: raftkv.aio.AsyncRun) -> object:
        attempts.put_nowait(run.attempt)
        return coroutine(run)

    async with asyncio.timeout(WAIT_S), raftkv.aio.connect(endpoint) as kv, kv.every(1, decorated, name=name):
        assert [await attempts.get() for _ in range(2)] == [1, 2]


async def test_a_job_that_blocks_the_event_loop_is_reported(
    node: str, name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("raftkv.client.scheduling.every.BLOCKING_SHARE", 0)
    ran = asyncio.Event()

    async with asyncio.timeout(WAIT_S), raftkv.aio.connect(node) as kv, kv.every(1, lambda _: ran.set(), name=name):
        await ran.wait()

    assert "has blocked the event loop" in caplog.text


def test_a_run_keeps_its_attempt_if_the_client_is_closed(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=ATTEMPTS_MAX - 1, is_done=False)
    runs: queue.Queue[tuple[float, int]] = queue.Queue()

    def job(run: raftkv.Run) -> None:
        runs.put((run.at.timestamp(), run.attempt))
        run.lost.wait(WAIT_S)

    for _ in range(2):
        with raftkv.connect(kv.endpoints) as restarted:
            restarted.every("1d", job, name=name)
            assert runs.get(timeout=WAIT_S) == (1_700_000_000, ATTEMPTS_MAX)


@pytest.mark.parametrize(("on_crash", "attempt"), [("repeat", 0), ("skip", 1)])
async def test_closing_an_asyncio_client_takes_back_the_attempt_of_a_run_that_is_to_be_repeated(
    kv: raftkv.Client, name: str, on_crash: Any, attempt: int
) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    begun = asyncio.Event()

    async def job(run: raftkv.aio.AsyncRun) -> None:
        begun.set()
        await asyncio.Event().wait()

    async with asyncio.timeout(WAIT_S), raftkv.aio.connect(kv.endpoints) as restarted:
        restarted.every("1d", job, name=name, on_crash=on_crash)
        await begun.wait()

    state = state_of(kv, name)
    assert (state.attempt, state.is_done) == (attempt, False)


def test_a_run_that_is_done_stays_done_if_the_client_is_closed(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    is_done = threading.Event()

    def job(run: raftkv.Run) -> None:
        run.done()
        is_done.set()
        run.lost.wait(WAIT_S)

    with raftkv.connect(kv.endpoints) as restarted:
        restarted.every("1d", job, name=name)
        assert is_done.wait(WAIT_S)

    assert state_of(kv, name).is_done


def test_a_run_that_outlasts_its_period_is_reported(node: str, name: str, caplog: pytest.LogCaptureFixture) -> None:
    may_end = threading.Event()

    with raftkv.connect(node) as kv, kv.every(1, lambda _: may_end.wait(WAIT_S), name=name):
        wait_for(lambda: "has not ended after 1 s" in caplog.text, "warning", timeout_s=WAIT_S)
        may_end.set()

    assert f"run {name}@" in caplog.text.replace(NAMESPACE, "")


def test_the_leader_of_a_schedule_is_logged_once(node: str, name: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "raftkv.jobs")
    runs: queue.Queue[raftkv.Run] = queue.Queue()

    with raftkv.connect(node) as kv, kv.every(1, runs.put, name=name, ttl=600):
        assert runs.get(timeout=WAIT_S).id != runs.get(timeout=WAIT_S).id

    assert caplog.text.count(f":{os.getpid()} leads <raftkv schedule '{name}'>") == 1


def test_a_cron_schedule_runs_at_its_local_time(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    runs: queue.Queue[raftkv.Run] = queue.Queue()

    with kv.every("0 3 1 7 *", runs.put, name=name, timezone="Europe/Berlin", missed="all"):
        assert [runs.get(timeout=WAIT_S).id.removeprefix(NAMESPACE) for _ in range(2)] == [
            f"{name}@{year}-07-01T01:00:00Z" for year in (2024, 2025)
        ]


def test_a_run_that_exceeds_its_time_limit_is_repeated_and_can_write_nothing(
    kv: raftkv.Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    runs: queue.Queue[raftkv.Run] = queue.Queue()
    may_end = threading.Event()

    def job(run: raftkv.Run) -> None:
        runs.put(run)
        if run.attempt == 1:
            may_end.wait(WAIT_S)

    with kv.every("1d", job, name=name, time_limit=0.2):
        first, second = (runs.get(timeout=WAIT_S) for _ in range(2))
        with pytest.raises(raftkv.LeaseLost):
            first.done(kv.op.put(f"{name}-log", "late"))
    may_end.set()

    assert (second.id, second.attempt, first.lost.is_set()) == (first.id, 2, True)
    assert "has exceeded its time limit of 0.2 s in attempt 1" in caplog.text


def test_a_process_whose_runs_all_hang_leaves_the_schedule_to_others(
    node: str, name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("raftkv.client.scheduling.running.HUNG_THREADS_MAX", 2)
    attempts: queue.Queue[int] = queue.Queue()
    may_end = threading.Event()

    with raftkv.connect(node) as kv, raftkv.connect(node) as other:
        write_state(kv, name, attempt=1, is_done=True)
        kv.every("1d", lambda _: may_end.wait(WAIT_S), name=name, time_limit=0.01)
        wait_for(lambda: "starts no more until one ends" in caplog.text, "error", timeout_s=WAIT_S)
        with other.every("1d", lambda run: attempts.put(run.attempt), name=name):
            assert attempts.get(timeout=WAIT_S) == 3
    may_end.set()


def test_a_run_with_a_time_limit_can_close_its_schedule(node: str, name: str) -> None:
    schedules: queue.Queue[raftkv.Schedule] = queue.Queue()

    with raftkv.connect(node) as kv:
        write_state(kv, name, attempt=1, is_done=False)
        schedules.put(kv.every("1d", lambda _: schedules.get().close(), name=name, time_limit=10 * WAIT_S))

        wait_for(lambda: state_of(kv, name).is_done, "end of the run", timeout_s=WAIT_S)


async def test_a_coroutine_is_cancelled_at_its_time_limit_and_repeated(kv: raftkv.Client, name: str) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    ended: asyncio.Queue[int] = asyncio.Queue()

    async def job(run: raftkv.aio.AsyncRun) -> None:
        try:
            if run.attempt == 1:
                await asyncio.Event().wait()
        finally:
            ended.put_nowait(run.attempt)

    async with (
        asyncio.timeout(WAIT_S),
        raftkv.aio.connect(kv.endpoints) as akv,
        akv.every("1d", job, name=name, time_limit=0.05),
    ):
        assert [await ended.get() for _ in range(2)] == [1, 2]


def test_a_run_that_its_client_interrupts_is_logged(
    kv: raftkv.Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    write_state(kv, name, attempt=1, is_done=True)
    meeting = threading.Barrier(2, timeout=WAIT_S)

    with raftkv.connect(kv.endpoints) as ending:
        schedule = ending.every("1d", lambda _: (meeting.wait(), meeting.wait()), name=name)
        meeting.wait()
    meeting.wait()
    schedule.close()

    assert caplog.text.count("is interrupted after") == 1
