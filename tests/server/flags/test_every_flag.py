"""Every flag of `raftkv serve` has a test of its effect.

Such a test gives the flag to a running node, and fails if the node ignores it. A test of parsing does not count.

The doctor is the health check `raftkv doctor`. A drill (`raftkv drill`) injects faults into a running cluster.
docs/glossary.md explains *tie-breaker*, *secret* and *watchdog*.
"""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from raftkv.config.serve_flags import CLIENT_TLS, GENERAL, PEER_TLS, TIE_BREAKER

TESTS = Path(__file__).parents[2]

TRIED: dict[str, dict[str, str]] = {
    # File, test, and the flags whose effect it checks.
    "cli/diagnosis/test_doctor.py": {"test_doctor_reports_hosts_in_the_same_zone": "--zone"},
    "cli/serve/test_join.py": {"test_two_nodes_join_a_single_one_at_the_same_time_and_become_voters": "--join"},
    "failover/test_crashes.py": {"test_a_restarted_node_catches_up_from_a_snapshot_under_load": "--snapshot-count"},
    "failover/test_leader_priority.py": {
        "test_leadership_returns_to_the_preferred_member_after_a_drill_and_no_request_fails": "--leader-priority",
    },
    "failover/test_spares.py": {"test_doctor_says_which_spare_has_replaced_a_dead_voter": "--voters --replace-after"},
    "history/test_growing.py": {
        "test_without_the_strict_check_voters_that_never_start_do_not_cost_the_quorum": "--strict-reconfig-check",
    },
    "history/test_older_copies.py": {"test_an_older_copy_stays_refused_however_often_it_is_started": "--auto-rebuild"},
    "secret/test_open_ports.py": {
        "test_a_lost_flag_opens_nothing_until_the_member_gets_insecure": "--secret-file --insecure"
    },
    "server/background/test_auto_compaction.py": {
        "test_automatic_compaction_continues_after_a_failover": "--auto-compaction-retention",
    },
    "server/calls/test_bad_input.py": {
        "test_request_limits_follow_the_flags": "--max-request-bytes --max-txn-ops",
        "test_a_database_over_its_quota_refuses_puts_but_not_deletes": "--quota-backend-bytes",
    },
    "server/page/test_other_sites.py": {
        "test_a_site_in_cors_reads_and_writes_in_a_browser": "--cors",
        "test_without_the_gateway_only_grpc_and_monitoring_are_served": "--enable-grpc-gateway",
    },
    "server/flags/test_general.py": {
        "test_a_member_is_listed_with_its_name_and_its_advertised_urls": (
            "--name --listen-client-urls --advertise-client-urls --initial-advertise-peer-urls"
        ),
        "test_a_node_keeps_its_data_in_its_data_dir": "--data-dir",
        "test_the_page_is_served_only_under_whitelisted_host_names": "--host-whitelist --listen-client-http-urls",
        "test_a_node_writes_debug_lines_as_json_to_a_file": "--debug --log-format --log-outputs",
        "test_an_idle_watch_gets_progress_notifications_with_etcds_older_name_of_the_flag": (
            "--experimental-watch-progress-notify-interval"
        ),
        "test_with_limit_history_a_node_compacts_before_its_quota_is_full": "--limit-history",
        "test_with_log_level_warn_a_node_logs_only_warnings_such_as_that_of_flags_without_effect": (
            "--log-level --client-cert-file --client-key-file"
        ),
        "test_compaction_by_revision_keeps_that_many_revisions": "--auto-compaction-mode",
        "test_a_token_expires_after_the_ttl_of_the_flag": "--auth-token-ttl",
    },
    "server/flags/test_members.py": {
        "test_with_the_state_existing_a_node_becomes_the_member_that_was_added": (
            "--initial-cluster --initial-cluster-state --listen-peer-urls"
        ),
        "test_the_leader_sends_heartbeats_at_the_interval_of_its_flag": "--heartbeat-interval",
        "test_a_follower_waits_for_the_election_timeout_of_its_flag": "--election-timeout",
        "test_a_node_of_a_pair_waits_before_it_uses_the_tie_breaker": "--tie-breaker-wait",
        "test_a_node_creates_its_record_in_a_store_that_requires_a_certificate_and_a_login": (
            "--tie-breaker --tie-breaker-trusted-ca-file --tie-breaker-cert-file --tie-breaker-key-file "
            "--tie-breaker-login-file"
        ),
    },
    "server/flags/test_slow_writes.py": {
        "test_a_write_that_takes_longer_to_apply_than_the_flag_is_logged_and_counted": (
            "--warning-apply-duration --experimental-warning-apply-duration"
        ),
    },
    "server/flags/test_tls.py": {
        "test_with_cert_auth_a_port_requires_a_certificate_that_the_system_trusts": (
            "--client-cert-auth --peer-client-cert-auth"
        ),
        "test_a_peer_with_a_revoked_certificate_is_refused": "--peer-crl-file",
        "test_a_peer_with_a_certificate_for_another_host_is_refused": "--peer-cert-allowed-hostname",
        "test_a_node_connects_to_peers_with_its_client_certificate": "--peer-client-cert-file --peer-client-key-file",
        "test_a_port_refuses_versions_below_the_minimum": "--tls-min-version",
        "test_a_port_uses_only_the_listed_cipher_suites": "--cipher-suites",
    },
    "server/flags/test_watchdogs.py": {
        "test_a_node_is_unhealthy_after_a_write_took_the_time_of_its_flag_and_until_the_recovery_has_passed": (
            "--enable-drills --watchdog-fsync --watchdog-recovery"
        ),
        "test_a_node_is_unhealthy_after_it_applied_nothing_for_the_time_of_its_flag": "--watchdog-apply",
        "test_a_node_is_unhealthy_after_its_loop_was_blocked_for_the_time_of_its_flag": "--watchdog-loop",
        "test_a_leader_with_less_free_space_than_its_flag_transfers_its_leadership": "--watchdog-disk-free",
    },
    "server/gateway/test_serving.py": {"test_the_metrics_port_serves_only_metrics_and_probes": "--listen-metrics-urls"},
    "server/metrics/test_application.py": {"test_metrics_describe_each_queue_and_schedule_by_name": "--metrics-names"},
    "server/services/test_idle_watches.py": {
        "test_an_idle_watch_gets_one_progress_notification_per_interval": "--watch-progress-notify-interval",
    },
    "server/services/test_maintenance.py": {
        "test_a_node_with_different_data_refuses_requests_while_the_others_serve": "--corrupt-check-time",
        "test_a_node_with_different_data_is_found_and_copies_the_data_of_the_others": "--experimental-corrupt-check-time",
    },
    "server/services/test_watch.py": {
        "test_too_many_watches_of_one_connection_are_refused_with_the_limit": "--max-watches-per-connection",
    },
    "history/test_going_back.py": {
        "test_etcds_flags_raise_the_revision_further_and_compact_the_history": "--bump-revision --mark-compacted",
        "test_clients_of_a_planned_move_keep_their_leases_and_revisions": "--keep-revision --keep-leases",
    },
    "server/startup/test_force_new_cluster.py": {
        "test_after_force_new_cluster_returning_old_members_stop": "--force-new-cluster",
    },
    "server/startup/test_new_addresses.py": {"test_all_members_can_change_their_addresses_at_once": "--peer-dial"},
    "server/startup/test_skip_entry.py": {
        "test_the_manual_leads_out_of_an_entry_that_stops_three_members": "--skip-entry",
    },
    "server/test_flags.py": {"test_a_configuration_file_alone_configures_a_node": "--config-file"},
    "server/test_peer_tls.py": {
        "test_members_refuse_peers_without_a_valid_certificate": "--peer-cert-file --peer-key-file --peer-trusted-ca-file",
        "test_peer_cert_allowed_cn_applies_to_both_directions": "--peer-cert-allowed-cn",
        "test_members_connect_with_generated_certificates": "--peer-auto-tls",
    },
    "server/test_strangers.py": {
        "test_nodes_of_different_clusters_refuse_each_other_with_one_log_line": "--initial-cluster-token",
    },
    "server/test_tls_nodes.py": {
        "test_a_client_with_a_valid_certificate_can_use_every_route": "--cert-file --key-file --trusted-ca-file",
        "test_a_client_without_a_valid_certificate_is_refused_on_every_route": (
            "--client-crl-file --client-cert-allowed-hostname"
        ),
        "test_clients_can_trust_a_generated_certificate": "--auto-tls --self-signed-cert-validity",
        "test_a_node_offers_only_the_tls_versions_and_ciphers_of_its_flags": "--tls-max-version",
    },
    "state/auth/test_audit.py": {"test_the_audit_log_has_writes_refusals_and_logins_but_no_secrets": "--audit-log"},
    "state/auth/test_jwt.py": {"test_a_jwt_is_invalid_after_its_user_changed": "--auth-token"},
}


def test_every_flag_of_serve_has_a_test_of_its_effect() -> None:
    rows = GENERAL + TIE_BREAKER + CLIENT_TLS + PEER_TLS

    tried = {flag for tests in TRIED.values() for flags in tests.values() for flag in flags.split()}

    assert tried == {name for row in rows for name in (row.name, row.etcd_name) if name}


@pytest.mark.parametrize("file", TRIED)
def test_the_listed_tests_exist_and_their_file_passes_their_flags(file: str) -> None:
    nodes = list(ast.walk(ast.parse((TESTS / file).read_text())))

    functions = {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    words = {str(node.value).partition("=")[0] for node in nodes if isinstance(node, ast.Constant)}

    assert TRIED[file].keys() - functions == set()
    assert {flag for flags in TRIED[file].values() for flag in flags.split()} - words == set()
