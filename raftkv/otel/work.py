"""The spans of jobs and scheduled runs. They are current while the program works, so its calls appear below them.

A job comes from a job queue, and its `_claim` has the state of this worker's attempt. A *run* is one call of a periodic
job. See `raftkv.client.scheduling`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial, wraps
from inspect import iscoroutinefunction
from typing import Any, Final

from opentelemetry import context, trace
from opentelemetry.context import Context
from opentelemetry.trace import Span, SpanKind, StatusCode

from raftkv.client.scheduling.attempts import is_orderly
from raftkv.client.scheduling.every import PeriodicJob
from raftkv.client.scheduling.jobs import TakenJob
from raftkv.client.scheduling.periods import RunState
from raftkv.client.scheduling.running import TimeLimitExceeded
from raftkv.otel.calls import Attributes, Function, Telemetry, failure_labels, is_suppressed
from raftkv.otel.reentry import finish_span, start_span

_SPAN: Final = "_span"
"""The attribute of a job that holds its open `JobSpan`."""


class JobSpan:
    """The span of one attempt of a job. It lasts as long as the outermost `with job:`."""

    def __init__(self, job: TakenJob, telemetry: Telemetry, began_ns: int | None) -> None:
        queue = job._store.label
        attributes: Attributes = {
            "messaging.system": "raftkv",
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
            "messaging.destination.name": queue,
            "raftkv.attempt": job.attempt,
        }
        if telemetry.records_keys:
            attributes["messaging.message.id"] = job.id
        self._span = start_span(
            telemetry.tracer, f"process {queue}", kind=SpanKind.CONSUMER, attributes=attributes, start_time=began_ns
        )
        self._token = context.attach(trace.set_span_in_context(self._span))
        self._process = os.getpid()
        self.depth = 0
        self.error_type = ""

    def end(self, *, is_timed_out: bool, is_abandoned: bool) -> None:
        if not is_abandoned:  # The garbage collector closes a coroutine in another context.
            context.detach(self._token)
        if self._process == os.getpid():
            finish_span(self._span, partial(_end, "time_limit" if is_timed_out else self.error_type))


def _enter(job: TakenJob, telemetry: Telemetry, began_ns: int | None = None) -> None:
    if _SPAN not in vars(job) and not is_suppressed():
        vars(job)[_SPAN] = JobSpan(job, telemetry, began_ns)
    if (span := vars(job).get(_SPAN)) is not None:
        span.depth += 1


def _leave(job: TakenJob, error: BaseException | None) -> None:
    _note_failure(job, _type_of(error))
    if (span := vars(job).get(_SPAN)) is not None:  # The block can be older than `instrument`.
        span.depth -= 1
        if not span.depth:
            del vars(job)[_SPAN]
            span.end(is_timed_out=job._claim.is_timed_out, is_abandoned=isinstance(error, GeneratorExit))


def _note_failure(job: TakenJob, error_type: str) -> None:
    if (span := vars(job).get(_SPAN)) is not None:
        span.error_type = span.error_type or error_type


def _type_of(error: BaseException | None) -> str:
    """An orderly stop is no failure of the work."""
    return "" if error is None or is_orderly(error) else str(failure_labels(error)["error.type"])


def _end(error_type: str, span: Span, end_ns: int) -> None:
    if error_type:
        span.set_attribute("error.type", error_type)
        span.set_status(StatusCode.ERROR)
    span.end(end_ns)


def _around(function: Function, block: Function) -> Function:
    """Wrap a plain or a coroutine function in the context manager that `block` returns for the same arguments."""

    @wraps(function)
    def plain(*args: Any, **kwargs: Any) -> Any:
        with block(*args, **kwargs):
            return function(*args, **kwargs)

    @wraps(function)
    async def awaited(*args: Any, **kwargs: Any) -> Any:
        with block(*args, **kwargs):
            return await function(*args, **kwargs)

    return awaited if iscoroutinefunction(function) else plain


def entering_job(function: Function, telemetry: Telemetry) -> Function:
    """Wrap `__enter__` or `__aenter__` of a job."""

    @contextmanager
    def block(job: TakenJob) -> Iterator[None]:
        yield
        _enter(job, telemetry)

    return _around(function, block)


def leaving_job(function: Function) -> Function:
    """Wrap `__exit__` or `__aexit__` of a job."""

    @contextmanager
    def block(job: TakenJob, _: object, error: BaseException | None, __: object) -> Iterator[None]:
        try:
            yield
        finally:
            _leave(job, error)

    return _around(function, block)


def ending_job(function: Function, telemetry: Telemetry, *, error_type: str = "") -> Function:
    """Wrap a method that ends an attempt. Without a `with` block, the job's span is created now, with its earlier start."""

    @contextmanager
    def block(job: TakenJob) -> Iterator[None]:
        work_s = time.monotonic() - (job._claim.began_at or time.monotonic())
        _enter(job, telemetry, time.time_ns() - int(work_s * 1e9))
        _note_failure(job, error_type)
        try:
            yield
        except BaseException as error:
            _leave(job, error)
            raise
        _leave(job, None)

    return _around(function, lambda job, *_, **__: nullcontext() if job._claim.is_ended else block(job))


def running_schedule(function: Function, telemetry: Telemetry) -> Function:
    """Wrap the method that calls a periodic job. Each run is a trace of its own, without a parent."""

    @contextmanager
    def block(schedule: PeriodicJob, state: RunState, *_: object) -> Iterator[None]:
        attributes: Attributes = {
            "raftkv.schedule.name": schedule.name,
            "raftkv.run.id": schedule._id_of(state),
            "raftkv.attempt": state.attempt,
        }
        span = start_span(telemetry.tracer, f"run {schedule.name}", context=Context(), attributes=attributes)
        token = context.attach(trace.set_span_in_context(span, Context()))
        error_type = ""
        try:
            yield
        except BaseException as error:
            error_type = "time_limit" if isinstance(error, TimeLimitExceeded) else _type_of(error)
            raise
        finally:
            context.detach(token)
            finish_span(span, partial(_end, error_type))

    return _around(function, block)
