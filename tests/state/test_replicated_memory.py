"""No member can refuse replicated state, so all of it together must fit the smallest member.

docs/glossary.md explains *session*.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.store_pb2 import Command
from raftkv.server.space.client_room import CLIENT_BYTES_MIN, HEADROOM_BYTES_MIN, PROGRAM_BYTES
from raftkv.state import replicated_limits as limits
from raftkv.state.auth import Caller, tokens
from raftkv.state.machine import sessions

SMALLEST_MEMBER_BYTES = 256 << 20
TOKEN_BYTES = 1200
SCALE = 64
"""The measurements divide the limits by this."""


class Memory(NamedTuple):
    """What a limit lets the heap hold between log entries, and what one entry or commit needs for a moment."""

    lasting_bytes: int = 0
    passing_bytes: int = 0


NONE = Memory()
"""A time, a unit, a revision, or a rule that only chooses among data."""
PART = Memory()
"""It only divides what another row counts."""
SIZING_RULE = Memory()
"""The memory follows the index or the largest response, which the sizing rule adds to the smallest member."""
OLD_ENTRIES = Memory()
"""It applies only below cluster version 14. The sizing rule names what such a cluster needs."""
MEMORY = {
    "KEYS_MAX": SIZING_RULE,
    "BYTES_MAX": SIZING_RULE,
    "COMPARED_BYTES_MAX": PART,  # Of SLICE_BYTES: values are compared one after the other.
    "ANSWER_KEYS_MIN": PART,
    "ANSWER_BYTES_MIN": Memory(passing_bytes=limits.ANSWER_BYTES_MIN),
    "WORK_SLICE_KEYS": Memory(passing_bytes=1000 * limits.WORK_SLICE_KEYS),
    "LONG_KEY_COST": NONE,
    "SLICE_BYTES": Memory(passing_bytes=2 * limits.SLICE_BYTES),
    "SESSION_TTL_MS": NONE,
    "ANSWERS_MAX": PART,
    "ANSWER_BYTES_MAX": Memory(passing_bytes=3 * limits.ANSWER_BYTES_MAX),  # A session's record, sealed and in LMDB.
    "KEPT_ANSWER_BYTES_MAX": Memory(passing_bytes=3 * limits.KEPT_ANSWER_BYTES_MAX),
    "SMALL_ANSWER_BYTES_MAX": PART,
    "LARGE_ANSWERS_BYTES_MAX": Memory(limits.LARGE_ANSWERS_BYTES_MAX),
    "SESSIONS_BYTES_MAX": Memory(limits.SESSIONS_BYTES_MAX),
    "SESSION_BYTES": PART,
    "RESULT_BYTES": PART,
    "UNUSED_SESSIONS_KEPT": PART,
    "FEW_RESULTS": NONE,
    "FREED_SHARE": NONE,
    "SESSIONS_MAX": OLD_ENTRIES,
    "ALL_ANSWER_BYTES_MAX": OLD_ENTRIES,
    "LEAD_MAX_MS": NONE,
    "LEASES_ENDED_MAX": Memory(passing_bytes=1000 * limits.LEASES_ENDED_MAX),
    "KEYS_DELETED_MAX": Memory(passing_bytes=1000 * limits.KEYS_DELETED_MAX),
    "PENDING_MS": NONE,
    "VALUE_BYTES_MAX": PART,
    "OTHER_FIELDS_BYTES_MAX": PART,
    "DIGITS_MAX": NONE,
    "QUEUE_PREFIX_BYTES_MAX": PART,
    "CLAIMS_MAX": PART,
    "CLAIMED_BYTES": Memory(passing_bytes=3 * limits.CLAIMED_BYTES),
    "AHEAD_SHARE": NONE,
    "COUNTED_MAX": Memory(passing_bytes=limits.COUNTED_MAX * limits.QUEUE_PREFIX_BYTES_MAX),
    "NAME_BYTES_MAX": PART,  # Sessions and tokens share one copy of a name.
    "TOKENS_PER_USER_MAX": PART,
    "TOKENS_MAX": Memory(TOKEN_BYTES * limits.TOKENS_MAX),
    "USE_REPORTS_PER_TTL": NONE,
    "UNKNOWN_MEMBER_ALARMS_MAX": Memory(200 * limits.UNKNOWN_MEMBER_ALARMS_MAX),
    "JUMP_BASE": NONE,
    "JUMP_MARGIN": NONE,
}


def test_every_replicated_limit_has_a_row_with_its_memory() -> None:
    assert {name for name in vars(limits) if name.isupper()} == set(MEMORY)


def test_all_replicated_limits_together_fit_the_smallest_member() -> None:
    """One thread applies and commits, so passing needs do not add up. The headroom is for them."""
    lasting_bytes = sum(row.lasting_bytes for row in MEMORY.values())

    assert PROGRAM_BYTES + lasting_bytes + CLIENT_BYTES_MIN + HEADROOM_BYTES_MIN <= SMALLEST_MEMBER_BYTES
    assert max(row.passing_bytes for row in MEMORY.values()) <= HEADROOM_BYTES_MIN


def most_bytes(step: Callable[[int], object], count: int) -> int:
    """Return the most memory that has stayed allocated after any of the steps."""
    tracemalloc.start()
    try:
        found = 0
        for number in range(1, count + 1):
            step(number)
            found = max(found, tracemalloc.get_traced_memory()[0])
        return found
    finally:
        tracemalloc.stop()


def run_script(held: sessions.Sessions, write_count: int, value_bytes: int, kept_count: int, number: int) -> None:
    """A user with a long name writes in a new session, and settles all but `kept_count` results."""
    now_ms = 10**9 + number // 4
    held.entry_index = 10**9 + number
    session = held.used(held.open(now_ms, user=(b"u" * limits.NAME_BYTES_MAX).decode()), now_ms)
    response = rpc.PutResponse(
        header={"revision": 10**14}, prev_kv={"value": bytes(value_bytes)} if value_bytes else None
    )
    for sequence in range(1000, 1000 + write_count):
        held.keep(session, Command(put={"key": b"k"}, sequence=sequence), response)
    if write_count:
        held.settle(session, 1000 + write_count - kept_count)
    held.end_entry()
    held.take_changed()


@pytest.mark.parametrize(
    ("script_count", "write_count", "value_bytes", "kept_count"),
    [
        pytest.param(2500, 0, 0, 0, id="unused sessions"),
        pytest.param(1500, 1, 0, 1, id="one plain put"),
        pytest.param(1000, 1, 450, 1, id="one small response"),
        pytest.param(1500, 1, 600, 1, id="one large response"),
        pytest.param(50, 1, 50_000, 1, id="one very large response"),
        pytest.param(60, 90, 0, 90, id="many plain puts"),
        pytest.param(60, 90, 1, 90, id="many small responses"),
        pytest.param(200, 180, 0, 1, id="many settled puts", marks=pytest.mark.long),
    ],
)
def test_sessions_stay_within_their_rows(script_count, write_count, value_bytes, kept_count, monkeypatch) -> None:
    names = [
        "SESSIONS_BYTES_MAX",
        *(["LARGE_ANSWERS_BYTES_MAX"] if value_bytes > limits.SMALL_ANSWER_BYTES_MAX else []),
    ]
    for name in (*names, "UNUSED_SESSIONS_KEPT"):
        monkeypatch.setattr(sessions, name, getattr(limits, name) // SCALE)

    found = most_bytes(partial(run_script, sessions.Sessions(1), write_count, value_bytes, kept_count), script_count)

    assert found <= sum(MEMORY[name].lasting_bytes for name in names) / SCALE


def test_tokens_stay_within_their_row(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("TOKENS_MAX", "TOKENS_PER_USER_MAX"):
        monkeypatch.setattr(tokens, name, getattr(limits, name) // SCALE)
    held = tokens.Tokens()

    def log_in(number: int) -> None:
        caller = Caller(f"{number % 10:{limits.NAME_BYTES_MAX}}", 1000 + number)
        held.add(b"%016d" % number, caller, ttl_ms=300_000 + number, now_ms=10**9 + number)
        held.take_changed()

    assert most_bytes(log_in, 3000) <= MEMORY["TOKENS_MAX"].lasting_bytes / SCALE
