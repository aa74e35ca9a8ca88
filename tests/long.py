"""The tests that `make test` leaves to `make test-long`, with the reasons.

`make test` is for a quick check after a change: on two processors it tests every package, and a failover of three nodes
that loses nothing, in five minutes. The tests listed here take three quarters of the time of all tests. `make test-all`
and continuous integration run everything.

New test files run in `make test`. `pytest --durations=50` shows the slowest tests.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

LONG: Final[Mapping[str, tuple[str, ...]]] = {
    "real clusters under load with repeated faults: half a minute per test": (
        "cli/test_join.py::test_a_node_that_joined_stays_the_same_member_when_it_is_restarted_with_other_flags",
        "test_cluster_files.py::test_pods_scale_from_three_to_five_after_one_has_lost_its_volume",
        "cli/test_join.py::test_a_node_that_joined_returns_after_its_database_was_damaged",
        "cli/test_join.py::test_the_first_node_finds_the_others_again_after_it_has_lost_its_data",
        "client/test_mirror_without_quorum.py",
        "failover/test_exactly_once.py",
        "failover/test_links.py",
        "failover/test_locks.py",
        "failover/test_members.py",
        "benchmarks/test_replacement.py",
        "failover/test_sick_leader.py",
        "failover/test_tie_breaker.py",
        "failover/test_spares.py",
        "failover/test_why.py",
        "failover/test_crashes.py::test_writes_continue_without_a_pause_when_a_follower_is_killed",
        "failover/test_crashes.py::test_a_restarted_node_catches_up_from_a_snapshot_under_load",
        "failover/test_crashes.py::test_no_write_fails_when_the_leader_stops",
        "failover/test_crashes.py::test_no_write_is_lost_when_all_nodes_are_killed_at_once",
        "failover/test_crashes.py::test_no_write_is_acknowledged_while_two_of_three_nodes_are_dead",
        "client/scheduling/test_machine_kills.py",
        "client/test_lease.py::test_a_lease_expires_without_its_owner_but_survives_a_failover",
        "server/test_lease.py::test_a_lease_expires_without_its_owner_but_survives_a_failover",
        "server/test_lease.py::test_leases_and_their_ttl_survive_the_death_of_all_nodes",
        "client/test_watch.py::test_a_watch_loses_repeats_and_reorders_no_event_through_leader_kills",
        "server/test_force_new_cluster.py::test_force_new_cluster_refuses_a_member_of_a_running_cluster",
        "server/test_force_new_cluster.py::test_after_force_new_cluster_returning_old_members_stop",
        "cli/test_cert.py::test_a_cluster_serves_while_its_authority_is_replaced",
        "lab/cluster/test_local_script.py",
        "lab/drill/test_drill.py",
        "lab/drill/test_refusals.py",
        "lab/drill/test_rolling.py",
        "lab/drill/test_signed_in.py",
        "lab/drill/test_schedule.py::test_only_one_of_two_schedulers_drills_and_all_nodes_record_the_time",
        "nemesis",
        "versions",
    ),
    "disks that fail, fill up or lose power: a node is started for each case": (
        "history",
        "storage_faults",
        "server/test_damaged_log.py",
        "server/test_data_dir.py",
        "server/test_full_disk.py",
        "server/test_interrupted_restore.py::test_an_interrupted_restore_prevents_the_start_until_it_is_repeated",
        "server/test_restoring.py",
        "server/test_stopping.py",
    ),
    "separate nodes or clusters for each test, which take time to start and stop": (
        "cli/test_doctor_mends.py",
        "state/auth/test_failovers.py",
        "cli/test_lease_lock_elect.py",
        "cli/test_tie_breaker.py::test_a_record_that_another_voter_cannot_read_does_not_replace_the_present_one",
        "cli/test_users.py",
        "cli/test_watch.py",
        "server/test_auto_compaction.py::test_automatic_compaction_continues_after_a_failover",
        "server/test_drill.py",
        "server/test_earlier_cluster.py::test_after_a_power_cut_a_member_without_data_waits_for_the_other_one",
        "server/test_flags.py",
        "server/test_flight.py",
        "server/test_maintenance.py",
        "server/test_move_leader.py",
        "server/test_new_addresses.py",
        "server/test_peer_tls.py",
        "server/test_systemd.py",
    ),
    "ninety planted bugs, each with seeds of the simulator until one catches it": (
        "sim/test_known_bugs.py::test_the_simulator_catches_a_planted_bug",
    ),
    "hundreds of random rounds": (
        "state/auth/test_against_etcd.py::test_random_users_roles_and_requests_get_etcds_answers",
        "state/auth/test_random.py",
        "state/mvcc/test_against_etcd.py::test_random_operations_on_the_store_get_etcds_answers",
        "state/mvcc/test_checking.py",
        "raft/test_safety.py",
        "sim/tier_two",
        "sim/tier_three",
        "sim/test_deferred_deletions.py",
        "node/test_early_acks.py::test_random_early_acks_equal_the_applied_results",
        "state/watch/test_hub.py::test_watches_lose_repeat_and_reorder_no_event_in_random_interleavings",
        "state/watch/test_interval_index.py::test_the_interval_index_finds_what_a_scan_finds",
    ),
    "applications on three hosts, and web servers with four workers each": (
        "embedded/test_hosts.py",
        "embedded/test_servers.py",
        "embedded/test_upgrading.py",
        "embedded/test_history.py::test_a_member_that_was_told_to_keep_all_history_recovers_without_that_flag",
        "embedded/test_member.py::test_a_member_runs_on_while_its_program_is_replaced",
        "embedded/test_member.py::test_a_forked_process_keeps_the_member_running",
        "embedded/test_member.py::test_a_member_ends_when_its_workers_were_killed",
    ),
    "Prometheus evaluates its rules over days of metrics": ("test_monitoring.py",),
    "suites of etcd's clients, Kubernetes' programs, another Python, and all examples of the manual": (
        "compat",
        "docs/test_examples.py",
        "kubernetes",
        "test_interpreters.py",
    ),
    "thousands of simultaneous requests, clients that do not read, and unknown peers": (
        "server/test_bursts.py",
        "server/test_grpc_clients.py",
        "server/test_strangers.py",
    ),
    "every command with every certificate": (
        "server/test_tls_nodes.py",
        "tls/test_commands.py",
        "tls/test_mistakes.py",
    ),
}
"""Reason to files, folders and single tests below `tests/`."""


def is_long(node_id: str) -> bool:
    """Whether `make test` leaves out this test, given by its pytest name."""
    name = node_id.removeprefix("tests/")
    return any(
        name == entry or name.startswith((f"{entry}/", f"{entry}::", f"{entry}["))
        for entries in LONG.values()
        for entry in entries
    )
