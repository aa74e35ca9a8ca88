"""Compaction of the Raft log keeps entries for followers that lag, and those that a restart needs.

A log's *base* is the last entry that was compacted away.
"""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

from raftkv.node.compaction import STEP_ENTRIES_MIN, LogRetention
from raftkv.node.config import NodeConfig
from raftkv.node.events import Durable
from raftkv.node.retained_log import RetainedLog
from raftkv.raft import Entry, EntryKind, Raft, RaftConfig
from raftkv.raft.types import HardState, Membership, SnapshotMeta

NEVER_BYTES = 1 << 40


def entries(first: int, last: int, *, size: int = 0) -> list[Entry]:
    return [Entry(index, 1, EntryKind.COMMANDS, bytes(size)) for index in range(first, last + 1)]


def test_a_short_log_is_not_compacted() -> None:
    log = LogRetention(1_000, NEVER_BYTES)
    log.add(entries(1, 1_000))

    assert log.compactable(1_000) == 0


def test_the_oldest_entries_are_compacted_first() -> None:
    log = LogRetention(1_000, NEVER_BYTES)
    log.add(entries(1, 1_000 + STEP_ENTRIES_MIN))

    assert log.compactable(2_000) == STEP_ENTRIES_MIN
    assert log.compactable(2_000) == 0


def test_few_entries_are_not_compacted() -> None:
    log = LogRetention(10, NEVER_BYTES)
    log.add(entries(1, 10 + STEP_ENTRIES_MIN - 1))

    assert log.compactable(1_000) == 0
    log.add(entries(10 + STEP_ENTRIES_MIN, 10 + STEP_ENTRIES_MIN))
    assert log.compactable(1_000) == STEP_ENTRIES_MIN


def test_entries_needed_for_a_restart_are_kept() -> None:
    log = LogRetention(10, NEVER_BYTES)
    log.add(entries(1, 2_000))

    assert log.compactable(500) == 500


def test_large_entries_are_compacted_by_size() -> None:
    log = LogRetention(1_000, 80_000)
    log.add(entries(1, 12, size=10_000))

    index = log.compactable(12)

    assert index == 5
    assert log.compactable(12) == 0


def test_an_installed_snapshot_resets_the_sizes() -> None:
    log = LogRetention(10, 80_000)
    log.add(entries(1, 2_000, size=100))
    log.reset()
    log.add(entries(5_000, 5_009))

    assert log.compactable(6_000) == 0


def test_entries_from_before_a_start_count_towards_the_retained_log() -> None:
    raft = Raft(
        RaftConfig(node_id=1, election_timeout_ticks=20, heartbeat_interval_ticks=4),
        hard_state=HardState(1, 1, 500),
        snapshot=SnapshotMeta(membership=Membership(voters=frozenset({1}))),
        entries=entries(1, 510),
        applied_index=500,
        rng=random.Random(1),
    )
    bases: list[SnapshotMeta] = []
    ports: Any = SimpleNamespace(is_holding=False, compact=bases.append, indexes_needed=lambda **_: [])
    kept: Any = SimpleNamespace(compact=lambda *_, **__: None)
    log = RetainedLog(raft, NodeConfig(entries_retained=100), saves=ports, snapshots=ports, kept=kept)

    log.durable(Durable(500, 0, 0))

    assert [base.index for base in bases] == [400]
