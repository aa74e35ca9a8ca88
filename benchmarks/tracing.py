"""Measure the CPU time that `raftkv.otel` adds to a call, beside the SDK's own cost of a span and a measurement.

An asyncio client reads a key from many tasks, with tracing off and on in turns. The SDK samples every span and exports
none. Its own cost is that of a span and a measurement with the same attributes, in a plain loop. The least time of all
rounds counts, because other processes can only add to it.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import SpanKind

import raftkv
import raftkv.otel
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import running

TASKS: Final = 50
RATIO_MAX: Final = 2.0
LABELS: Final = {"db.system.name": "raftkv", "db.operation.name": "get", "server.address": "host", "server.port": 2379}


def sdk_us(traces: TracerProvider, metrics: MeterProvider, count: int) -> float:
    """Return the CPU time of a span and a measurement."""
    tracer, histogram = traces.get_tracer("plain"), metrics.get_meter("plain").create_histogram("duration")
    began = time.process_time()
    for _ in range(count):
        tracer.start_span("get", kind=SpanKind.CLIENT, attributes=LABELS).end()
        histogram.record(0.001, LABELS)
    return (time.process_time() - began) / count * 1e6


async def call_us(kv: raftkv.AsyncClient, count: int) -> float:
    """Return the CPU time of a get."""
    each = max(1, count // TASKS)

    async def read() -> None:
        for _ in range(each):
            await kv.get("key")

    began = time.process_time()
    await asyncio.gather(*(read() for _ in range(TASKS)))
    return (time.process_time() - began) / (each * TASKS) * 1e6


async def measure(endpoint: str, count: int, rounds: int) -> tuple[float, ...]:
    """Return the least times of an untraced call, of a traced one, and of the SDK."""
    traces, metrics = TracerProvider(), MeterProvider([InMemoryMetricReader()])
    times = []
    async with raftkv.aio.connect(endpoint) as kv:
        await kv.put("key", "value")
        for _ in range(rounds):
            off_us = await call_us(kv, count)
            raftkv.otel.instrument(tracer_provider=traces, meter_provider=metrics)
            on_us = await call_us(kv, count)
            raftkv.otel.uninstrument()
            times.append((off_us, on_us, sdk_us(traces, metrics, count)))
    return tuple(map(min, zip(*times, strict=True)))


@benchmark("tracing")
@option("--calls", default=5000)
@option("--rounds", default=15)
def main(calls: int, rounds: int) -> Result:
    """Measure the CPU time that tracing adds to a call. It may be twice the SDK's own for a span and a measurement.

    \b
    python -m benchmarks.tracing
    python -m benchmarks.tracing --calls 1000 --rounds 5
    """  # noqa: D301 - click reads the \b
    with running("raftkv") as cluster:
        off_us, on_us, own_us = asyncio.run(measure(cluster.endpoints[cluster.wait_for_leader()], calls, rounds))
    ratio = (on_us - off_us) / own_us
    lines = [
        f"a get takes {off_us:.1f} µs without tracing, and {on_us:.1f} µs with it",
        f"a span and a measurement take {own_us:.1f} µs; tracing adds {ratio:.2f} times that (allowed: {RATIO_MAX:g})",
    ]
    return Result({"off_us": off_us, "on_us": on_us, "sdk_us": own_us, "ratio": ratio}, lines, ratio <= RATIO_MAX)


if __name__ == "__main__":
    main()
