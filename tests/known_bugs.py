"""Known bugs of Raft implementations, by number, with the tests that prevent each of them here.

    python -m tests.known_bugs            the table, with the patches of `tests/sim` that plant the bug and must be caught

`test_known_bugs.py` checks that the numbers are complete and that every test named here exists. A test is named by its
file below `tests/` and its function, and a script of `tests/raft/scripts` by its file.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

TESTS = Path(__file__).parent


@dataclass(frozen=True)
class Held:
    """A bug, the tests that prevent it, and what is not tested because it is not implemented."""

    bug: str
    tests: tuple[str, ...]
    missing: str | None = None


def _in(folder: str, **files: str) -> tuple[str, ...]:
    """`_in("raft", paper="a_vote_survives_a_restart ...")`: names in tests/raft/test_paper.py, without `test_`. The file
    can also be in a subfolder.
    """
    return tuple(f"{_file(folder, file)}::test_{name}" for file, names in files.items() for name in names.split())


def _file(folder: str, name: str) -> Path:
    tests = Path(__file__).parent
    nearest = min((tests / folder).rglob(f"test_{name}.py"), key=lambda path: len(path.parts))
    return nearest.relative_to(tests)


def _scripts(*names: str) -> tuple[str, ...]:
    return tuple(f"raft/scripts/{name}.txt" for name in names)


_LOG = {
    1: Held(
        "an entry of an older term is committed by counting (figure 8)",
        _in("raft", paper="leader_does_not_commit_an_older_term_by_counting_replicas")
        + _scripts("figure_8_overwritten", "figure_8_committed"),
    ),
    2: Held("no no-op after an election", _in("raft", paper="a_new_leader_appends_a_noop_in_its_term")),
    3: Held(
        "a follower commits past its last matched entry",
        _in("raft", paper="a_follower_commits_at_most_up_to_the_last_matching_entry"),
    ),
    4: Held(
        "the commit in a heartbeat is not clamped to the match",
        _in("raft", leader="a_heartbeats_commit_index_is_at_most_the_match_index"),
    ),
    5: Held(
        "any append truncates, not only a conflict",
        _in(
            "raft",
            paper="only_conflicting_entries_are_deleted requests_are_idempotent",
            log="matching_entries_are_not_appended_again",
        ),
    ),
    6: Held("a committed entry is truncated", _in("raft", log="committed_entries_are_never_truncated")),
    7: Held(
        "a previous entry that is compacted counts as a conflict",
        _in("raft", snapshots="a_previous_entry_that_is_compacted_is_no_conflict"),
    ),
    8: Held(
        "the conflict hint loops, or jumps over the match",
        _in("raft", paper="the_leader_keeps_trying_until_the_logs_match", log="search_by_term_agrees_with_a_scan")
        + _scripts("figure_7"),
    ),
    9: Held(
        "the match goes back, or an answer from an earlier term counts",
        _in("raft", leader="a_match_index_never_decreases"),
    ),
    10: Held(
        "the leader counts itself before its sync, or by a save of another life of its log",
        _in(
            "raft",
            leader="the_leader_counts_itself_only_when_its_disk_has_the_entry",
            saves="a_save_of_replaced_entries_proves_nothing a_leader_does_not_count_an_outdated_save",
        )
        + _in("node", node="a_save_that_never_completes_is_never_acknowledged"),
    ),
    11: Held(
        "the quorum of an even size is one too small; learners count",
        _in(
            "raft",
            quorum="a_majority_is_more_than_half learners_never_count",
            membership="a_learner_does_not_count_for_commits",
        ),
    ),
    12: Held(
        "what was applied is applied again after a restart",
        _in("raft", log="applied_entries_are_not_delivered_again_after_a_restart")
        + _in("state/machine", state_machine="replaying_the_log_restores_what_a_crash_lost"),
    ),
}

_ELECTION = {
    13: Held(
        "a vote or a term is answered before it is on disk",
        _in("raft", saves="votes_and_acknowledgements_wait_for_the_disk vote_requests_wait_for_the_disk")
        + _in("node", node_disk="a_vote_is_sent_only_after_it_is_on_disk"),
    ),
    14: Held(
        "up to date by the last index alone, or the length alone",
        _in(
            "raft",
            log="logs_are_compared_by_last_term_then_by_length",
            paper="a_voter_refuses_a_candidate_with_an_older_log",
        ),
    ),
    15: Held(
        "two votes in a term after a restart",
        _in("raft", paper="one_vote_per_term_first_come_first_served a_vote_survives_a_restart")
        + _in("storage", wal="the_hard_state_survives_the_removal_of_its_segment"),
    ),
    16: Held(
        "any request resets the election timer",
        _in("raft", candidate="only_a_leaders_message_or_a_granted_vote_resets_the_election_timer"),
    ),
    17: Held("stale votes are counted", _in("raft", candidate="stale_votes_are_not_counted")),
    18: Held(
        "a candidate ignores an append of its own term",
        _in("raft", paper="a_candidate_follows_a_leader_of_its_own_term"),
    ),
    19: Held("a higher term in an answer is not saved", _in("raft", paper="a_higher_term_in_a_response_is_saved")),
    20: Held(
        "a single node cannot elect itself, or leads without an election",
        _in("raft", candidate="clusters_of_every_size_elect_a_leader_by_themselves", paper="servers_start_as_followers")
        + _in(
            "node",
            node="a_single_voter_becomes_leader_at_once a_single_voter_becomes_leader_only_after_saving_its_vote",
        )
        + _scripts("single_node"),
    ),
    21: Held(
        "PreVote locks nodes of different terms or kinds out",
        _in(
            "raft",
            candidate="nodes_in_different_terms_elect_a_leader a_pre_vote_for_the_current_term_is_refused"
            " a_pre_vote_changes_neither_term_nor_vote",
        ),
    ),
    22: Held(
        "a stuck candidate of a higher term never comes back",
        _in("raft", candidate="a_node_that_returns_with_a_higher_term_rejoins"),
    ),
    23: Held(
        "no CheckQuorum on a link that works one way",
        _in(
            "raft",
            leader="a_leader_without_a_quorum_steps_down_within_an_election_timeout"
            " requests_from_followers_do_not_count_as_responses",
        )
        + _scripts("check_quorum"),
    ),
    24: Held(
        "a server that was removed, or rejoins, disturbs",
        _in("raft", candidate="a_removed_node_does_not_campaign a_voter_with_a_live_leader_ignores_candidates")
        + _in("failover", links="a_cut_off_follower_neither_raises_the_term_nor_causes_an_election")
        + _in("failover", members="a_member_removed_while_it_was_down_stops_when_it_restarts")
        + _scripts("prevote"),
    ),
    25: Held(
        "a learner campaigns; or does not vote when asked",
        _in("raft", candidate="a_learner_never_campaigns_but_votes") + _scripts("learner"),
    ),
}

_READS = {
    26: Held(
        "ReadIndex before the first commit of the term",
        _in("raft", read_index="reads_wait_for_a_commit_in_the_leaders_own_term"),
    ),
    27: Held(
        "ReadIndex confirmed by answers to older heartbeats",
        _in("raft", read_index="a_response_to_an_older_heartbeat_confirms_no_read")
        + _in("node", reads="a_read_that_came_during_a_round_waits_for_the_next"),
    ),
    28: Held(
        "reads by the leader's lease under skew or a pause",
        _in("failover", links="a_leader_that_was_paused_answers_no_stale_read"),
        missing="there are no reads by the clock; the simulator plants some",
    ),
    29: Held(
        "a stale read from a deposed leader, or from a node that replays",
        _in("raft", read_index="a_deposed_leader_confirms_no_read")
        + _in("node", node_cluster="a_partitioned_leader_confirms_no_read_and_reports_unknown_writes")
        + _in("failover", links="a_cut_off_leader_is_replaced_and_answers_no_linearizable_read")
        + _in("server", stopping="a_node_without_a_quorum_serves_no_linearizable_read_and_no_write")
        + _in("nemesis", controls="a_cut_off_leader_refuses_linearizable_reads"),
    ),
    30: Held(
        "a read does not wait for apply",
        _in("node", reads="a_read_is_not_answered_by_a_state_behind_its_index")
        + _in("node", node="a_confirmed_read_waits_until_its_index_is_applied"),
    ),
    31: Held(
        "a watch from 0, of a future revision, or back in time after a change of member",
        _in(
            "state/mvcc",
            history="reading_the_history_from_a_future_revision_returns_nothing_yet the_history_has_every_change_once_in_complete_revisions",
        )
        + _in("server", watch="a_new_watch_gets_no_event_of_an_earlier_acknowledged_write")
        + _in("client", watch_cursor="watch_events_repeated_after_a_failover_are_dropped")
        + _in("client", watch="a_watch_loses_repeats_and_reorders_no_event_through_leader_kills"),
    ),
}

_MEMBERSHIP = {
    32: Held(
        "a change before a commit in the term",
        _in("raft", membership="a_membership_change_needs_a_commit_in_the_current_term"),
    ),
    33: Held(
        "a second change while the first is uncommitted",
        _in("raft", membership="a_second_membership_change_waits_for_the_first"),
    ),
    34: Held(
        "in force when appended and in force when applied, mixed",
        _in("raft", membership="a_membership_takes_effect_when_appended"),
    ),
    35: Held(
        "a truncated change is not rolled back",
        _in("raft", membership="a_truncation_restores_the_previous_membership") + _scripts("change_rolled_back"),
    ),
    36: Held(
        "a removed leader in a joint configuration",
        _in("raft", membership="a_removed_leader_does_not_count_itself")
        + _in("failover", members="a_removed_leader_first_transfers_leadership")
        + _scripts("joint_removes_leader"),
    ),
    37: Held(
        "a joint quorum counted as a majority of the union",
        _in("raft", quorum="a_joint_quorum_is_not_a_majority_of_the_union two_quorums_always_share_a_node"),
    ),
    38: Held(
        "a smaller quorum does not commit what is pending",
        _in("raft", membership="the_end_of_a_joint_configuration_commits_pending_entries"),
    ),
    39: Held(
        "the configuration is missing from the snapshot",
        _in("raft", snapshots="a_snapshot_contains_the_membership_at_its_index")
        + _in("state/machine", snapshots="a_snapshot_contains_the_whole_state"),
    ),
    40: Held(
        "a learner is promoted before it has caught up",
        _in("raft", membership="a_learner_is_promoted_only_when_it_has_caught_up")
        + _in("failover", members="a_learner_can_be_promoted_after_it_caught_up_from_a_snapshot"),
    ),
    41: Held(
        "an id is used again with an empty disk",
        _in(
            "storage_faults",
            lost_disk="a_member_whose_disk_was_emptied_does_not_vote_again"
            " a_member_with_an_older_copy_of_its_disk_does_not_vote_again",
        )
        + _in("transport", transport="a_peer_that_has_lost_its_data_is_refused"),
    ),
}

_SNAPSHOT = {
    42: Held(
        "a gap between the snapshot and the log",
        _in("raft", log="a_gap_between_base_and_first_entry_is_refused")
        + _in("storage", damage="a_missing_or_swapped_log_segment_is_detected")
        + _in("node", recovery="a_state_older_than_the_log_is_refused_and_nothing_is_changed"),
    ),
    43: Held(
        "install races apply",
        _in("node", applier="a_snapshot_is_installed_in_order")
        + _in(
            "node",
            node_disk="saves_wait_while_a_snapshot_is_installed the_snapshot_that_raft_accepted_is_installed",
        ),
    ),
    44: Held(
        "install throws a matching suffix away, or keeps one that conflicts",
        _in(
            "raft",
            snapshots="a_snapshot_that_matches_our_log_keeps_the_newer_suffix"
            " a_snapshot_replaces_a_log_that_conflicts_or_ends_before_it",
        ),
    ),
    45: Held(
        "a snapshot of what is not applied; announced before its data is safe",
        _in(
            "state/machine",
            snapshots="a_snapshot_does_not_change_while_entries_are_applied the_trailer_of_a_snapshot_describes_the_file",
        )
        + _in("node", snapshots="a_snapshots_message_describes_its_contents"),
    ),
    46: Held(
        "the log is cut before the snapshot and its directory are synced",
        _in("state/machine", disk_faults="a_killed_snapshot_install_leaves_the_old_or_the_new_state")
        + _in("node", node_disk="the_log_is_compacted_up_to_the_durable_state")
        + _in("storage_faults", crash_points="no_acknowledged_write_is_lost_by_a_kill_at_any_disk_call"),
    ),
    47: Held(
        "a slow follower gets snapshots for ever",
        _in("node", snapshots="the_log_behind_a_snapshot_in_transfer_is_kept")
        + _in("raft", snapshots="replication_continues_after_a_snapshot"),
    ),
    48: Held(
        "the applied index is not atomic with the data",
        _in("state/machine", state_machine="replaying_the_log_restores_what_a_crash_lost")
        + _in("state/mvcc", environment="a_killed_writer_leaves_the_last_commit_complete"),
    ),
    49: Held(
        "apply depends on a clock, an order of hashes, or floats",
        _in(
            "state/machine",
            determinism="equal_logs_produce_equal_states a_node_started_from_a_snapshot_has_the_same_state",
        ),
    ),
}

_CLIENT = {
    50: Held(
        "a retry is applied twice",
        _in(
            "state/machine",
            origins="a_repeated_batch_is_applied_once a_duplicate_batch_is_detected_after_a_restart_or_a_crash",
        )
        + _in("node", node_cluster="a_batch_is_proposed_again_to_the_next_leader_and_applied_once")
        + _in("state/machine", sessions="a_repeated_write_gets_the_first_response_and_is_not_applied_again")
        + _in("client", sessions="a_write_whose_response_was_lost_is_repeated_and_applied_once")
        + _in("failover", exactly_once="writes_retried_through_leader_kills_are_applied_exactly_once"),
    ),
    51: Held(
        "sessions are missing from the snapshot, or expire by a local clock",
        _in(
            "state/machine",
            origins="a_duplicate_batch_is_detected_after_a_snapshot batches_of_an_earlier_run_of_a_node_are_ignored",
            sessions="snapshots_contain_sessions an_unused_session_expires_by_the_clock_of_the_log",
        ),
    ),
    52: Held(
        "who waits by index alone gets the answer to another write",
        _in("node", proposals="each_caller_gets_its_own_responses a_duplicate_result_is_ignored")
        + _in("node", node_disk="writes_contained_in_a_snapshot_have_an_unknown_outcome"),
    ),
    53: Held(
        "a timeout is reported as a failure",
        _in("node", node="an_expired_request_that_was_proposed_has_an_unknown_outcome")
        + _in("client", failover="a_write_that_times_out_after_it_was_sent_is_unknown"),
    ),
    54: Held(
        "a transfer of leadership stalls",
        _in("node", node_cluster="hand_over_without_a_successor_times_out_cleanly")
        + _in("server", move_leader="a_leader_stays_if_the_target_of_a_transfer_is_down")
        + _scripts("transfer_given_up"),
    ),
}

_STORAGE = {
    55: Held(
        "an error of a sync is ignored, or the sync tried again",
        _in("storage", writer="the_log_writer_acknowledges_nothing_after_a_failed_sync")
        + _in("state/machine", disk_faults="a_failed_sync_never_counts_as_a_commit")
        + _in(
            "storage_faults",
            disk_errors="an_error_at_any_disk_call_stops_the_node_and_loses_no_write"
            " a_single_node_acknowledges_no_write_that_its_disk_refused",
        ),
    ),
    56: Held(
        "a torn tail and corruption are not told apart",
        _in(
            "storage",
            damage="every_flipped_bit_before_the_last_record_is_detected a_truncated_log_file_is_detected"
            " a_torn_last_record_is_dropped_on_recovery",
        )
        + _in("storage_faults", torn_tail="a_node_starts_on_a_log_torn_at_every_byte_of_its_last_record"),
    ),
    57: Held(
        "a rename without a sync of its directory",
        _in("storage", crash="a_power_cut_at_any_operation_loses_no_acknowledged_entry")
        + _in("storage_faults", power_loss="no_acknowledged_write_is_lost_by_power_cuts_under_load"),
    ),
    58: Held("the length of a record is trusted", _in("storage", damage="a_damaged_record_length_allocates_no_memory")),
    59: Held(
        "the uncommitted log has no bound",
        _in(
            "raft",
            leader="the_size_limit_of_uncommitted_entries_allows_one_large_proposal"
            " a_new_leader_counts_inherited_uncommitted_entries",
        )
        + _in("node", proposals="a_full_queue_refuses_requests_until_there_is_room"),
    ),
    60: Held(
        "heartbeats starve behind a large append, a snapshot, or apply",
        _in("node", node_cluster="a_hung_disk_does_not_stop_heartbeats")
        + _in("raft", leader="a_long_log_is_sent_in_parts_and_a_large_entry_alone")
        + _in("state/mvcc", compaction="a_huge_revision_is_removed_in_slices"),
    ),
    61: Held(
        "a role checked before an await; half a state after a cancellation; an exception lost in the background",
        _in("node", node="an_unexpected_exception_stops_the_node_and_is_reported a_cancelled_request_is_dropped")
        + _in("node", applier="any_other_exception_ends_the_thread_and_is_reported")
        + _in("node", snapshots="a_deposed_leader_sends_no_snapshot a_cancelled_transfer_leaves_no_file"),
    ),
}

_TIE_BREAKER = {
    62: Held(
        "both halves of the voters continue alone",
        _in(
            "raft",
            membership="a_change_from_an_even_number_of_voters_needs_a_majority_of_them",
            tie_breaker="the_leader_wins_if_the_link_between_two_nodes_is_cut "
            "a_node_that_lacks_entries_of_the_other_half_does_not_take_over "
            "a_node_does_not_take_over_while_the_latest_membership_may_be_uncommitted "
            "the_record_accepts_the_last_winner_and_logs_with_an_entry_of_its_term "
            "other_numbers_of_voters_do_not_ask_the_record",
        ),
    ),
}

_HISTORY = {
    63: Held(
        "members with different histories serve together",
        _in(
            "history",
            older_copies="members_of_a_pair_whose_committed_logs_differ_do_not_serve_together",
            restores="a_member_with_another_first_state_is_refused",
        ),
    ),
    64: Held(
        "a repair destroys the last copy of a write",
        _in("history", empty_disks="members_keep_their_data_beside_an_empty_cluster_with_the_same_flags"),
    ),
    65: Held(
        "a restart undoes a refusal",
        _in("history", older_copies="an_older_copy_stays_refused_however_often_it_is_started"),
    ),
    66: Held("a message from another history fails an assertion", ("raft/test_other_history.py",)),
    67: Held(
        "an older copy elects itself",
        _in("history", older_copies="a_copy_of_the_only_voter_does_not_serve_if_the_record_has_a_later_term"),
    ),
}

KNOWN_BUGS: dict[int, Held] = (
    _LOG | _ELECTION | _READS | _MEMBERSHIP | _SNAPSHOT | _CLIENT | _STORAGE | _TIE_BREAKER | _HISTORY
)


def main() -> None:
    """Print the table."""
    from tests.sim.known_bugs import BUGS

    for number, held in KNOWN_BUGS.items():
        print(f"{number:2} {held.bug}")  # noqa: T201
        for name in held.tests:
            print(f"     tests/{name}")  # noqa: T201
        for planted in (bug for bug in BUGS if bug.number == number):
            print(f"     planted, tier {planted.tier}: {planted.name}")  # noqa: T201
        if held.missing is not None:
            print(f"     not all: {held.missing}")  # noqa: T201


if __name__ == "__main__":
    main()
