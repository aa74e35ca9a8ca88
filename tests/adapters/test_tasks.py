"""The backend for `django.tasks`, on its backport. `make compat` runs it on Django 6.

`shop` is the Django project of these tests. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import json
import os
import queue
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings
from django_tasks.exceptions import TaskResultDoesNotExist
from django_tasks.signals import task_finished, task_started

import raftkv
from raftkv.adapters.django.task_threads import TaskThreads
from raftkv.adapters.django.tasks import RaftkvBackend, backend_of
from raftkv.system.daemon_call import DaemonCall
from tests.adapters import shop
from tests.server.process import servers_in
from tests.support import PROGRAM_S, WAIT_S, wait_for

pytestmark = pytest.mark.long

Configure = Callable[..., RaftkvBackend]


@pytest.fixture
def configure(kv: raftkv.Client) -> Iterator[Configure]:
    """Sets the options of the default backend, and returns it."""

    def with_options(**options: Any) -> RaftkvBackend:
        default = {"BACKEND": shop.BACKEND, "QUEUES": ["default", "mails"], "OPTIONS": {"client": kv, **options}}
        stack.enter_context(override_settings(TASKS={"default": default}))
        return backend_of("default")

    with ExitStack() as stack:
        yield with_options


@pytest.fixture
def reports() -> Iterator[queue.Queue[Any]]:
    """The results that the signal `task_finished` sends."""

    def receive(task_result: Any, **_: Any) -> None:
        results.put(task_result)

    results: queue.Queue[Any] = queue.Queue()
    task_finished.connect(receive)
    yield results
    task_finished.disconnect(receive)


@contextmanager
def serving(backend: RaftkvBackend) -> Iterator[Future[None]]:
    """Serve the default queue with one thread. Tasks that hang end after the block."""
    threads = TaskThreads(backend, ["default"])
    worker = DaemonCall(lambda: threads.serve(1), name="worker").start()
    try:
        yield worker
    finally:
        threads.stop()
        shop.release.set()
        wait_for(lambda: worker.done() and not threads.hung(), "the end of all tasks")
        shop.release.clear()
    worker.result()


def run_worker(node: str, *arguments: str, **options: Any) -> None:
    """Run `manage.py raftkv_worker` until it takes the task `stop_worker`."""
    done = subprocess.run(
        [sys.executable, "-c", "from tests.adapters.shop import manage; manage()", "raftkv_worker", *arguments],
        cwd=Path(__file__).parents[2],
        env=os.environ | {"RAFTKV_ENDPOINTS": node, "SHOP_OPTIONS": json.dumps(options)},
        capture_output=True,
        text=True,
        timeout=PROGRAM_S,
    )
    assert (done.returncode, done.stdout) == (0, "Waiting for tasks in default, mails\n"), done.stderr


def work(backend: RaftkvBackend, result: Any) -> Any:
    """Run one attempt, and return the refreshed result."""
    backend.run(backend.queue("default").get(timeout=WAIT_S))
    result.refresh()
    return result


def test_a_finished_task_leaves_only_a_result_that_expires(configure: Configure, kv: raftkv.Client) -> None:
    backend = configure()
    result = shop.add.enqueue(1, second=2)
    assert shop.add.get_result(result.id) == result

    work(backend, result)

    assert (result.status, result.return_value, result.attempts) == ("SUCCESSFUL", 3, 1)
    assert [(item.name, bool(item.lease)) for item in kv.range(prefix="")] == [
        (f"django/tasks/results/{result.id}", True)
    ]


def test_a_failed_task_stays_failed_until_its_job_is_retried(configure: Configure) -> None:
    backend = configure()
    result = work(backend, shop.fail_until.enqueue(2))
    assert (result.status, result.errors[0].exception_class) == ("FAILED", ValueError)

    assert backend.queue("default").retry(result.id)

    assert backend.get_result(result.id).status == "READY"
    assert work(backend, result).return_value == "done"


def test_an_error_in_a_receiver_does_not_end_the_worker(configure: Configure) -> None:
    def receive(**_: Any) -> None:
        raise ConnectionError

    backend = configure()
    task_finished.connect(receive)
    try:
        results = [work(backend, shop.add.enqueue(1, 2)), work(backend, shop.fail_until.enqueue(2))]
    finally:
        task_finished.disconnect(receive)

    assert [result.status for result in results] == ["SUCCESSFUL", "FAILED"]


def test_with_retry_a_task_fails_after_its_last_attempt(configure: Configure) -> None:
    backend = configure(retry=True, attempts=2, pauses=0)
    result = shop.fail_until.enqueue(3)

    statuses = [work(backend, result).status for _ in range(2)]

    assert statuses == ["READY", "FAILED"]
    assert [error.traceback.splitlines()[-1] for error in result.errors] == [f"ValueError: attempt {n}" for n in (1, 2)]


@override_settings(USE_TZ=False)
def test_a_task_fails_if_the_queue_gives_up_its_job(configure: Configure) -> None:
    backend = configure()
    result = shop.add.enqueue(1, 2)

    backend.queue("default").get(timeout=WAIT_S).fail("the worker died", retry=False)

    result.refresh()
    assert (result.status, result.errors[0].traceback) == ("FAILED", "the worker died")
    assert result.finished_at.tzinfo is result.enqueued_at.tzinfo is None


@pytest.mark.parametrize("task", [shop.hang, shop.hang_in_coroutine], ids=["function", "coroutine"])
@pytest.mark.parametrize(("retry", "attempts"), [(False, 1), (True, 2)])
def test_a_time_limit_is_a_failure_like_any_other_and_the_worker_continues(
    configure: Configure, reports: queue.Queue[Any], task: Any, retry: bool, attempts: int
) -> None:
    backend = configure(time_limit=0.01, attempts=2, pauses=0, retry=retry)

    with serving(backend):
        for _ in range(2):
            result = task.enqueue()
            assert reports.get(timeout=WAIT_S).id == result.id

    result.refresh()
    assert (result.status, result.attempts, reports.empty()) == ("FAILED", attempts, True)
    assert result.errors[-1].traceback.endswith("TimeoutError: the time limit of 0.01 s has passed\n")


def test_a_time_limit_reports_the_stack_of_the_task(configure: Configure, reports: queue.Queue[Any]) -> None:
    with serving(configure(time_limit=0.01)):
        shop.hang.enqueue()

        assert "task_threads.py" in reports.get(timeout=WAIT_S).errors[0].traceback


def test_the_worker_ends_when_too_many_tasks_hang(configure: Configure, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.adapters.django.task_threads.HUNG_TASKS_MAX", 2)
    backend = configure(time_limit=0.01, pauses=0, retry=True)
    shop.hang.enqueue()

    with pytest.raises(CommandError, match="2 tasks hang"), serving(backend) as worker:
        worker.result(WAIT_S)


def test_receivers_learn_of_a_task_whose_last_worker_has_died(
    configure: Configure, reports: queue.Queue[Any], node: str
) -> None:
    backend, result = configure(attempts=1), shop.add.enqueue(1, 2)
    with raftkv.connect(node) as dying:
        dying.queue("django/tasks/queues/default").get(timeout=WAIT_S)

    with serving(backend):
        reported = reports.get(timeout=WAIT_S)

    assert (reported.id, reported.status) == (result.id, "FAILED")


@pytest.mark.parametrize(("attempt", "status"), [(1, "SUCCESSFUL"), (2, "FAILED")])
def test_a_task_keeps_its_outcome_through_an_outage_that_outlasts_its_lease(
    configure: Configure, reports: queue.Queue[Any], tmp_path: Path, attempt: int, status: str
) -> None:
    def kill(**_: Any) -> None:
        own.kill()

    with servers_in(tmp_path) as servers:
        flags = ("--listen-client-urls", f"http://127.0.0.1:{servers.ports(1)[0]}")
        own = servers.start(*flags).ready()
        with raftkv.connect(own.endpoint, timeout=WAIT_S) as kv, raftkv.connect(own.endpoint, timeout=1) as hasty:
            configure(client=kv)
            shop.fail_until.enqueue(attempt)
            backend = configure(client=hasty, ttl=3)
            job = backend.queue("default").get(timeout=WAIT_S)
            task_started.connect(kill)
            running = DaemonCall(lambda: backend.run(job), name="worker").start()
            assert job.lost.wait(WAIT_S)
            task_started.disconnect(kill)

            servers.start(*flags).ready()

            running.result(WAIT_S)
            assert (reports.get_nowait().status, kv.queue("django/tasks/queues/default").count()) == (status, 0)


def test_a_task_that_the_worker_cannot_import_stays_in_the_queue(
    configure: Configure, monkeypatch: pytest.MonkeyPatch
) -> None:
    """During a deployment, an old worker can get a new task."""
    backend = configure(pauses=0)
    result = shop.add.enqueue(1, 2)
    with monkeypatch.context() as old_code:
        old_code.delattr(shop, "add")
        backend.run(backend.queue("default").get(timeout=WAIT_S))

    assert work(backend, result).return_value == 3


def test_a_deferred_task_is_a_delayed_job_and_is_unknown_once_deleted(configure: Configure) -> None:
    backend, later = configure(), datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    result, queue = shop.add.using(run_after=later).enqueue(1, 2), backend.queue("default")
    assert queue.find(result.id).due_at == backend.get_result(result.id).task.run_after == later

    queue.delete(result.id)

    for unknown in (result.id, "", "../a.b", 7):
        with pytest.raises(TaskResultDoesNotExist):
            backend.get_result(unknown)


def test_arguments_and_return_values_that_are_too_large_are_errors(configure: Configure) -> None:
    backend = configure()

    with pytest.raises(ValueError, match="allowed: 524288"):
        shop.add.enqueue("x" * 600_000, "")
    assert "allowed: 524288" in work(backend, shop.text_of.enqueue(2_000_000)).errors[0].traceback


@pytest.mark.parametrize(
    ("argument", "complaint"),
    [("--queue=other", "allowed: default, mails"), ("--threads=0", "allowed: 1 to"), ("--backend=other", "must exist")],
)
def test_the_worker_names_a_wrong_argument(configure: Configure, argument: str, complaint: str) -> None:
    configure()

    with pytest.raises(CommandError, match=complaint):
        call_command("raftkv_worker", argument)


def test_the_worker_finishes_its_task_after_sigterm(configure: Configure, node: str) -> None:
    configure()
    result = shop.stop_worker.enqueue()

    run_worker(node, "--threads=2")

    assert shop.stop_worker.get_result(result.id).return_value == "finished"


def test_sigterm_ends_a_worker_whose_task_hangs_beyond_its_time_limit(configure: Configure, node: str) -> None:
    configure()
    result = shop.hang.using(queue_name="mails").enqueue()
    shop.stop_worker.enqueue()

    run_worker(node, time_limit=0.5)

    assert shop.hang.get_result(result.id).status == "FAILED"


def test_the_children_of_a_task_end_as_outside_a_worker(configure: Configure, node: str) -> None:
    backend = configure()
    results = [shop.fork_children.using(queue_name="mails").enqueue() for _ in range(5)]
    shop.stop_worker.enqueue()

    run_worker(node, attempts=1, ttl=600)

    assert [backend.get_result(result.id).return_value for result in results] == [[45, 0, -15]] * 5


def test_a_worker_with_a_hanging_task_prints_the_error_that_ends_it(
    configure: Configure, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    configure()
    module = "raftkv.adapters.django.management.commands.raftkv_worker"
    monkeypatch.setattr(f"{module}.TaskThreads.hung", lambda _: 1)
    monkeypatch.setattr(f"{module}.TaskThreads.serve", lambda *_: 1 / 0)
    for name in ("_stop_at_signals", "logging.shutdown", "multiprocessing.active_children"):
        monkeypatch.setattr(f"{module}.{name}", lambda *_: [])
    monkeypatch.setattr(os, "_exit", sys.exit)

    with pytest.raises(SystemExit, match="1"):
        sys.modules[module].Command().run_from_argv(["manage.py", "raftkv_worker", "--skip-checks"])

    assert "ZeroDivisionError" in capsys.readouterr().err


def test_the_options_of_a_backend_take_any_form_of_a_duration(configure, kv):
    jobs = configure(ttl="5m", pauses=timedelta(seconds=1), time_limit="1h30m", result_ttl="1w").queue("mails")
    jobs.put("mail")

    with jobs.get(timeout=WAIT_S) as job:
        assert 200 < kv.time_to_live(job.item.key.replace(b"/jobs/", b"/taken/")) <= 300
