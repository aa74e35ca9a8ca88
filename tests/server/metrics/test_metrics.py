"""Metrics with etcd's names exist, have the same types and labels, and change when etcd's change."""

from __future__ import annotations

import fnmatch
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftkv.durations import BOUNDS_S, Durations
from raftkv.pb import rpc_pb2
from raftkv.server.metrics.names import HELP, OUR_HELP
from tests.server.gateway.http import Http, HttpNodeAndEtcd, b64
from tests.server.grpc_api import Api
from tests.support import wait_for

ROOT = Path(__file__).parents[3]
OF_ETCD_3_4 = tuple(
    f"etcd_debugging_mvcc_{name}"
    for name in ("db_total_size_in_bytes", "put_total", "delete_total", "range_total", "txn_total")
)
"""Older names that later versions of etcd have dropped, and that raftkv keeps for existing dashboards."""
Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


def types_of(text: str) -> dict[str, str]:
    found = (line.split() for line in text.splitlines() if line.startswith("# TYPE "))
    return {name: kind for _, _, name, kind in found if name not in OUR_HELP}


def samples_of(http: Http) -> Samples:
    families = text_string_to_metric_families(http.get("/metrics").text)
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in families
        for sample in family.samples
    }


def value(http: Http, name: str, **labels: str) -> float:
    return samples_of(http)[name, frozenset(labels.items())]


def test_etcds_metrics_have_the_same_types(both: HttpNodeAndEtcd) -> None:
    ours, theirs = (types_of(http.get("/metrics").text) for http in (both.ours, both.theirs))

    assert set(HELP) <= set(ours)
    undeclared = {name for name, kind in ours.items() if kind == "untyped"}
    assert undeclared == {"etcd_server_health_success", "etcd_server_health_failures"}
    assert {name: theirs.get(name, kind) for name, kind in ours.items() if name not in undeclared} == {
        name: kind for name, kind in ours.items() if name not in undeclared
    }
    assert set(OF_ETCD_3_4) <= set(ours)
    only_ours = set(ours) - set(theirs) - undeclared - set(OF_ETCD_3_4)
    assert all(name.startswith("etcd_network_peer_") for name in only_ours)  # Etcd has them in clusters only.


def test_etcds_metrics_have_the_same_labels(both: HttpNodeAndEtcd) -> None:
    for http in (both.ours, both.theirs):
        http.put_key(b"labels", b"v")
    ours, theirs = samples_of(both.ours), samples_of(both.theirs)
    known = {(name, frozenset(key for key, _ in labels)) for name, labels in theirs}
    known |= {(name.removesuffix("_total"), labels) for name, labels in known}  # The parser adds it to every counter.
    of_methods = {
        frozenset(labels) for name, labels in theirs if name == "grpc_server_started_total"
    }  # Each method of this etcd

    for name, labels in (one for one in ours if not one[0].startswith((*OUR_HELP, *OF_ETCD_3_4))):
        assert (name, frozenset(key for key, _ in labels)) in known, name
    started = {labels for name, labels in ours if name == "grpc_server_started_total"}
    assert of_methods - started <= {
        labels for labels in of_methods if dict(labels)["grpc_service"] == "grpc.health.v1.Health"
    }


@pytest.mark.long
def test_metrics_have_the_content_type_of_prometheus(ours: Http) -> None:
    assert ours.get("/metrics").content_type == "text/plain; version=0.0.4; charset=utf-8"


def test_the_metrics_of_a_new_leader_equal_etcds(both: HttpNodeAndEtcd) -> None:
    for http in (both.ours, both.theirs):
        http.put_key(b"leader", b"v")
    ours, theirs = samples_of(both.ours), samples_of(both.theirs)
    for name in (
        "etcd_server_has_leader",
        "etcd_server_is_leader",
        "etcd_server_is_learner",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_proposals_pending",
        "etcd_server_proposals_failed_total",
    ):
        assert ours[name, frozenset()] == theirs[name, frozenset()], name
    quota = "etcd_server_quota_backend_bytes", frozenset()
    assert 0 < ours[quota] <= theirs[quota]  # The memory or the disk of this host can allow less.
    assert ours["etcd_server_version", frozenset({("server_version", "3.7.1")})] == 1
    assert ours["etcd_cluster_version", frozenset({("cluster_version", "3.7")})] == 1
    member = int(both.ours.post("/v3/cluster/member/list", {}).json["header"]["member_id"])
    assert ours["etcd_server_id", frozenset({("server_id", f"{member:x}")})] == 1


@pytest.mark.long
def test_metrics_count_committed_and_applied_proposals(ours: Http) -> None:
    before = samples_of(ours)
    for _ in range(5):
        ours.put_key(b"progress", b"v")
    after = samples_of(ours)

    for name in ("etcd_server_proposals_committed_total", "etcd_server_proposals_applied_total"):
        assert after[name, frozenset()] - before[name, frozenset()] == 5
    assert after["etcd_server_proposals_committed_total", frozenset()] == int(
        ours.post("/v3/maintenance/status", {}).json["raftIndex"]
    )


# Operations

KEY = b64(b"metrics/k")
OPERATIONS: dict[str, tuple[str, object]] = {
    "put": ("/v3/kv/put", {"key": KEY}),
    "range": ("/v3/kv/range", {"key": KEY}),
    "range of many": ("/v3/kv/range", {"key": KEY, "range_end": "AA=="}),
    "serializable range": ("/v3/kv/range", {"key": KEY, "serializable": True}),
    "delete": ("/v3/kv/deleterange", {"key": KEY}),
    "delete of many": ("/v3/kv/deleterange", {"key": KEY, "range_end": "AA=="}),
    "refused put": ("/v3/kv/put", {"key": ""}),
    "txn": ("/v3/kv/txn", {"success": [{"request_put": {"key": KEY}}, {"request_delete_range": {"key": "YQ=="}}]}),
    "txn of one": ("/v3/kv/txn", {"success": [{"request_put": {"key": KEY}}]}),
}


@pytest.mark.long
@pytest.mark.parametrize(("path", "request_"), OPERATIONS.values(), ids=OPERATIONS.keys())
def test_metrics_count_operations_as_etcd(both: HttpNodeAndEtcd, path: str, request_: object) -> None:
    names = [f"etcd_mvcc_{kind}_total" for kind in ("put", "delete", "range", "txn")]

    def grown(http: Http) -> list[float]:
        before = samples_of(http)
        http.post(path, request_)
        after = samples_of(http)
        return [after[name, frozenset()] - before[name, frozenset()] for name in names]

    assert grown(both.ours) == grown(both.theirs)


def test_metrics_count_keys_of_expired_leases_as_deletes(both: HttpNodeAndEtcd) -> None:
    def grown(http: Http) -> list[float]:
        http.post("/v3/lease/grant", {"TTL": "60", "ID": "77"})
        for number in range(3):
            http.post("/v3/kv/put", {"key": b64(b"metrics/leased/%d" % number), "lease": "77"})
        before = samples_of(http)
        http.post("/v3/lease/revoke", {"ID": "77"})
        after = samples_of(http)
        names = ("etcd_mvcc_delete_total", "etcd_mvcc_put_total", "etcd_mvcc_txn_total")
        return [after[name, frozenset()] - before[name, frozenset()] for name in names]

    assert grown(both.ours) == grown(both.theirs) == [3, 0, 1]


@pytest.mark.parametrize(
    ("path", "body", "labels"),
    [
        ("/v3/kv/range", {"key": KEY}, ("OK", "etcdserverpb.KV", "Range", "unary")),
        ("/v3/kv/range", {}, ("InvalidArgument", "etcdserverpb.KV", "Range", "unary")),
        ("/v3/kv/range", {"key": KEY, "revision": 10**9}, ("OutOfRange", "etcdserverpb.KV", "Range", "unary")),
        ("/v3/cluster/member/remove", {"ID": "1"}, ("NotFound", "etcdserverpb.Cluster", "MemberRemove", "unary")),
    ],
)
def test_metrics_count_json_requests_by_method_and_code(
    both: HttpNodeAndEtcd, path: str, body: object, labels: tuple[str, str, str, str]
) -> None:
    code, service, method, kind = labels
    of_method = {"grpc_service": service, "grpc_method": method, "grpc_type": kind}
    zero = {"grpc_server_handled_total": 0.0}

    def grown(http: Http) -> list[float]:
        names = ["grpc_server_started_total", "grpc_server_msg_received_total", "grpc_server_msg_sent_total"]
        keys = [(name, frozenset(of_method.items())) for name in names]
        keys.append(("grpc_server_handled_total", frozenset({**of_method, "grpc_code": code}.items())))
        before = samples_of(http)
        http.post(path, body)
        after = samples_of(http)
        return [after[key] - before.get(key, zero.get(key[0], 0.0)) for key in keys]

    assert grown(both.ours) == grown(both.theirs)


@pytest.mark.long
def test_metrics_count_grpc_calls_and_streams(ours: Http, over_grpc: Api) -> None:
    watch = {"grpc_service": "etcdserverpb.Watch", "grpc_method": "Watch", "grpc_type": "bidi_stream"}
    put = {"grpc_service": "etcdserverpb.KV", "grpc_method": "Put", "grpc_type": "unary"}
    before = samples_of(ours)
    call = over_grpc.channel.stream_stream(
        "/etcdserverpb.Watch/Watch",
        request_serializer=rpc_pb2.WatchRequest.SerializeToString,
        response_deserializer=rpc_pb2.WatchResponse.FromString,
    )(iter([rpc_pb2.WatchRequest(create_request={"key": b"metrics/w"})]), timeout=20.0)
    assert next(call).created
    over_grpc.put(b"metrics/w", b"v")
    assert next(call).events
    during = samples_of(ours)
    assert during["etcd_debugging_mvcc_watch_stream_total", frozenset()] == 1
    assert during["etcd_debugging_mvcc_watcher_total", frozenset()] == 1
    call.cancel()

    def ended() -> float:
        return value(ours, "grpc_server_handled_total", grpc_code="Canceled", **watch) if seen() else 0.0

    def seen() -> bool:
        return ("grpc_server_handled_total", frozenset({**watch, "grpc_code": "Canceled"}.items())) in samples_of(ours)

    wait_for(lambda: ended() >= 1)
    after = samples_of(ours)
    assert grown(before, after, "grpc_server_started_total", watch) == 1
    assert grown(before, after, "grpc_server_msg_received_total", watch) == 1
    assert grown(before, after, "grpc_server_msg_sent_total", watch) == 2
    assert grown(before, after, "grpc_server_started_total", put) == 1
    wait_for(lambda: value(ours, "etcd_debugging_mvcc_watch_stream_total") == 0)


def grown(before: Samples, after: Samples, name: str, labels: dict[str, str]) -> float:
    key = (name, frozenset(labels.items()))
    return after[key] - before[key]


# Disk and process


@pytest.mark.parametrize("name", ["etcd_disk_wal_fsync_duration_seconds", "etcd_disk_backend_commit_duration_seconds"])
def test_disk_histograms_have_etcds_buckets(both: HttpNodeAndEtcd, name: str) -> None:
    def bounds(http: Http) -> list[str]:
        return sorted(dict(labels)["le"] for sample, labels in samples_of(http) if sample == f"{name}_bucket")

    assert [float(bound) for bound in bounds(both.ours)] == [float(bound) for bound in bounds(both.theirs)]
    before = value(both.ours, f"{name}_count")
    both.ours.put_key(b"disk", b"v")
    both.theirs.put_key(b"disk", b"v")
    wait_for(lambda: value(both.ours, f"{name}_count") > before)
    samples = samples_of(both.ours)
    assert samples[f"{name}_bucket", frozenset({("le", "+Inf")})] == samples[f"{name}_count", frozenset()]
    assert samples[f"{name}_sum", frozenset()] > 0


@pytest.mark.long
def test_database_sizes_in_metrics_equal_those_of_status(ours: Http) -> None:
    ours.put_key(b"size", b"v" * 10_000)
    status = ours.post("/v3/maintenance/status", {}).json
    samples = samples_of(ours)

    assert samples["etcd_mvcc_db_total_size_in_bytes", frozenset()] >= int(status["dbSize"]) > 0
    assert samples["etcd_mvcc_db_total_size_in_use_in_bytes", frozenset()] > 0
    assert samples["etcd_debugging_mvcc_current_revision", frozenset()] == int(status["header"]["revision"])
    assert samples["etcd_disk_wal_write_bytes_total", frozenset()] > 10_000


def test_process_metrics_equal_etcds(both: HttpNodeAndEtcd) -> None:
    ours, theirs = (types_of(http.get("/metrics").text) for http in (both.ours, both.theirs))
    missing = ("process_virtual_memory_max_bytes", "process_network_")
    expected = {name for name in theirs if name.startswith("process_") and not name.startswith(missing)}
    assert {name for name in ours if name.startswith("process_")} == expected
    assert 1e7 < value(both.ours, "process_resident_memory_bytes") < 1e9


@pytest.mark.long
def test_metrics_count_health_checks(ours: Http) -> None:
    before = value(ours, "etcd_server_health_success")
    ours.get("/health")
    assert value(ours, "etcd_server_health_success") == before + 1
    assert value(ours, "etcd_server_health_failures") >= 0


def test_a_duration_counts_in_its_smallest_histogram_bucket() -> None:
    durations = Durations()
    for seconds in (0.0, 0.001, 0.0011, 8.192, 9.0):
        durations.add(seconds)

    assert (durations.counts[0], durations.counts[1], durations.counts[-2], durations.counts[-1]) == (2, 1, 1, 1)
    assert sum(durations.counts) == 5
    assert durations.total_s == pytest.approx(17.1941)
    assert len(durations.counts) == len(BOUNDS_S) + 1


def test_every_missing_metric_of_etcd_is_documented(both: HttpNodeAndEtcd) -> None:
    """Every metric of etcd is either here or named, by itself or by the beginning of its name."""
    text = " ".join((ROOT / "docs/monitoring.md").read_text().split())
    patterns = [word for word in text.replace("`", " ").replace(",", " ").split() if "_" in word]
    ours, theirs = (types_of(http.get("/metrics").text) for http in (both.ours, both.theirs))
    missing = {
        name
        for name in set(theirs) - set(ours)
        if not name.startswith(("go_", "os_", "promhttp_", "etcd_debugging_", "etcd_grpc_proxy_"))
        and not any(fnmatch.fnmatch(name, pattern.rstrip(".")) for pattern in patterns)
    }
    assert missing == set()
