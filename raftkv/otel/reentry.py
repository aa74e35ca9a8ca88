"""Keeps a call out of OpenTelemetry's SDK while its own thread is in there.

The locks of the SDK and its exporters are not reentrant. A signal handler, a finalizer or the callback of a gauge can make
a call while its thread holds one, also during a span or a collection of the program. Only the thread's stack shows all
these cases. Such a call leaves its span and its measurement to another thread, which can wait for the lock.
"""

from __future__ import annotations

import _thread
import logging
import os
import sys
import time
from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from functools import partial
from queue import SimpleQueue
from types import FrameType
from typing import Any, Final

from opentelemetry import trace
from opentelemetry.trace import NonRecordingSpan, Span, SpanContext

log = logging.getLogger("raftkv.client")

STEPS_MAX: Final = 4096
"""A span takes two steps. While this many wait for the SDK, further ones are dropped."""
_SDK_MODULES: Final = ("opentelemetry.sdk.", "opentelemetry.exporter.")

_Steps = SimpleQueue[tuple[Context, Callable[[], object]]]
_steps: Final[dict[int, _Steps]] = {}
"""By process ID, because a forked child lacks its parent's thread. Unlike a `Queue`, a `SimpleQueue` is reentrant."""

is_deferred_step: Final = ContextVar("raftkv_deferred_step", default=False)
"""Calls within a step are not traced. A span processor that makes one would otherwise cause steps without end."""


class DeferredSpan(NonRecordingSpan):
    """Stands for a span that the other thread starts. Spans that are deferred later find it as their parent."""

    def __init__(self, start: Callable[[], Span]) -> None:
        super().__init__(trace.get_current_span().get_span_context())
        self.started: Span | None = None
        _defer(partial(self._start, start))

    def _start(self, start: Callable[[], Span]) -> None:
        self.started = start()

    def get_span_context(self) -> SpanContext:
        return super().get_span_context() if self.started is None else self.started.get_span_context()


def start_span(tracer: trace.Tracer, name: str, *, start_time: int | None = None, **options: Any) -> Span:
    """Like `Tracer.start_span`. Change and end the span only through `finish_span`."""
    if not _is_within_sdk():
        return tracer.start_span(name, start_time=start_time, **options)
    return DeferredSpan(partial(tracer.start_span, name, start_time=start_time or time.time_ns(), **options))


def finish_span(span: Span, finish: Callable[[Span, int], object], *, has_same_stack: bool = False) -> None:
    """Call `finish` with the SDK's span and the current time in nanoseconds: now if that is safe, and otherwise later.

    `has_same_stack` promises that nothing has interrupted the SDK since `start_span`, and saves a look at the stack.
    """
    now_ns = time.time_ns()
    if isinstance(span, DeferredSpan):
        _defer(lambda: finish(span.started or trace.INVALID_SPAN, now_ns))
    elif has_same_stack or not _is_within_sdk():
        finish(span, now_ns)
    else:
        _defer(partial(finish, span, now_ns))


def _is_within_sdk() -> bool:
    frame: FrameType | None = sys._getframe(2)
    while frame is not None:
        if _is_of_sdk[frame.f_globals.get("__name__")]:
            return True
        frame = frame.f_back
    return False


class _SdkModules(dict[object, bool]):
    """Whether a module belongs to the SDK, by its name."""

    def __missing__(self, name: object) -> bool:
        self[name] = isinstance(name, str) and name.startswith(_SDK_MODULES)
        return self[name]


_is_of_sdk: Final = _SdkModules()


def _defer(step: Callable[[], object]) -> None:
    """Take no lock here. `threading.Thread.start` would."""
    new: _Steps = SimpleQueue()
    steps = _steps.setdefault(os.getpid(), new)
    if steps is new:
        try:
            _thread.start_new_thread(_run, (steps,))
        except RuntimeError:  # No thread can start, for example at the end of the program.
            del _steps[os.getpid()]
    if steps.qsize() < STEPS_MAX:
        steps.put((copy_context(), step))


def _run(steps: _Steps) -> None:
    while True:
        _take(*steps.get())


def _take(context: Context, step: Callable[[], object]) -> None:
    context.run(is_deferred_step.set, True)
    try:
        context.run(step)
    except Exception:  # A sampler or processor of the program has raised, and the call has no caller any more.
        log.exception("a span could not be recorded")
