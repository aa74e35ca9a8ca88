"""Members and backups of all releases must use the same values for whatever decides the result of a log entry.

docs/glossary.md explains *session*.
"""

from raftkv import errors, version
from raftkv.raft.tie_breaker import VOTERS_TIED
from raftkv.state import replicated_limits
from raftkv.state.mvcc.responses import LARGE_BYTES
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, NEVER_COMPACTED

ADVICE = "this decides the result of log entries: a change needs a new cluster version (see CONTRIBUTING.md)"
LIMITS = {
    "KEYS_MAX": 2_000_000,
    "BYTES_MAX": 64 * 1024 * 1024,
    "COMPARED_BYTES_MAX": 2 << 30,
    "ANSWER_KEYS_MIN": 1000,
    "ANSWER_BYTES_MIN": 64 * 1024,
    "WORK_SLICE_KEYS": 1000,
    "LONG_KEY_COST": 8,
    "SLICE_BYTES": 1 << 20,
    "SESSION_TTL_MS": 10 * 60 * 1000,
    "SESSIONS_MAX": 100_000,
    "ANSWERS_MAX": 65_536,
    "ANSWER_BYTES_MAX": 16 * 1024 * 1024,
    "ALL_ANSWER_BYTES_MAX": 128 * 1024 * 1024,
    "KEPT_ANSWER_BYTES_MAX": 256 * 1024,
    "SMALL_ANSWER_BYTES_MAX": 512,
    "LARGE_ANSWERS_BYTES_MAX": 24 * 1024 * 1024,
    "SESSIONS_BYTES_MAX": 40 * 1024 * 1024,
    "SESSION_BYTES": 640,
    "RESULT_BYTES": 256,
    "UNUSED_SESSIONS_KEPT": 5_000,
    "FEW_RESULTS": 16,
    "FREED_SHARE": 8,
    "LEAD_MAX_MS": 500,
    "LEASES_ENDED_MAX": 500,
    "KEYS_DELETED_MAX": 5_000,
    "PENDING_MS": 1 << 62,
    "VALUE_BYTES_MAX": 256,
    "OTHER_FIELDS_BYTES_MAX": 64,
    "DIGITS_MAX": 20,
    "QUEUE_PREFIX_BYTES_MAX": 1024,
    "CLAIMS_MAX": 64,
    "CLAIMED_BYTES": 192 * 1024,
    "AHEAD_SHARE": 4,
    "COUNTED_MAX": 128,
    "NAME_BYTES_MAX": 256,
    "TOKENS_PER_USER_MAX": 10_000,
    "TOKENS_MAX": 30_000,
    "USE_REPORTS_PER_TTL": 4,
    "UNKNOWN_MEMBER_ALARMS_MAX": 100,
    "JUMP_BASE": 62_500_000_000_000,
    "JUMP_MARGIN": 10**11,
}
FIRST_VERSIONS = {
    "LONG_KEYS": 2,
    "EQUAL_WORK": 4,
    "SELF_REPAIR": 6,
    "ONE_HISTORY": 7,
    "OWN_ANSWERS": 8,
    "EXISTING_KEYS": 11,
    "MEMBER_COMMANDS": 12,
    "JUMPS": 13,
    "OLDEST_GIVE_WAY": 14,
}
STORED_ERROR_LENGTHS = {
    "ANSWER_NOT_KEPT": 80,
    "ANSWER_TOO_LARGE": 97,
    "COMPACTED": 54,
    "COMPARES_TOO_LARGE": 70,
    "COMPARES_TOO_MUCH": 63,
    "DELETIONS_TOO_MUCH": 73,
    "FUTURE_REVISION": 56,
    "KEY_NOT_FOUND": 25,
    "KEY_NOT_PROVIDED": 31,
    "KEY_TOO_LONG": 82,
    "LEASE_NOT_FOUND": 37,
    "TOO_MANY_REQUESTS": 29,
}


def test_the_limits_of_log_entries_have_their_released_values():
    assert {name: value for name, value in vars(replicated_limits).items() if name.isupper()} == LIMITS, ADVICE


def test_each_rule_begins_at_its_released_cluster_version():
    assert {name: getattr(version, name) for name in FIRST_VERSIONS} == FIRST_VERSIONS, ADVICE


def test_errors_take_their_released_space_in_a_session():
    assert {name: len(getattr(errors, name)) for name in STORED_ERROR_LENGTHS} == STORED_ERROR_LENGTHS, ADVICE


def test_constants_of_the_file_format_and_of_raft_that_entries_use_have_their_released_values():
    assert (KEY_BYTES_MAX, NEVER_COMPACTED, min(VOTERS_TIED)) == (511, -1, 2), ADVICE


def test_a_response_in_parts_is_too_large_for_a_session_anyway():
    assert LARGE_BYTES > replicated_limits.KEPT_ANSWER_BYTES_MAX, ADVICE
