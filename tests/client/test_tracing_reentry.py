"""Traced calls on a thread that holds a lock of OpenTelemetry's SDK, as in a signal handler or a finalizer.

`node` is the address of a one-node cluster. `store` is a `FakeStore`, a gRPC server in this process.
"""

import gc
import subprocess
import sys
import threading
from contextlib import suppress

import pytest
from opentelemetry.metrics import Observation
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExporter, SpanExportResult

import raftkv
import raftkv.otel
from tests.client.test_tracing import Recorded
from tests.support import PROGRAM_S, WAIT_S, wait_for


class LockingExporter(SpanExporter):
    """Runs `interruption` under its lock, when it exports the span "outer". Counts what would have been a deadlock."""

    def __init__(self):
        self.lock, self.holder, self.reentry_count = threading.Lock(), None, 0
        self.interruption = None

    def export(self, spans):
        if self.holder == threading.get_ident():
            self.reentry_count += 1
            return SpanExportResult.FAILURE
        with self.lock:
            self.holder = threading.get_ident()
            if spans[0].name == "outer":
                self.interruption()
            self.holder = None
        return SpanExportResult.SUCCESS


@pytest.fixture
def recorded():
    recorded = Recorded()
    recorded.instrument()
    yield recorded
    raftkv.otel.uninstrument()


@pytest.fixture
def kv(node):
    with raftkv.connect(node, timeout=WAIT_S) as client:
        yield client


@pytest.fixture
def interrupt(recorded, monkeypatch):
    """Returns a function that runs its argument under the lock of an exporter, below the span "request"."""
    exporter = LockingExporter()
    recorded.traces.add_span_processor(SimpleSpanProcessor(exporter))
    # The exporter's own context suppresses tracing. The code around it, which a signal can also interrupt, does not.
    monkeypatch.setattr("raftkv.otel.calls._EXPORTING", "never set")

    def interrupt(interruption):
        exporter.interruption = interruption
        with recorded.span("request"), recorded.span("outer"):
            pass
        assert exporter.reentry_count == 0

    return interrupt


def test_calls_that_interrupt_an_exporter_keep_their_parents_times_and_measurements(recorded, kv, interrupt):
    interrupt(lambda: kv.transact(lambda _: kv.get("k")))

    wait_for(lambda: recorded.named("transact") and len(recorded.durations.data.data_points) == 2)
    (request,), (transact,) = recorded.named("request"), recorded.named("transact")
    assert (recorded.below(request), recorded.below(transact)) == (["outer", "transact"], ["get"])
    assert request.start_time < transact.start_time < transact.end_time < request.end_time
    assert "server.port" in recorded.named("get")[0].attributes


def test_abandoned_blocks_that_the_collector_ends_within_the_sdk_are_recorded(recorded, kv, interrupt):
    def holding():
        with kv.lock("reentry/lock"):
            yield

    cycles = [[holding()]]
    cycles[0].append(cycles[0])
    next(cycles[0][0])

    interrupt(lambda: (cycles.clear(), gc.collect()))

    wait_for(lambda: recorded.named("lock.release"))
    assert kv.count(prefix="reentry/lock/") == 0


def test_a_job_that_ends_within_the_sdk_is_recorded(recorded, kv, interrupt):
    queue = kv.queue("reentry")
    queue.put("v")

    interrupt(queue.get(timeout=WAIT_S).done)

    wait_for(lambda: recorded.named("process reentry"))
    assert recorded.below(*recorded.named("process reentry")) == ["job.done"]


async def test_a_coroutine_that_is_closed_within_the_sdk_is_recorded(recorded, store, interrupt):
    async with raftkv.aio.connect(store.address) as kv:
        call = kv.get("k")
        with suppress(StopIteration):
            call.send(None)

        interrupt(call.close)

    wait_for(lambda: recorded.named("get"))


def test_the_callback_of_a_gauge_can_make_calls(recorded, kv):
    meter = recorded.metrics.get_meter("test")
    meter.create_observable_gauge("keys", [lambda _: [Observation(kv.count(prefix="none/"))]])

    recorded.reader.get_metrics_data()

    wait_for(lambda: recorded.named("count"))


SIGNALS = """
import signal, sys
from opentelemetry.instrumentation.utils import is_instrumentation_enabled
from opentelemetry.sdk.metrics import Histogram, MeterProvider
from opentelemetry.sdk.metrics.export import AggregationTemporality, InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
import raftkv, raftkv.otel

reader, exporter = InMemoryMetricReader({Histogram: AggregationTemporality.DELTA}), InMemorySpanExporter()
traces = TracerProvider()
traces.add_span_processor(SimpleSpanProcessor(exporter))
raftkv.otel.instrument(tracer_provider=traces, meter_provider=MeterProvider([reader]))
kv, handled = raftkv.connect(sys.argv[1], timeout=30), []
kv.get("k")

def handle(*_):
    kv.exists("k")
    handled.append(is_instrumentation_enabled())  # It is not while the SDK calls an exporter.
    if len(handled) < 300:
        signal.setitimer(signal.ITIMER_REAL, 0.002)

signal.signal(signal.SIGALRM, handle)
handle()
while len(handled) < 300:
    kv.get("k")
    for _ in range(10):
        reader.get_metrics_data()
        traces.get_tracer("program").start_span("own").end()
while sum(span.name == "exists" for span in exporter.get_finished_spans()) < sum(handled):
    pass
"""


@pytest.mark.long
def test_a_signal_handler_can_make_calls_while_the_program_records_and_collects(node):
    assert subprocess.run([sys.executable, "-c", SIGNALS, node], timeout=PROGRAM_S, check=False).returncode == 0
