"""OpenTelemetry for both clients: a span for each call, job and scheduled run, and a histogram of the calls' durations.

    import raftkv.otel

    raftkv.otel.instrument()

`instrument` replaces methods of the client's classes with wrappers, and `uninstrument` puts them back. The client never
imports this package, so it pays nothing while tracing is off.

`methods.py` lists the wrapped methods. `calls.py` records the span and the duration of a call, and `work.py` the spans
of jobs and scheduled runs. Both use the SDK through `reentry.py`, so that a signal handler or a finalizer cannot hang.

Not implemented: passing a trace to the servers, or from the producer of a job to its worker.

Source: https://opentelemetry.io/docs/specs/semconv/db/database-spans/, and database-metrics/ beside it.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from typing import Any, Final

try:
    from opentelemetry import metrics, trace
except ModuleNotFoundError as error:
    from raftkv.system.extras import how_to_install

    raise ModuleNotFoundError(f"raftkv.otel needs OpenTelemetry: {how_to_install('otel')}", name=error.name) from error

from raftkv.errors import ConfigError
from raftkv.otel.calls import Telemetry
from raftkv.otel.methods import wrap_all
from raftkv.version import __version__

__all__ = ["RaftkvInstrumentor", "instrument", "uninstrument"]

_KEYS_VARIABLE: Final = "OTEL_PYTHON_RAFTKV_RECORD_KEYS"
_wrapped: Final = ExitStack()


def instrument(
    *,
    tracer_provider: trace.TracerProvider | None = None,
    meter_provider: metrics.MeterProvider | None = None,
    record_keys: bool | None = None,
) -> None:
    """Trace the calls of all clients in this process, also of existing ones. A second call replaces the settings.

    Args:
        tracer_provider: by default the global one, even if it is set later.
        meter_provider: by default the global one, even if it is set later.
        record_keys: add keys, names of locks and IDs of jobs to the spans. By default, they are added if the environment
            variable OTEL_PYTHON_RAFTKV_RECORD_KEYS is "true".

    Raises:
        ConfigError: `record_keys` is not True, False or None.
    """
    if record_keys is None:
        record_keys = os.environ.get(_KEYS_VARIABLE, "").lower() == "true"
    if not isinstance(record_keys, bool):
        raise ConfigError(f"record_keys is {record_keys!r}; allowed: True or False")
    tracer = trace.get_tracer("raftkv", __version__, tracer_provider)
    meter = metrics.get_meter("raftkv", __version__, meter_provider)
    uninstrument()
    wrap_all(Telemetry(tracer, meter, record_keys=record_keys), _wrapped)


def uninstrument() -> None:
    """Stop tracing. Does nothing if tracing is off."""
    _wrapped.close()


class RaftkvInstrumentor:
    """The entry point for `opentelemetry-instrument`, with the methods of OpenTelemetry's own instrumentors."""

    def instrument(self, **options: Any) -> None:
        """Call `raftkv.otel.instrument`. Options for other instrumentors are ignored."""
        instrument(**{name: options.get(name) for name in ("tracer_provider", "meter_provider", "record_keys")})

    def uninstrument(self, **_: Any) -> None:
        """Call `raftkv.otel.uninstrument`."""
        uninstrument()
