"""The span and the measurement of one call.

A call makes itself current in a context variable. Each `Operation` (the client's object for one request) that is
created meanwhile refers to it, also on the client's thread, which gets a copy of the caller's context. Attempts are
therefore found whichever batch of requests carries them.

No text of an exception is recorded, because it can quote a key or a value.
"""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial, wraps
from typing import Any, Final

from opentelemetry import context, metrics, trace
from opentelemetry.trace import Span, SpanKind, StatusCode

from raftkv.client.operation import Operation
from raftkv.client.transport.access import Access
from raftkv.errors import Outcome, RaftkvError, RequestError
from raftkv.net.endpoints import target_of
from raftkv.otel.reentry import finish_span, is_deferred_step, start_span

Function = Callable[..., Any]
Attributes = dict[str, str | int]

BUCKETS_S: Final = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10)
"""The histogram buckets of OpenTelemetry's semantic conventions."""
RETRY_EVENTS_MAX: Final = 16
"""Later retries of a call are only counted."""
_SUPPRESSED: Final = "suppress_instrumentation"
"""The key in OpenTelemetry's context that its function of this name sets."""
_EXPORTING: Final = getattr(context, "_SUPPRESS_INSTRUMENTATION_KEY", _SUPPRESSED)
"""The key that the SDK sets while it calls an exporter. It has no public name."""

_current: Final = ContextVar["Call | None"]("raftkv_call", default=None)


class Telemetry:
    """The destinations and settings of `instrument`."""

    def __init__(self, tracer: trace.Tracer, meter: metrics.Meter, *, record_keys: bool) -> None:
        self.tracer = tracer
        self.records_keys = record_keys
        create = partial(
            meter.create_histogram,
            "db.client.operation.duration",
            unit="s",
            description="Duration of database client operations.",
        )
        # `opentelemetry-instrument` finds raftkv also without its extra, and skips all further libraries after an error.
        takes_buckets = "explicit_bucket_boundaries_advisory" in inspect.signature(create).parameters  # Since 1.30.
        self.durations = create(explicit_bucket_boundaries_advisory=BUCKETS_S) if takes_buckets else create()


@dataclass(frozen=True, slots=True)
class Traced:
    """How a method is traced. Functions get the method's object.

    Attributes:
        name: name of the span, or a function that returns it. None means that the client itself makes the call.
        key: returns the key from the object and the arguments.
        is_wait: the call waits for other processes, so its duration says nothing about the store and is not measured.
        is_parent: the call runs code of the program, whose spans belong below its own.
        calls_itself: other traced methods of the same object that it calls are a part of it.
        is_key_error_a_result: a KeyError only reports a missing key.
        queue: returns the name of the job queue.
    """

    name: str | Callable[[Any], str | None]
    key: Callable[[Any, tuple[Any, ...], Mapping[str, Any]], object] | None = None
    is_wait: bool = False
    is_parent: bool = False
    calls_itself: bool = False
    is_key_error_a_result: bool = False
    queue: Callable[[Any], str] | None = None


class Call:
    """A call in progress. Background tasks that it starts inherit it, and outlive it."""

    __slots__ = (
        "_access",
        "_address",
        "_began",
        "_labels",
        "_retries",
        "_retry_count",
        "_span",
        "_telemetry",
        "_tokens",
        "_traced",
        "details",
        "has_write",
        "is_open",
        "owner_id",
    )

    def __init__(self, telemetry: Telemetry, traced: Traced, name: str, owner: object) -> None:
        self.is_open = True
        self.has_write = False
        self.owner_id = id(owner) if traced.calls_itself else 0
        self._telemetry = telemetry
        self._traced = traced
        self._labels: Attributes = {"db.system.name": "raftkv", "db.operation.name": name}
        self._access: Access | None = None
        """The client's connection settings. Its `channels` are set if the program supplies grpcio channels."""
        self._address = ""
        self._retry_count = 0
        self._retries: list[tuple[int, str, str]] = []
        """The time, the endpoint and the reason of each. The client's thread leaves the SDK to the caller."""
        self.details: dict[str, str | int | bool] = {}
        """Attributes of the span that would give the metric too many values."""
        self._span = start_span(telemetry.tracer, name, kind=SpanKind.CLIENT, attributes=self._labels)
        self._began = time.perf_counter()
        parent = context.attach(trace.set_span_in_context(self._span)) if traced.is_parent else None
        self._tokens = _current.set(self), parent

    def sending(self, operation: Operation[Any], address: str, access: Access) -> None:
        """Record an attempt of one of the call's requests. Any thread may call this."""
        self._address, self._access = address, access
        if operation.was_sent:
            self._retry_count += 1
            if len(self._retries) < RETRY_EVENTS_MAX:
                self._retries.append((time.time_ns(), address, operation.last_error))

    def end(self, error: BaseException | None) -> None:
        """End the span, and record the duration."""
        seconds = time.perf_counter() - self._began
        self.is_open = False
        if not isinstance(error, GeneratorExit):  # The garbage collector closes a coroutine in another context.
            self._restore_context()
        has_same_stack = error is None  # Only an exception lets a finalizer end the call of a coroutine.
        if isinstance(error, KeyError) and self._traced.is_key_error_a_result:
            error = None
        access = self._access
        labels = {} if access is None or access.channels is not None else _server(self._address)
        if error is not None:
            labels = labels | failure_labels(error)
        self._add_details(error)
        finish_span(self._span, partial(self._record, seconds, labels), has_same_stack=has_same_stack)

    def _record(self, seconds: float, labels: Attributes, span: Span, end_ns: int) -> None:
        if span.is_recording():
            span.set_attributes(labels | self.details)
            for at_ns, address, reason in self._retries:
                event = {"raftkv.endpoint": address, "raftkv.reason": reason or "no answer"}
                span.add_event("raftkv.retry", event, at_ns)
            if "error.type" in labels:
                span.set_status(StatusCode.ERROR)
        span.end(end_ns)
        if not self._traced.is_wait:
            self._telemetry.durations.record(seconds, self._labels | labels)

    def _restore_context(self) -> None:
        own, parent = self._tokens
        _current.reset(own)
        if parent is not None:
            context.detach(parent)
        del self._tokens  # They refer to the caller's context, which background tasks must not keep alive.

    def _add_details(self, error: BaseException | None) -> None:
        details = self.details
        if self._access is not None and self._access.namespace is not None:
            details["db.namespace"] = str(self._access.namespace)
        if self._retry_count:
            details["raftkv.retry.count"] = self._retry_count
        if isinstance(error, RequestError):
            details["raftkv.outcome"] = error.outcome.name.lower()
        elif error is not None and self.has_write and not isinstance(error, RaftkvError):  # Such as a cancellation.
            details["raftkv.outcome"] = Outcome.UNKNOWN.name.lower()


def traced_calls(function: Function, traced: Traced, telemetry: Telemetry) -> Function:
    """Wrap a plain or a coroutine method, so that each call is a span."""

    def begin(owner: object, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call | None:
        name = traced.name if isinstance(traced.name, str) else traced.name(owner)
        outer = _current.get()
        if name is None or is_suppressed() or (outer is not None and outer.is_open and outer.owner_id == id(owner)):
            return None
        call = Call(telemetry, traced, name, owner)
        if traced.queue is not None:
            call.details["messaging.destination.name"] = traced.queue(owner)
        if args and isinstance(args[0], Operation):  # The request for the page of a range is older than its call.
            args[0].trace = call
        if telemetry.records_keys and traced.key is not None:
            _record_key(call, traced.key(owner, args, kwargs))
        return call

    def end(call: Call, result: object) -> None:
        if traced.is_wait and isinstance(result, bool):
            call.details["raftkv.acquired"] = result
        call.end(None)

    @wraps(function)
    def plain(owner: object, /, *args: Any, **kwargs: Any) -> Any:
        if (call := begin(owner, args, kwargs)) is None:
            return function(owner, *args, **kwargs)
        try:
            result = function(owner, *args, **kwargs)
        except BaseException as error:
            call.end(error)
            raise
        end(call, result)
        return result

    @wraps(function)
    async def awaited(owner: object, /, *args: Any, **kwargs: Any) -> Any:
        if (call := begin(owner, args, kwargs)) is None:
            return await function(owner, *args, **kwargs)
        try:
            result = await function(owner, *args, **kwargs)
        except BaseException as error:
            call.end(error)
            raise
        end(call, result)
        return result

    return awaited if inspect.iscoroutinefunction(function) else plain


def marking_operations(create: Function) -> Function:
    """Wrap `Operation.__init__`, so that an operation refers to the call that creates it."""

    def marking(operation: Operation[Any], *args: Any, **kwargs: Any) -> None:
        create(operation, *args, **kwargs)
        call = _current.get()
        if call is not None and call.is_open:
            operation.trace = call
            call.has_write |= not operation.kind.reads

    return marking


def note_attempt(operation: Operation[Any], address: str, access: Access) -> None:
    """Tell the call of an operation that it is about to be sent."""
    if (call := getattr(operation, "trace", None)) is not None:
        call.sending(operation, address, access)


def is_suppressed() -> bool:
    return bool(context.get_value(_EXPORTING) or context.get_value(_SUPPRESSED)) or is_deferred_step.get()


def _record_key(call: Call, key: object) -> None:
    if isinstance(key, str | bytes):
        call.details["raftkv.key"] = key if isinstance(key, str) else key.decode(errors="backslashreplace")


def failure_labels(error: BaseException) -> Attributes:
    """Name an exception as the program would catch it."""
    kind = next(kind for kind in type(error).__mro__ if not _is_internal(kind))
    module = "raftkv" if kind.__module__ == "raftkv.errors" else kind.__module__
    labels: Attributes = {"error.type": f"{module}.{kind.__qualname__}".removeprefix("builtins.")}
    if isinstance(error, RequestError):
        labels["db.response.status_code"] = error.code.name
    return labels


def _is_internal(kind: type) -> bool:
    """Whether a class only refines a public error for the client's own use."""
    return issubclass(kind, RequestError) and kind.__module__.startswith("raftkv.client.")


@cache
def _server(address: str) -> Attributes:
    target = target_of(address)
    if target.path:
        return {"server.address": target.path}
    return {"server.address": target.host, "server.port": target.port}
