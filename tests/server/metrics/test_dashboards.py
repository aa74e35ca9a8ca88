"""The metrics of three dashboards for etcd: the one of its manual (etcd-io/website, `grafana.json`), the one with its alerts in etcd
3.7 (`contrib/mixin`), and Zabbix' template `etcd_http`.
"""

from __future__ import annotations

import re
import urllib.request
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.support import wait_for

ON_DASHBOARDS = [
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_total_size_in_bytes",
    "etcd_debugging_mvcc_delete_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_put_total",
    "etcd_debugging_mvcc_range_total",
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_reads_total",
    "etcd_debugging_store_writes_total",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_network_peer_sent_failures_total",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_started_total",
    "process_cpu_seconds_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "process_virtual_memory_bytes",
]
STILL = {"leader", "failed", "pending", "process", "delete_total", "size", "quota", "sent_failures"}
"""What the test does moves none of these."""


def totals(endpoint: str) -> dict[str, float]:
    """The sum of each metric over its labels."""
    with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=30) as answer:
        found = re.findall(r"^(\w+)(?:{.*})? (\S+)$", answer.read().decode(), re.MULTILINE)
    sums: dict[str, float] = {}
    for name, value in found:
        sums[name] = sums.get(name, 0.0) + float(value)
    return sums


@pytest.mark.long
def test_every_metric_of_etcds_dashboards_is_there_and_moves(tmp_path: Path) -> None:
    with LocalCluster.temporary(proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        node = cluster.endpoint("n1")
        before = totals(node)
        assert set(ON_DASHBOARDS) <= set(before)

        with raftkv.connect(node, timeout=30.0) as kv:
            kv.put("steam", "rising", lease=kv.lease(1, renew=False))
            for number in range(100):
                kv.put("soup", str(number))
            kv.get("soup")
            kv.compact(kv.put("stew", "cold").revision)

        def unmoved() -> set[str]:
            after = totals(node)
            return {name for name in ON_DASHBOARDS if after[name] == before[name] and not any(s in name for s in STILL)}

        wait_for(lambda: not unmoved())
