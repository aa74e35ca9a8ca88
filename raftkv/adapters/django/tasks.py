"""A backend for `django.tasks`, or before Django 6 for its backport django-tasks.

    PREFIX/queues/NAME/…    a job queue for each of Django's queues. The value of a job is the `Record` of a new task
    PREFIX/results/ID       the `Record` of a task that a worker has begun, with a TTL

These records are *evictable*: a full store may delete them early. `raftkv.client.scheduling` implements the queues.

The job decides whether a task is ready, running or failed, because the queue also changes it without this backend: when
a worker dies, or an operator retries or deletes the job. The ID of a task begins with the name of its queue.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import math
import re
import secrets
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, fields, replace
from datetime import datetime, timedelta
from traceback import format_exception
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, TypeVar

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.db import connections
from django.utils import timezone
from django.utils.module_loading import import_string

from raftkv.adapters.clients import Store
from raftkv.adapters.outages import fails_fast
from raftkv.client import Job, JobInfo, JobQueue
from raftkv.client.scheduling.attempts import (
    ATTEMPTS_MAX,
    PAUSES_S,
    AttemptRules,
    checked_time_limit,
    is_outage,
    log,
    retried_through_outage,
    seconds_of,
)
from raftkv.client.scheduling.claims import FOR_EVER_S
from raftkv.client.scheduling.leading import this_process
from raftkv.client.scheduling.running import ending_forked_children
from raftkv.client.threads.forwarding import finished
from raftkv.client.transaction import Condition, KeyReference, TxnOperation
from raftkv.errors import ConfigError, LeaseLost, RequestError

if TYPE_CHECKING or django.VERSION >= (6,):
    from django.tasks import base, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
    from django.utils.json import normalize_json
else:
    from django_tasks import base, signals, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.exceptions import InvalidTaskError as InvalidTask
    from django_tasks.exceptions import TaskResultDoesNotExist
    from django_tasks.utils import normalize_json

T = TypeVar("T")

TTL_S: Final = 10
QUEUE_OPTIONS: Final = ("attempts", "pauses", "ttl", "time_limit")
RESULT_TTL: Final = timedelta(days=7)
JSON_BYTES_MAX: Final = 512 << 10
"""Maximum size of the arguments, and of the return value. With the errors, both must fit in one request."""
ERRORS_MAX: Final = 10
TRACEBACK_CHARACTERS_MAX: Final = 8000
_QUEUE_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,38}")
"""With this length, IDs have fewer than 64 characters, as Django requires."""


@dataclass(kw_only=True)
class Record:
    """A call of a task, and its progress. It is stored as JSON, with times in ISO 8601.

    Attributes:
        task: the dotted name of the task.
        errors: the class and the traceback of the last exceptions.
    """

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    enqueued_at: str
    run_after: str | None = None
    status: str = "READY"
    started_at: str | None = None
    last_attempted_at: str | None = None
    finished_at: str | None = None
    worker_ids: list[str] = field(default_factory=list)
    errors: list[tuple[str, str]] = field(default_factory=list)
    return_value: Any = None

    def __bytes__(self) -> bytes:
        values = {name: value for name, value in vars(self).items() if value is not None}
        return json.dumps(values, separators=(",", ":")).encode()

    @staticmethod
    def parse(data: bytes) -> Record:
        """Fields that a later release has added are ignored."""
        values = json.loads(data)
        return Record(**{one.name: values[one.name] for one in fields(Record) if one.name in values})

    def begin(self, attempt: int) -> None:
        """Django counts attempts by `worker_ids`. The job has counted those whose record was evicted or never stored."""
        self.worker_ids += ["unknown"] * (attempt - 1 - len(self.worker_ids))
        self.status, self.last_attempted_at, self.finished_at = "RUNNING", _now(), None
        self.started_at = self.started_at or self.last_attempted_at
        self.worker_ids.append(this_process())

    def add_error(self, kind: type[BaseException], traceback: str) -> None:
        error = (f"{kind.__module__}.{kind.__qualname__}", traceback[-TRACEBACK_CHARACTERS_MAX:])
        self.errors = [*self.errors, error][-ERRORS_MAX:]

    def follow(self, job: JobInfo) -> None:
        """Take the status from the task's job."""
        if job.state != "failed":
            self.status, self.finished_at = "RUNNING" if job.state == "running" and self.started_at else "READY", None
        elif self.status != "FAILED":  # The worker has died, or could not call the task.
            at = job.failed_at if settings.USE_TZ or job.failed_at is None else timezone.make_naive(job.failed_at)
            self.status, self.finished_at = "FAILED", _text(at)
            self.add_error(RuntimeError, job.traceback or job.error or "")


class RaftkvBackend(BaseTaskBackend):
    """Stores tasks in job queues, from which `manage.py raftkv_worker` runs them."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._store = Store(
            self.options, prefix="django/tasks/", others=("evict", "retry", "result_ttl", *QUEUE_OPTIONS)
        )
        self._result_ttl_s = max(1, math.ceil(seconds_of("result_ttl", self.options.get("result_ttl", RESULT_TTL))))
        self._time_limit_s = checked_time_limit(self.options.get("time_limit"))

    def queue(self, name: str, *, on_abandoned: Callable[[str], None] | None = None) -> JobQueue:
        """Return the job queue behind one of Django's queues. It has no time limit, because `run` enforces that.
        `on_abandoned` gets the IDs for `report_abandoned`, and must not block.

        Raises:
            ConfigError: the name or an option is invalid.
        """
        if not _QUEUE_NAME.fullmatch(name):
            raise ConfigError(f"the name of a queue is {name!r}; allowed: up to 38 letters, digits, '.', '_' and '-'")
        option = self.options.get
        rules = AttemptRules.checked(option("attempts", ATTEMPTS_MAX), option("pauses", PAUSES_S), None)
        rules = replace(rules, on_abandoned=on_abandoned)
        return JobQueue(self._store.kv, f"{self._store.prefix}queues/{name}", option("ttl", TTL_S), rules)

    @fails_fast
    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        self.validate_task(task)
        args, kwargs = _checked_json([args, kwargs], "the arguments")
        record = Record(
            task=task.module_path,
            args=list(args),
            kwargs=dict(kwargs),
            enqueued_at=_now(),
            run_after=_text(task.run_after),
        )
        task_id = f"{task.queue_name}.{secrets.token_hex(12)}"
        result = self._result(task_id, record)  # Raises an error if a worker could not import the task.
        at = task.run_after and task.run_after.astimezone()  # Without USE_TZ, it is a naive time in TIME_ZONE.
        self.queue(task.queue_name).put(bytes(record), id=task_id, at=at)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    @fails_fast
    def get_result(self, result_id: str) -> Any:
        name = str(result_id).rpartition(".")[0]
        if not _QUEUE_NAME.fullmatch(name):
            raise TaskResultDoesNotExist(result_id)
        # One transaction removes the job and stores the result. In this order, the two reads cannot miss both.
        job = self.queue(name).find(result_id)
        stored = self._store.kv.get(self._key(result_id)) or job
        if stored is None:
            raise TaskResultDoesNotExist(result_id)
        record = Record.parse(stored.value)
        if job is None and record.finished_at is None:  # The job was deleted.
            raise TaskResultDoesNotExist(result_id)
        if job is not None and record.status != "SUCCESSFUL":
            record.follow(job)
        return self._result(result_id, record)

    def run(self, job: Job, *, on_time_limit: Callable[[], None] = lambda: None) -> None:
        """Run the task of a job, and store its result. The requests wait through an outage.

        If the task cannot be imported or the store refuses a request, the queue logs the error and repeats the job.
        An error in a receiver of `task_finished` is only logged, because the job has ended by then.

        At the time limit, another thread records the failure and calls `on_time_limit`, while the task might run on.
        """
        thread = threading.get_ident()

        def time_out() -> None:
            try:
                with job:
                    try:
                        raise _too_long(self._time_limit_s).with_traceback(_traceback_of(thread))
                    except TimeoutError as error:
                        self._fail(job, record, error)
            finally:
                on_time_limit()
                connections.close_all()  # Receivers might have opened some on this thread.

        with job:
            record = Record.parse(self._stored(job))
            record.begin(job.attempt)
            result = self._result(job.id, record)
            self._save(job, record, job.fence)
            signals.task_started.send(type(self), task_result=result)
            try:
                with _time_limit(self._time_limit_s, time_out):
                    value = _call(result, self._time_limit_s)
                record.return_value = _checked_json(value, "the return value")
            except _TimedOut:
                return
            except BaseException as error:  # As in Django's own backends, sys.exit fails only the task.
                self._fail(job, record, error)
                return
            self._succeed(job, record)

    def report_abandoned(self, task_id: str) -> None:
        """Send `task_finished` for a task whose worker has died in the last attempt."""
        try:
            result = self._retry_through_outage(lambda: self.get_result(task_id), task_id)
        except (ImportError, InvalidTask, TaskResultDoesNotExist, TypeError, ValueError) as error:
            log.warning("task_finished is not sent for the failed task %s: %r", task_id, error)
        else:
            signals.task_finished.send_robust(type(self), task_result=result)

    def _succeed(self, job: Job, record: Record) -> None:
        def finish(put: TxnOperation) -> None:
            try:
                job.done(put)
            except RequestError as error:
                if not is_outage(error) or self._stored(job) != bytes(record):
                    raise
                job.fail()  # Only the response was lost. The job is gone, so this ends the attempt without a write.

        record.status, record.finished_at = "SUCCESSFUL", _now()
        self._retry_through_outage(lambda: self._write(job.id, record, finish), job)
        signals.task_finished.send_robust(type(self), task_result=self._result(job.id, record))

    def _fail(self, job: Job, record: Record, error: BaseException) -> None:
        """Call this while the error is being handled, because receivers of the signal read `sys.exc_info`."""
        is_final = job.is_last_attempt or not self.options.get("retry", False)
        record.add_error(type(error), "".join(format_exception(error)))
        record.status, record.finished_at = ("FAILED", _now()) if is_final else ("READY", None)
        # This worker's lease on the job might have expired in an outage. The job's key changes when another takes it.
        self._save(job, record, KeyReference(job.item.key).mod_revision == job.item.mod_revision)
        job.fail(error, retry=not is_final, timeout=FOR_EVER_S)
        if is_final:
            signals.task_finished.send_robust(type(self), task_result=self._result(job.id, record))
        else:
            log.warning("%s has failed in %r, and will be repeated", record.task, job, exc_info=error)

    def _stored(self, job: Job) -> bytes:
        """Return the latest record of a job's task."""
        return (self._retry_through_outage(lambda: self._store.kv.get(self._key(job.id)), job) or job).value

    def _save(self, job: Job, record: Record, is_ours: Condition) -> None:
        def commit(put: TxnOperation) -> None:
            txn = self._store.kv.txn().when(is_ours).then(put)
            txn._request.usesReserve = True  # A full store still accepts it, because it helps to empty a queue.
            if not txn.commit().succeeded:
                raise LeaseLost(f"{job!r} no longer belongs to this worker")

        self._retry_through_outage(lambda: self._write(job.id, record, commit), job)

    def _retry_through_outage(self, request: Callable[[], T], subject: object) -> T:
        """Repeat a request until the store answers. No event loop is needed, because the coroutine never suspends."""

        async def send() -> T:
            return request()

        return finished(retried_through_outage(send, self._store.kv._sender, subject))

    def _write(self, task_id: str, record: Record, commit: Callable[[TxnOperation], None]) -> None:
        """Pass the put of a record to `commit`. Unlike that of a `ttl`, its lease can be evictable."""
        self._store.with_lease(
            self._result_ttl_s,
            lambda lease: commit(self._store.kv.op.put(self._key(task_id), bytes(record), lease=lease)),
            is_evictable=self._store.evicts is not False,
        )

    def _key(self, task_id: str) -> str:
        return f"{self._store.prefix}results/{task_id}"

    def _result(self, task_id: str, record: Record) -> Any:
        """Return Django's `TaskResult` for a record."""
        task = import_string(record.task)
        if not isinstance(task, base.Task):
            raise InvalidTask(f"{record.task} is not a task; put @task above the function's other decorators")
        queue_name = task_id.rpartition(".")[0]
        result = base.TaskResult(
            task=task.using(queue_name=queue_name, run_after=_time(record.run_after), backend=self.alias, priority=0),
            id=task_id,
            status=base.TaskResultStatus(record.status),
            enqueued_at=_time(record.enqueued_at),
            started_at=_time(record.started_at),
            last_attempted_at=_time(record.last_attempted_at),
            finished_at=_time(record.finished_at),
            args=record.args,
            kwargs=record.kwargs,
            backend=self.alias,
            errors=[base.TaskError(exception_class_path=path, traceback=text) for path, text in record.errors],
            worker_ids=list(record.worker_ids),
        )
        object.__setattr__(result, "_return_value", record.return_value)  # Django's backends set it in this way.
        return result


def backend_of(alias: str) -> RaftkvBackend:
    """Return a backend of the setting TASKS.

    Raises:
        ConfigError: there is no such backend, or it is not raftkv's.
    """
    backend = task_backends[alias] if alias in task_backends.settings else None
    if not isinstance(backend, RaftkvBackend):
        raise ConfigError(f"TASKS[{alias!r}] must exist, and have the BACKEND {__name__}.RaftkvBackend")
    return backend


class _TimedOut(Exception):
    """A task has ended after its time limit, so its failure is already recorded."""


@contextmanager
def _time_limit(limit_s: float | None, time_out: Callable[[], None]) -> Iterator[None]:
    """If the block takes too long, call `time_out` on another thread, and raise `_TimedOut` when both have ended."""
    if limit_s is None:
        yield
        return
    first = threading.Lock()
    timer = threading.Timer(limit_s, lambda: time_out() if first.acquire(blocking=False) else None)
    timer.start()
    try:
        yield
    finally:
        is_in_time = first.acquire(blocking=False)
        timer.cancel()
        timer.join()
        if not is_in_time:
            raise _TimedOut


def _traceback_of(thread: int) -> TracebackType | None:
    """Return where another thread is now."""
    frame, traceback = sys._current_frames().get(thread), None
    while frame is not None:
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno or 0)
        frame = frame.f_back
    return traceback


def _too_long(limit_s: float | None) -> TimeoutError:
    return TimeoutError(f"the time limit of {limit_s:g} s has passed")


def _call(result: Any, limit_s: float | None) -> Any:
    """Call a task. A coroutine is cancelled at the time limit."""
    task = result.task
    args = [base.TaskContext(task_result=result), *result.args] if task.takes_context else result.args

    async def cancellable() -> Any:
        try:
            async with asyncio.timeout(limit_s) as limit:
                return await task.acall(*args, **result.kwargs)
        except TimeoutError as error:
            if limit.expired():
                raise _too_long(limit_s) from error
            raise

    with ending_forked_children():
        if limit_s is not None and inspect.iscoroutinefunction(task.func):
            return async_to_sync(cancellable)()
        return task.call(*args, **result.kwargs)


def _checked_json(value: Any, what: str) -> Any:
    """Convert a value to the types of JSON.

    Raises:
        TypeError: JSON has no type for a part of it.
        ValueError: it is too large, or contains bytes that are not UTF-8.
    """
    converted = normalize_json(value)
    if (size := len(json.dumps(converted))) > JSON_BYTES_MAX:
        raise ValueError(f"the JSON of {what} of this task has {size} bytes; allowed: {JSON_BYTES_MAX}")
    return converted


def _now() -> str:
    return str(timezone.now().isoformat())


def _text(at: datetime | None) -> str | None:
    return None if at is None else at.isoformat()


def _time(text: str | None) -> datetime | None:
    return None if text is None else datetime.fromisoformat(text)
