"""Metrics that etcd does not have.

A drill (`raftkv drill`) injects faults into a running cluster. docs/glossary.md explains *tie-breaker*. A `Group`
(made by `cluster`) has Raft cores without I/O, whose messages and ticks the test controls.
"""

from __future__ import annotations

import time

import pytest

from raftkv.diagnosis.drill_result import KEY, DrillResult
from raftkv.raft.tie_breaker import TieBreakerRecord
from raftkv.server.metrics.names import OUR_HELP
from tests.node.membership.test_voter_watch import Watched
from tests.raft.cluster import cluster as cores
from tests.server.gateway.http import Http, b64
from tests.server.metrics.test_metrics import samples_of, value
from tests.support import wait_for


@pytest.mark.long
def test_the_metrics_of_raftkv_are_served_and_documented(ours: Http) -> None:
    ours.put_key(b"any", b"v")

    served = {line.split()[2] for line in ours.get("/metrics").text.splitlines() if line.startswith("# TYPE raftkv_")}

    assert served == {name for name in OUR_HELP if name.startswith("raftkv_")}


@pytest.mark.long
def test_a_cluster_of_one_reports_no_tolerated_failure(ours: Http) -> None:
    ours.put_key(b"any", b"v")

    assert value(ours, "raftkv_serving") == 1
    assert (value(ours, "raftkv_voters"), value(ours, "raftkv_failures_tolerated")) == (1, 0)
    assert value(ours, "raftkv_clock_timestamp_seconds") == pytest.approx(time.time(), abs=20)
    assert value(ours, "raftkv_last_failover_timestamp_seconds") == 0
    assert "\nraftkv_survives_zone_loss " not in ours.get("/metrics").text


@pytest.mark.parametrize(
    ("voters", "record_term", "expected"), [(1, 1, 0), (2, 1, 1), (3, 1, 1), (4, 1, 2), (2, 9, 0), (4, 9, 1)]
)
def test_a_tie_breaker_counts_only_for_two_or_four_voters_and_without_a_later_term(
    voters: int, record_term: int, expected: int
) -> None:
    leader = Watched(cores(voters), wanted=None)
    leader.promoted_after(1)
    leader.group[1].tie_breaker_read(TieBreakerRecord(record_term))

    assert leader.watch.electorate().failures_tolerated() == expected


@pytest.mark.long
def test_every_put_counts_in_the_latency_histogram(ours: Http) -> None:
    labels = {"grpc_type": "unary", "grpc_service": "etcdserverpb.KV", "grpc_method": "Put"}
    ours.put_key(b"any", b"v")
    before = value(ours, "grpc_server_handling_seconds_count", **labels)

    for _ in range(3):
        ours.put_key(b"any", b"v")

    assert value(ours, "grpc_server_handling_seconds_count", **labels) == before + 3
    assert (
        samples_of(ours)["grpc_server_handling_seconds_bucket", frozenset({*labels.items(), ("le", "+Inf")})]
        == before + 3
    )


@pytest.mark.long
@pytest.mark.parametrize("nonsense", [b"", b"{", b"[]", b'{"at":"now"}', b'{"at":1e999}', b"\xff", b"[" * 5000])
def test_metrics_report_the_last_drill_and_ignore_an_invalid_record(ours: Http, nonsense: bytes) -> None:
    """A put may be answered a moment before it is applied."""
    ours.put_key(KEY, DrillResult(at=200.0, passed=False, passed_at=100.0, outage_s=1.5).to_bytes())
    wait_for(lambda: value(ours, "raftkv_last_drill_timestamp_seconds") == 200)
    assert value(ours, "raftkv_last_drill_passed_timestamp_seconds") == 100
    assert value(ours, "raftkv_last_drill_outage_seconds") == 1.5

    ours.put_key(KEY, nonsense)

    wait_for(lambda: value(ours, "raftkv_last_drill_timestamp_seconds") == 0)
    ours.post("/v3/kv/deleterange", {"key": b64(KEY)})
