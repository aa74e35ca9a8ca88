"""Collects the metrics of a node for Prometheus."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from itertools import accumulate
from typing import Final, Protocol

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from raftkv.durations import Durations
from raftkv.errors import Code, RequestError
from raftkv.node import Node
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.pb.services import Method
from raftkv.raft import RoleName
from raftkv.server import Sources
from raftkv.server.certificate_dates import CertificateDates
from raftkv.server.inventory import Inventory
from raftkv.server.last_drill import LastDrill
from raftkv.server.metrics.application import ApplicationCollector
from raftkv.server.metrics.names import CODE_NAMES, HELP, OUR_HELP
from raftkv.server.metrics.raftkv_metrics import OwnCollector
from raftkv.server.own_reads import OwnReads
from raftkv.version import ETCD_API_VERSION

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
APPLY_WAIT_S = 0.2
"""Time limit for reading the state machine, so that a scrape still gets metrics while the state machine hangs."""
ROUND_TRIP_BOUNDS_S = tuple(0.0001 * 2**power for power in range(16))
NOT_ON_THE_CLIENTS_PORT = frozenset({"raftkv.peer.Peer"})

ALL_KEYS: Final = RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
WAIT_S: Final = 0.2


class HealthCounts(Protocol):
    """The numbers of successful and failed health checks."""

    @property
    def health_successes(self) -> int: ...

    @property
    def health_failures(self) -> int: ...


class Metrics:
    """The metrics of one node as text."""

    def __init__(self, sources: Sources, health: HealthCounts, inventory: Inventory) -> None:
        self._node = sources.node
        self._registry = CollectorRegistry()
        self._keys = KeyCount(sources.node)
        self._collector = NodeCollector(sources, health)
        self._registry.register(self._collector)
        self._own = OwnCollector(sources)
        self._registry.register(self._own)
        self._application = ApplicationCollector(sources, inventory)
        self._registry.register(self._application)
        self._drill = LastDrill(sources.node, sources.machine)  # The last failover test with `raftkv drill`.
        self._certificates = CertificateDates(sources.config)
        ProcessCollector(registry=self._registry)

    async def render(self) -> tuple[bytes, str]:
        """Return the current metrics and their content type, the text format of Prometheus."""
        # Apply committed log entries whose application was delayed because no client waits for them.
        with suppress(RequestError):
            await self._node.read_local(lambda _: None, timeout_s=APPLY_WAIT_S)
        self._collector.key_count, _ = await asyncio.gather(self._keys.poll(), self._application.poll())
        self._own.drill = await self._drill.poll()
        self._own.certificates = await self._certificates.poll()
        return generate_latest(self._registry), CONTENT_TYPE


class KeyCount:
    """Counts the keys. The first count reads the whole index, in steps between requests; later ones are fast."""

    def __init__(self, node: Node) -> None:
        self._reads = OwnReads(node)
        self._counting: asyncio.Task[None] | None = None
        self._count = 0

    async def poll(self) -> int:
        """Return the number of keys in the store; the last known number if counting takes too long."""
        if self._counting is None or self._counting.done():
            self._counting = asyncio.create_task(self._count_keys())
        await asyncio.wait([self._counting], timeout=WAIT_S)
        return self._count

    async def _count_keys(self) -> None:
        with suppress(RequestError):
            self._count = RangeResponse.FromString(await self._reads.read(ALL_KEYS)).count


class NodeCollector(Collector):
    """Collects the metrics that etcd has, too, on the event loop only.

    Set `key_count` before each collection: another thread counts the keys.
    """

    def __init__(self, sources: Sources, health: HealthCounts) -> None:
        self._sources = sources
        self._health = health
        self._round_trips: defaultdict[int, Durations] = defaultdict(lambda: Durations(ROUND_TRIP_BOUNDS_S))
        self.key_count = 0

    def describe(self) -> list[Metric]:
        """Return no metrics when the collector is registered, because the node might not have started yet."""
        return []

    def collect(self) -> Iterator[Metric]:
        yield from self._raft()
        yield from self._disk()
        yield from self._store()
        yield from self._watches()
        yield from self._network()
        yield from self._calls()

    def _raft(self) -> Iterator[Metric]:
        node, raft = self._sources.node, self._sources.node.raft
        yield _gauge("etcd_server_has_leader", bool(raft.leader))
        yield _gauge("etcd_server_is_leader", raft.role is RoleName.LEADER)
        yield _gauge("etcd_server_is_learner", raft.node_id in raft.membership.learners)
        yield _counter("etcd_server_leader_changes_seen_total", node.leader_changes)
        yield _gauge("etcd_server_proposals_committed_total", raft.commit_index)
        yield _gauge("etcd_server_proposals_applied_total", raft.applied_index)
        yield _gauge("etcd_server_proposals_pending", node.proposals_pending)
        yield _counter("etcd_server_proposals_failed_total", self._sources.services.call_counts.failed_writes)
        slow_writes = self._sources.machine.slow_writes
        yield _counter("etcd_server_slow_apply_total", slow_writes.costly.count + slow_writes.delayed.count)
        yield _plain_counter("etcd_server_health_success", self._health.health_successes)
        yield _plain_counter("etcd_server_health_failures", self._health.health_failures)
        yield _labelled("etcd_server_id", "server_id", f"{raft.node_id:x}")
        yield _labelled("etcd_server_version", "server_version", ETCD_API_VERSION)
        if version := self._sources.cluster_version:
            yield _labelled("etcd_cluster_version", "cluster_version", version)

    def _disk(self) -> Iterator[Metric]:
        log_writer, machine = self._sources.log_writer, self._sources.machine
        yield _histogram("etcd_disk_wal_fsync_duration_seconds", log_writer.sync_durations)
        yield _gauge("etcd_disk_wal_write_bytes_total", log_writer.bytes_written)
        yield _histogram("etcd_disk_backend_commit_duration_seconds", machine.commit_durations)
        yield _gauge("etcd_server_quota_backend_bytes", self._sources.capacity.usable_bytes())
        for name in ("etcd_mvcc_db_total_size_in_bytes", "etcd_debugging_mvcc_db_total_size_in_bytes"):
            yield _gauge(name, machine.bytes_on_disk)
        yield _gauge("etcd_mvcc_db_total_size_in_use_in_bytes", machine.bytes_in_use)

    def _store(self) -> Iterator[Metric]:
        machine = self._sources.machine
        counts = machine.operation_counts
        for prefix in ("etcd_mvcc", "etcd_debugging_mvcc"):
            yield _counter(f"{prefix}_put_total", counts.puts)
            yield _counter(f"{prefix}_delete_total", counts.deletes)
            yield _counter(f"{prefix}_range_total", counts.ranges)
            yield _counter(f"{prefix}_txn_total", counts.txns)
        yield _gauge("etcd_debugging_mvcc_keys_total", self.key_count)
        yield _counter("etcd_debugging_mvcc_db_compaction_keys_total", counts.compacted)
        yield _counter("etcd_debugging_store_expires_total", counts.expired)
        reads = _family("etcd_debugging_store_reads_total", ("action",))
        reads.add_metric(("get",), counts.ranges)
        writes = _family("etcd_debugging_store_writes_total", ("action",))
        writes.add_metric(("set",), counts.puts)
        writes.add_metric(("delete",), counts.deletes)
        yield from (reads, writes)
        yield _gauge("etcd_debugging_mvcc_current_revision", machine.revision)
        yield _gauge("etcd_debugging_mvcc_compact_revision", machine.compact_revision)

    def _watches(self) -> Iterator[Metric]:
        watches = self._sources.watches
        yield _gauge("etcd_debugging_mvcc_watch_stream_total", watches.stream_count)
        yield _gauge("etcd_debugging_mvcc_watcher_total", watches.watch_count)
        yield _gauge("etcd_debugging_mvcc_slow_watcher_total", watches.behind_count)
        yield _gauge("etcd_debugging_mvcc_pending_events_total", watches.pending_event_count)

    def _network(self) -> Iterator[Metric]:
        clients = self._sources.client_traffic
        yield _counter("etcd_network_client_grpc_received_bytes_total", clients.received_bytes)
        yield _counter("etcd_network_client_grpc_sent_bytes_total", clients.sent_bytes)
        sent = _family("etcd_network_peer_sent_bytes_total", ("To",))
        received = _family("etcd_network_peer_received_bytes_total", ("From",))
        failures = _family("etcd_network_peer_sent_failures_total", ("To",))
        for node, traffic in sorted(self._sources.transport.traffic().items()):
            peer = (f"{node:x}",)
            sent.add_metric(peer, traffic.sent_bytes)
            received.add_metric(peer, traffic.received_bytes)
            failures.add_metric(peer, traffic.dropped_count)
        yield from (sent, received, failures)
        name = "etcd_network_peer_round_trip_time_seconds"
        took = HistogramMetricFamily(name, HELP[name], labels=("To",))
        for node, found in sorted(self._sources.transport.measured().items()):
            self._round_trips[node].add(found.usual_round_trip_s)
        for node, durations in self._round_trips.items():
            took.add_metric((f"{node:x}",), _buckets(durations), durations.total_s)
        yield took

    def _calls(self) -> Iterator[Metric]:
        """Yield the counters of all methods. The counter for status OK is present even if it is 0, because Prometheus
        needs a first value to compute a rate. Other status codes appear once they have occurred.
        """
        labels = ("grpc_type", "grpc_service", "grpc_method")
        started = _family("grpc_server_started_total", labels)
        received = _family("grpc_server_msg_received_total", labels)
        sent = _family("grpc_server_msg_sent_total", labels)
        handled = _family("grpc_server_handled_total", ("grpc_code", *labels))
        took = HistogramMetricFamily(
            "grpc_server_handling_seconds", OUR_HELP["grpc_server_handling_seconds"], labels=labels
        )
        for rpc in self._sources.services.rpcs.values():
            method, counts = rpc.method, rpc.counts
            if method.service in NOT_ON_THE_CLIENTS_PORT:
                continue
            values = (_type_of(method), method.service, method.name)
            started.add_metric(values, counts.started)
            received.add_metric(values, counts.received)
            sent.add_metric(values, counts.sent)
            if any(counts.durations.counts):
                took.add_metric(values, _buckets(counts.durations), counts.durations.total_s)
            for code, count in ({Code.OK: 0} | counts.handled).items():
                handled.add_metric((CODE_NAMES[code], *values), count)
        yield from (started, received, sent, handled, took)


def _type_of(method: Method) -> str:
    match method.client_streaming, method.server_streaming:
        case False, False:
            return "unary"
        case False, True:
            return "server_stream"
        case True, False:
            return "client_stream"
        case _:
            return "bidi_stream"


def _gauge(name: str, value: float) -> Metric:
    return GaugeMetricFamily(name, HELP[name], value=float(value))


def _counter(name: str, value: float) -> Metric:
    return CounterMetricFamily(name, HELP[name], value=float(value))


def _plain_counter(name: str, value: float) -> Metric:
    """Return a counter without a type, because the Prometheus library would add `_total` to its name."""
    metric = Metric(name, HELP[name], "unknown")
    metric.add_sample(name, {}, float(value))
    return metric


def _labelled(name: str, label: str, value: str) -> Metric:
    """Return a metric that reports a text such as a version as its label, and always has the value 1."""
    metric = GaugeMetricFamily(name, HELP[name], labels=(label,))
    metric.add_metric((value,), 1.0)
    return metric


def _family(name: str, labels: tuple[str, ...]) -> CounterMetricFamily:
    return CounterMetricFamily(name, HELP[name], labels=labels)


def _histogram(name: str, durations: Durations) -> Metric:
    return HistogramMetricFamily(name, HELP[name], buckets=_buckets(durations), sum_value=durations.total_s)


def _buckets(durations: Durations) -> list[tuple[str, float]]:
    cumulative = list(accumulate(durations.counts))
    bounds = [*(f"{bound:g}" for bound in durations.bounds_s), "+Inf"]
    return [(bound, float(count)) for bound, count in zip(bounds, cumulative, strict=True)]
