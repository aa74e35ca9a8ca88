"""Names and descriptions of metrics, and the names of gRPC's status codes as etcd writes them.

Source: the metrics of etcd 3.4.
"""

from __future__ import annotations

from raftkv.errors import Code

HELP = {
    "etcd_server_has_leader": "1 if this member has a leader, 0 if not.",
    "etcd_server_is_leader": "1 if this member is the leader, 0 if not.",
    "etcd_server_is_learner": "1 if this member is a learner, 0 if not.",
    "etcd_server_leader_changes_seen_total": "Number of leader changes seen by this member.",
    "etcd_server_proposals_committed_total": "Index of the last log entry known to be committed.",
    "etcd_server_proposals_applied_total": "Index of the last log entry applied.",
    "etcd_server_proposals_pending": "Client writes on this member that are waiting for a response.",
    "etcd_server_proposals_failed_total": "Client writes on this member that failed, or whose outcome is unknown.",
    "etcd_server_health_success": "Number of successful health checks.",
    "etcd_server_health_failures": "Number of failed health checks.",
    "etcd_server_id": "This member's id in hexadecimal, as a label; the value is 1.",
    "etcd_server_version": "The etcd version that this server reports, as a label; the value is 1.",
    "etcd_cluster_version": "The etcd API version of the cluster, as a label; the value is 1.",
    "etcd_disk_wal_fsync_duration_seconds": "Time to write and sync a group of log entries.",
    "etcd_disk_wal_write_bytes_total": "Bytes written to the log since the start.",
    "etcd_disk_backend_commit_duration_seconds": "Time to commit and sync the database.",
    "etcd_server_quota_backend_bytes": "Storage quota: database size above which puts are rejected.",
    "etcd_mvcc_db_total_size_in_bytes": "Size of the database file.",
    "etcd_debugging_mvcc_db_total_size_in_bytes": "Size of the database file.",
    "etcd_mvcc_db_total_size_in_use_in_bytes": "Size of the database file without its free pages.",
    "etcd_mvcc_put_total": "Puts applied by this member since its start.",
    "etcd_mvcc_delete_total": "Deletes applied by this member since its start; a range counts as one.",
    "etcd_mvcc_range_total": "Ranges read by this member since its start.",
    "etcd_mvcc_txn_total": "Transactions with several operations run by this member since its start.",
    "etcd_debugging_mvcc_put_total": "Puts applied by this member since its start.",
    "etcd_debugging_mvcc_delete_total": "Deletes applied by this member since its start; a range counts as one.",
    "etcd_debugging_mvcc_range_total": "Ranges read by this member since its start.",
    "etcd_debugging_mvcc_txn_total": "Transactions with several operations run by this member since its start.",
    "etcd_debugging_mvcc_current_revision": "Current revision of the store.",
    "etcd_debugging_mvcc_compact_revision": "Revision of the last compaction; -1 if there was none.",
    "etcd_debugging_mvcc_watch_stream_total": "Number of open watch streams.",
    "etcd_debugging_mvcc_watcher_total": "Number of active watches.",
    "etcd_debugging_mvcc_slow_watcher_total": "Number of watches that have not caught up yet.",
    "etcd_debugging_mvcc_pending_events_total": "Events that wait to be sent to watches.",
    "etcd_debugging_mvcc_keys_total": "Keys in the store.",
    "etcd_debugging_mvcc_db_compaction_keys_total": "Versions of keys removed by compaction since the start.",
    "etcd_debugging_store_expires_total": "Keys deleted with an expired lease since the start.",
    "etcd_debugging_store_reads_total": "Ranges read by this member since its start.",
    "etcd_debugging_store_writes_total": "Puts and deletes applied by this member since its start.",
    "etcd_network_client_grpc_received_bytes_total": "Bytes received from gRPC clients since the start.",
    "etcd_network_client_grpc_sent_bytes_total": "Bytes sent to gRPC clients since the start.",
    "etcd_network_peer_sent_bytes_total": "Bytes sent to another member since the start.",
    "etcd_network_peer_received_bytes_total": "Bytes received from another member since the start.",
    "etcd_network_peer_sent_failures_total": "Messages to another member that were dropped since the start.",
    "etcd_network_peer_round_trip_time_seconds": "Round-trip time to another member, sampled once per scrape.",
    "grpc_server_started_total": "RPCs started, by method.",
    "grpc_server_handled_total": "RPCs completed, by method and status code.",
    "grpc_server_msg_received_total": "Request messages received, by method.",
    "grpc_server_msg_sent_total": "Response messages sent, by method.",
}

OUR_HELP = {
    "grpc_server_handling_seconds": "Duration of unary RPCs, by method.",
    "raftkv_build_info": "This member's version of raftkv, as a label; the value is 1.",
    "raftkv_clock_timestamp_seconds": "Current time on this member's clock.",
    "raftkv_voters": "Number of voting members.",
    "raftkv_learners": "Number of non-voting members.",
    "raftkv_spares": "Learners that could replace a lost voter now. Reported only by the leader, if the cluster keeps a number of voters.",
    "raftkv_failures_tolerated": "Voters that can still fail without stopping writes. Reported only by the leader.",
    "raftkv_tie_breaker_readable": "1 if this member can read the tie-breaker record, 0 if not; absent without one.",
    "raftkv_tie_breaker_term": "Term in the tie-breaker record when this member last read it.",
    "raftkv_last_failover_timestamp_seconds": "Time of this member's last leader change; 0 if none since its start.",
    "raftkv_last_failover_seconds": "Time from the old leader's last message to the new leader, in the last failover.",
    "raftkv_last_drill_timestamp_seconds": "Time at which the last drill ended; 0 if none is known.",
    "raftkv_last_drill_passed_timestamp_seconds": "Time of the last drill that passed; 0 if none is known.",
    "raftkv_last_drill_outage_seconds": "Longest time without a write, or without a read, in the last drill.",
    "raftkv_last_backup_timestamp_seconds": "Time of the last snapshot saved from this member; 0 if none is recorded.",
    "raftkv_record_since_timestamp_seconds": "Time of the oldest event in this member's flight record.",
    "raftkv_peer_round_trip_seconds": "Shortest round-trip time to another member in the last few minutes.",
    "raftkv_certificate_end_timestamp_seconds": "Expiry time of this member's certificates, by flag and file.",
}
"""Descriptions of metrics that etcd does not have, or has only with a flag."""

CODE_NAMES = {
    Code.OK: "OK",
    Code.CANCELLED: "Canceled",
    Code.UNKNOWN: "Unknown",
    Code.INVALID_ARGUMENT: "InvalidArgument",
    Code.DEADLINE_EXCEEDED: "DeadlineExceeded",
    Code.NOT_FOUND: "NotFound",
    Code.ALREADY_EXISTS: "AlreadyExists",
    Code.PERMISSION_DENIED: "PermissionDenied",
    Code.RESOURCE_EXHAUSTED: "ResourceExhausted",
    Code.FAILED_PRECONDITION: "FailedPrecondition",
    Code.ABORTED: "Aborted",
    Code.OUT_OF_RANGE: "OutOfRange",
    Code.UNIMPLEMENTED: "Unimplemented",
    Code.INTERNAL: "Internal",
    Code.UNAVAILABLE: "Unavailable",
    Code.DATA_LOSS: "DataLoss",
    Code.UNAUTHENTICATED: "Unauthenticated",
}

assert set(CODE_NAMES) == set(Code), "a code without a name"
