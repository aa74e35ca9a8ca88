"""`raftkv.otel` with OpenTelemetry's SDK, for both clients.

docs/glossary.md explains *session*, *namespace* and *mirror*. `node` is the address of a one-node cluster. `store` is
a `FakeStore`, a gRPC server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

import asyncio
import inspect
import io
import threading
import time
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from opentelemetry.instrumentation.utils import suppress_instrumentation
from opentelemetry.sdk.metrics import Meter, MeterProvider
from opentelemetry.sdk.metrics.export import ConsoleMetricExporter, InMemoryMetricReader, PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter, SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import raftkv
import raftkv.otel
from raftkv.adapters import entries
from raftkv.client.threads.direct_line import CALLS_BEFORE
from raftkv.client.threads.forwarding import settled
from tests.support import WAIT_S, eventually, wait_for

pytestmark = pytest.mark.long


class Recorded:
    """An SDK that keeps everything in memory."""

    def __init__(self):
        self.exporter, self.reader = InMemorySpanExporter(), InMemoryMetricReader()
        self.traces = TracerProvider(shutdown_on_exit=False)
        self.traces.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.metrics = MeterProvider([self.reader], shutdown_on_exit=False)
        self.span = self.traces.get_tracer("test").start_as_current_span

    def instrument(self, **options):
        raftkv.otel.instrument(tracer_provider=self.traces, meter_provider=self.metrics, **options)

    @property
    def spans(self):
        return sorted(self.exporter.get_finished_spans(), key=lambda span: span.start_time)

    @property
    def names(self):
        return [span.name for span in self.spans]

    def named(self, name):
        return [span for span in self.spans if span.name == name]

    def below(self, parent):
        return [span.name for span in self.spans if span.parent and span.parent.span_id == parent.context.span_id]

    @property
    def durations(self):
        (resource,) = self.reader.get_metrics_data().resource_metrics
        (metric,) = (metric for scope in resource.scope_metrics for metric in scope.metrics)
        return metric

    @property
    def text(self):
        return "".join(span.to_json() for span in self.spans) + self.reader.get_metrics_data().to_json()


@pytest.fixture
def recorded():
    recorded = Recorded()
    recorded.instrument()
    yield recorded
    raftkv.otel.uninstrument()


@pytest.fixture(params=["threads", "asyncio"])
async def kv(request, node):
    connect = raftkv.connect if request.param == "threads" else raftkv.aio.connect
    async with block(connect(node, timeout=WAIT_S, namespace=f"{time.time_ns()}/")) as client:
        yield client


@asynccontextmanager
async def block(manager):
    if hasattr(manager, "__aenter__"):
        async with manager as entered:
            yield entered
    else:
        with manager as entered:
            yield entered


async def listed(items):
    return [item async for item in items] if hasattr(items, "__aiter__") else list(items)


async def hold(manager):
    async with block(manager):
        pass


CALLS = {
    "put": lambda kv: kv.put("secret-key", "secret-value", ttl=60),
    "get": lambda kv: kv.get("secret-key"),
    "require": lambda kv: kv.require("secret-key"),
    "exists": lambda kv: kv.exists("secret-key"),
    "create": lambda kv: kv.create("secret-key", "secret-value"),
    "replace": lambda kv: kv.replace("secret-key", "secret-value", old="secret-value"),
    "expire": lambda kv: kv.expire("secret-key", 100),
    "time_to_live": lambda kv: kv.time_to_live("secret-key"),
    "increment": lambda kv: kv.increment("secret-counter", ttl=60),
    "put_many": lambda kv: kv.put_many({f"secret-{number}": "secret-value" for number in range(200)}),
    "get_many": lambda kv: kv.get_many(["secret-1", "secret-2"]),
    "range": lambda kv: listed(kv.range(prefix="secret-1")),
    "count": lambda kv: kv.count(prefix="secret-"),
    "txn": lambda kv: kv.txn().then(kv.op.put("secret-key", "secret-value")).commit(),
    "transact": lambda kv: kv.transact(lambda attempt: attempt.put("secret-key", "secret-value")),
    "delete": lambda kv: kv.delete(prefix="secret-"),
    "mirror": lambda kv: kv.mirror("secret-"),
    "leases": lambda kv: kv.leases(),
    "status": lambda kv: kv.status(kv.endpoints[0]),
    "members": lambda kv: kv.members(),
    "alarms": lambda kv: kv.maintenance.alarms(),
    "queue.put": lambda kv: kv.queue("mails").put("secret-value", id="secret-id"),
    "queue.counts": lambda kv: kv.queue("mails").counts(),
    "queue.failed": lambda kv: kv.queue("mails").failed(),
    "queue.jobs": lambda kv: listed(kv.queue("mails").jobs("failed")),
    "queue.delete": lambda kv: kv.queue("mails").delete("secret-id"),
    "queue.wait": lambda kv: kv.queue("mails").wait("secret-id"),
    "lock.acquire lock.release": lambda kv: hold(kv.lock("secret-lock")),
    "semaphore.acquire semaphore.release": lambda kv: hold(kv.semaphore("secret-slots", 2)),
    "election.campaign election.resign": lambda kv: hold(kv.leading("secret-election", value="secret-value")),
    "lease.grant lease.revoke": lambda kv: hold(kv.lease(60)),
    "register unregister": lambda kv: hold(kv.register("secret-key", "secret-value")),
}


async def test_each_call_is_one_span_below_the_callers_without_keys_or_values(recorded, kv):
    for names, call in CALLS.items():
        with recorded.span("caller") as caller:
            await settled(call(kv))

        assert recorded.below(caller) == names.split()
    assert len(recorded.spans) == sum(1 + len(names.split()) for names in CALLS)
    assert {span.status.status_code for span in recorded.spans} == {StatusCode.UNSET}
    assert "secret" not in recorded.text


async def test_keys_are_recorded_on_request_and_only_in_spans(recorded, kv):
    recorded.instrument(record_keys=True)

    for call in CALLS.values():
        await settled(call(kv))

    keys = {span.name: span.attributes.get("raftkv.key") for span in recorded.spans}
    assert [keys[name] for name in ("put", "delete", "range", "lock.acquire", "register", "queue.put")] == [
        *("secret-key", "secret-", "secret-1", "secret-lock", "secret-key", "mails")
    ]
    assert "secret-value" not in recorded.text
    assert "secret" not in recorded.reader.get_metrics_data().to_json()


def test_every_public_method_that_sends_a_request_is_traced():
    kinds = raftkv.AsyncClient, raftkv.client.AsyncJobQueue, raftkv.client.AsyncMaintenance
    before = {(kind, name): method for kind in kinds for name, method in inspect.getmembers(kind)}

    raftkv.otel.instrument()
    same = {name for (kind, name), method in before.items() if getattr(kind, name) is method and name[0] != "_"}
    raftkv.otel.uninstrument()

    waiting = {name for (_, name), method in before.items() if inspect.iscoroutinefunction(method)}
    assert same & waiting <= {"close", "aclose", "get", "drain", "snapshot"}  # A snapshot goes through `maintenance`.
    assert all(getattr(kind, name) == method for (kind, name), method in before.items() if name[0] != "_")


def test_a_span_and_its_measurement_follow_the_conventions(recorded, node):
    with raftkv.connect(node, namespace="shop/") as kv:
        for number in range(2 * CALLS_BEFORE):  # The later ones are sent by the calling thread.
            kv.put(f"key-{number}", "v")

    host, port = node.split(":")
    labels = {"db.system.name": "raftkv", "db.operation.name": "put", "server.address": host, "server.port": int(port)}
    assert [(span.kind, dict(span.attributes)) for span in recorded.spans] == 2 * CALLS_BEFORE * [
        (SpanKind.CLIENT, labels | {"db.namespace": "shop/"})
    ]
    metric = recorded.durations
    (point,) = metric.data.data_points
    assert (metric.name, metric.unit) == ("db.client.operation.duration", "s")
    assert (point.attributes, point.count, point.explicit_bounds[0]) == (labels, 2 * CALLS_BEFORE, 0.001)


def test_tracing_works_beside_an_opentelemetry_that_takes_no_buckets(recorded, node, monkeypatch):
    create = Meter.create_histogram

    def before_1_30(self, name, unit="", description=""):
        return create(self, name, unit, description)

    monkeypatch.setattr(Meter, "create_histogram", before_1_30)
    recorded.instrument()
    with raftkv.connect(node) as kv:
        kv.get("k")

    assert (recorded.names, recorded.durations.data.data_points[0].count) == (["get"], 1)


def test_a_snapshot_and_the_calls_of_an_adapter_are_spans(recorded, node):
    with raftkv.connect(node) as kv:
        kv.snapshot(io.BytesIO())
        entries.update(kv, "entry", lambda _: entries.Entry(b"1", entries.NEVER))
        wait_for(lambda: kv.put("k", "v") and kv._sender.has_compound_commands())
        entries.add(kv, "entry", 1)

    assert [name for name in recorded.names if name != "put"] == ["snapshot", "change", "increment"]


async def test_calls_in_one_batch_are_below_their_own_callers(recorded, store):
    async def request(number):
        with recorded.span(f"request {number}"):
            await kv.put(str(number), "v")

    async with raftkv.aio.connect(store.address) as kv:
        await asyncio.gather(*map(request, range(10)))

    assert max(store.batches) > 1
    assert [recorded.below(*recorded.named(f"request {number}")) for number in range(10)] == 10 * [["put"]]


@pytest.mark.parametrize("warm_up", [0, 2 * CALLS_BEFORE], ids=["client's thread", "caller's thread"])
async def test_a_retry_after_a_failover_shows_on_the_span_of_its_call(recorded, new_store, warm_up):
    memory = {}
    first, second = await new_store(sessions=memory), await new_store(sessions=memory)

    def work():
        with raftkv.connect([first.address, second.address], prefer_leader=False) as kv:
            for _ in range(1 + warm_up):
                kv.put("k", "v")
            first.loses_answers = True
            kv.put("k", "v")

    await asyncio.to_thread(work)

    *_, before, retried = recorded.spans
    assert len(recorded.spans) == 2 + warm_up
    assert (before.events, before.attributes["server.port"]) == ((), first.port)
    assert (retried.status.status_code, retried.attributes["server.port"]) == (StatusCode.UNSET, second.port)
    assert retried.attributes["raftkv.retry.count"] >= 1
    assert first.address in retried.events[0].attributes["raftkv.reason"]


async def test_a_failed_write_shows_its_outcome(recorded, store):
    async with raftkv.aio.connect(store.address) as kv:
        await kv.put("k", "v")
        store.may_proceed.clear()
        with pytest.raises(raftkv.DeadlineExceeded):
            await kv.put("k", "v", timeout=0.3)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(kv.put("k", "v"), 0.1)
    with pytest.raises(raftkv.Cancelled):
        await kv.put("k", "v")

    assert [(span.attributes.get("error.type"), span.attributes.get("raftkv.outcome")) for span in recorded.spans] == [
        (None, None),
        ("raftkv.DeadlineExceeded", "unknown"),
        ("asyncio.exceptions.CancelledError", "unknown"),
        ("raftkv.Cancelled", "not_applied"),
    ]
    assert {span.status.status_code for span in recorded.spans[1:]} == {StatusCode.ERROR}
    assert len(recorded.durations.data.data_points) == 4


async def test_errors_record_no_text_and_a_missing_key_is_no_error(recorded, kv):
    await settled(kv.put("secret-key", "secret-value"))
    with pytest.raises(raftkv.ConfigError, match="secret"):
        await settled(kv.increment("secret-key"))
    with pytest.raises(KeyError):
        await settled(kv.require("secret-none"))

    assert [span.attributes.get("error.type") for span in recorded.spans] == [None, "raftkv.ConfigError", None]
    assert "raftkv.outcome" not in recorded.spans[1].attributes
    assert "secret" not in recorded.text


async def test_each_span_names_its_server_its_namespace_and_its_queue(recorded, kv):
    for call in CALLS.values():
        await settled(call(kv))

    assert [span.name for span in recorded.spans if {"server.port", "db.namespace"} - set(span.attributes)] == []
    of_queues = [span for span in recorded.spans if span.name.startswith("queue.")]
    assert {span.attributes["messaging.destination.name"] for span in of_queues} == {"mails"}


def test_the_server_of_an_embedded_member_is_its_socket(recorded, tmp_path):
    with raftkv.member(tmp_path, linger=0) as kv:
        kv.put("k", "v")

        (span,) = recorded.named("put")
        assert Path(span.attributes["server.address"]).is_socket()
        assert "server.port" not in span.attributes


async def test_calls_within_a_transaction_are_below_it(recorded, kv):
    await settled(kv.transact(lambda _: kv.get("other")))

    assert recorded.below(*recorded.named("transact")) == ["get"]


async def test_the_wait_for_a_lock_is_a_span_but_no_duration_of_the_store(recorded, kv):
    async with block(kv.lock("lock")):
        assert not await settled(kv.lock("lock").acquire(True, timeout=0.3))
        with pytest.raises(raftkv.DeadlineExceeded):
            await settled(kv.lock("lock").acquire(timeout=0.1))

    _, refused, failed = recorded.named("lock.acquire")
    assert (refused.attributes["raftkv.acquired"], refused.status.status_code) == (False, StatusCode.UNSET)
    assert refused.end_time - refused.start_time > 0.25e9
    assert failed.attributes["error.type"] == "raftkv.StillTaken"
    assert {point.attributes["db.operation.name"] for point in recorded.durations.data.data_points} == {"lock.release"}


async def test_a_shared_lock_has_the_spans_of_any_lock(recorded, kv):
    async with block(kv.lock("readers", shared=True)), block(kv.lock("readers", shared=True)):
        pass

    assert recorded.names == ["lock.acquire"] * 2 + ["lock.release"] * 2


async def test_renewals_and_idle_waits_make_no_spans(recorded, kv):
    async with block(kv.lease(5)), block(kv.lock("lock", ttl=5)), block(kv.register("me", "", ttl=5)):
        mirror = await settled(kv.mirror("config/"))
        recorded.exporter.clear()
        async with block(kv.every("1d", print, name="daily", ttl=2)), block(kv.watch("key")) as watch:
            for wait in kv.queue("empty", ttl=2).get, watch.next:
                with pytest.raises(raftkv.DeadlineExceeded):
                    await settled(wait(timeout=1.1))

        assert (recorded.names, dict(mirror)) == ([], {})


async def test_each_attempt_of_a_job_is_a_span_with_the_workers_calls_below_it(recorded, kv):
    queue = kv.queue("mails", pauses=0)
    await settled(queue.put("secret-value", id="secret-id"))

    async with block(await settled(queue.get(timeout=WAIT_S))):
        raise ValueError("secret-value")
    async with block(await settled(queue.get(timeout=WAIT_S))) as job:
        await settled(job.fail("secret-value"))
    async with block(await settled(queue.get(timeout=WAIT_S))) as job, block(job):
        await settled(kv.get("k"))
    await settled(kv.get("k"))

    spans = recorded.named("process mails")
    assert [span.attributes.get("error.type") for span in spans] == ["ValueError", "failed", None]
    assert [(span.kind, span.attributes["raftkv.attempt"]) for span in spans] == [
        (SpanKind.CONSUMER, attempt) for attempt in (1, 2, 3)
    ]
    assert [recorded.below(span) for span in spans] == [[], ["job.fail"], ["get", "job.done"]]
    assert recorded.spans[-1].parent is None
    assert "secret" not in recorded.text


async def test_a_job_from_several_queues_is_a_span_of_its_own_queue(recorded, kv):
    urgent, normal = kv.queue("urgent"), kv.queue("normal")
    await settled(normal.put("v"))
    await settled(urgent.put("v"))
    queues = kv.queues(urgent, normal)

    for _ in range(2):
        async with block(await settled(queues.get(timeout=WAIT_S))):
            pass

    assert recorded.names == ["queue.put", "queue.put", "process urgent", "job.done", "process normal", "job.done"]


def test_reading_the_members_for_discovery_makes_no_span(recorded, node):
    with raftkv.connect(node.replace("127.0.0.1", "localhost"), discover=True, timeout=WAIT_S) as kv:
        kv.get("k")
        wait_for(lambda: len(kv.endpoints) > 1)

    assert recorded.names == ["get"]


async def test_a_job_without_a_block_is_a_span_from_when_it_was_taken(recorded, kv):
    queue = kv.queue("mails")
    await settled(queue.put("v"))

    job = await settled(queue.get(timeout=WAIT_S))
    await settled(kv.get("k"))
    await settled(job.done())

    assert recorded.names == ["queue.put", "process mails", "get", "job.done"]


@pytest.mark.parametrize("time_limit", [None, WAIT_S])
async def test_each_scheduled_run_is_a_trace_of_its_own(recorded, kv, time_limit, monkeypatch):
    monkeypatch.setattr("raftkv.client.scheduling.every.RETRY_S", 0.01)

    def job(run):
        if run.attempt == 1:
            raise ValueError("secret-value")
        return kv.get("k")

    with recorded.span("start"):
        schedule = kv.every(1, job, name="report", time_limit=time_limit)
    async with block(schedule):
        await eventually(lambda: len(recorded.named("run report")) >= 2)

    failed, done, *_ = recorded.named("run report")
    assert (failed.attributes["error.type"], failed.parent) == ("ValueError", None)
    assert (done.attributes["raftkv.attempt"], done.parent, recorded.below(done)) == (2, None, ["get"])
    assert set(recorded.names) == {"start", "run report", "get"}


def test_threads_that_share_a_client_keep_their_own_parents(recorded, node):
    def request():
        with recorded.span("request"), kv.lock(str(id(kv))):
            kv.increment(f"n{id(kv)}")

    with raftkv.connect(node) as kv:
        threads = [threading.Thread(target=request) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    found = Counter(tuple(recorded.below(span)) for span in recorded.named("request"))
    assert found == {("lock.acquire", "increment", "lock.release"): 8}


def test_calls_of_exporters_are_not_traced(node):
    """Otherwise, each export would cause another one."""
    recorded, exported = Recorded(), []
    with raftkv.connect(node, namespace=f"{time.time_ns()}/") as kv:

        def store(item):
            exported.append(kv.put("exported", type(item).__name__))
            return ""

        recorded.traces.add_span_processor(BatchSpanProcessor(ConsoleSpanExporter(formatter=store)))
        reader = PeriodicExportingMetricReader(ConsoleMetricExporter(formatter=store))
        recorded.metrics = MeterProvider([reader], shutdown_on_exit=False)
        recorded.instrument()
        kv.get("k")
        recorded.metrics.shutdown()
        recorded.traces.shutdown()
        raftkv.otel.uninstrument()

    assert (recorded.names, len(exported)) == (["get"], 2)


async def test_nothing_is_recorded_while_suppressed_or_after_uninstrument(recorded, kv):
    with suppress_instrumentation():
        await settled(kv.get("k"))
    async with block(kv.lock("lock")):
        raftkv.otel.uninstrument()
        await settled(kv.get("k"))
        recorded.instrument()
        recorded.instrument()
        await settled(kv.exists("k"))
        raftkv.otel.uninstrument()

    assert [name for name in recorded.names if name != "lock.release"] == ["lock.acquire", "exists"]
