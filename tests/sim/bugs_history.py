"""At least one bug for each rule of "One history" in docs/architecture.md. See `known_bugs`."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path
from typing import Any

from raftkv import lineage
from raftkv.raft import follower
from raftkv.server import history_conflicts, lineage_guard, server
from raftkv.server.background.tie_breaker import TieBreakerKeeper
from raftkv.server.lineage_guard import LineageGuard
from raftkv.startup import decision, rebuilding
from raftkv.storage import peer_records
from raftkv.transport import discovery
from tests.sim.planting import Planter, bug, nothing


@bug(63, tier=3, seed=57, is_rare=True)
def all_leaders_have_the_same_mark(plant: Planter) -> None:
    plant(server, "mark_data", lambda _: lineage.mark_data(1))


@bug(63, tier=3, seed=111, is_rare=True)
def histories_are_not_compared(plant: Planter) -> None:
    plant(LineageGuard, "conflict", lambda *_: "")
    plant(follower, "_check_committed", nothing)


@bug(63, tier=3, seed=43)
def a_member_that_differs_continues(plant: Planter) -> None:
    plant(LineageGuard, "_differ", nothing)
    plant(TieBreakerKeeper, "keep_current", lambda *_, **__: asyncio.sleep(0))


@bug(63, tier=3, seed=10)
def a_quorum_stops_for_another_quorum(plant: Planter) -> None:
    plant(history_conflicts, "_is_quorum", lambda _: False)
    original = LineageGuard.diverged
    plant(LineageGuard, "diverged", lambda *arguments, **_: original(*arguments))


@bug(63, tier=3, seed=2)
def removed_members_serve_beside_the_survivor(plant: Planter) -> None:
    plant(discovery, "_is_survivor", lambda *_: False)


@bug(63, tier=3, seed=6)
def a_quorum_stops_for_a_forced_copy(plant: Planter) -> None:
    plant(discovery, "lacks_commit", lambda *_: False)


@bug(63, tier=3, seed=14)
def empty_members_create_a_cluster_beside_a_restored_one(plant: Planter) -> None:
    plant(decision, "serves_another_cluster", lambda *_: False)


@bug(64, tier=3, seed=9)
def a_member_copies_any_cluster_with_its_id(plant: Planter) -> None:
    plant(rebuilding, "contains_writes", lambda *_, **__: True)


@bug(64, tier=3, seed=0)
def outdated_data_is_deleted(plant: Planter) -> None:
    original = rebuilding.set_aside

    def set_aside(data_dir: Path, **reason: str) -> None:
        if (kept := original(data_dir, **reason)) is not None:
            shutil.rmtree(kept)

    plant(rebuilding, "set_aside", set_aside)


@bug(65, tier=3, seed=6)
def a_refusal_is_not_recorded(plant: Planter) -> None:
    plant(server, "record_refusal", nothing)


@bug(65, tier=3, seed=6)
def an_older_copy_is_recognized_only_by_its_number_of_starts(plant: Planter) -> None:
    original = peer_records.why_outdated
    for module in (peer_records, lineage_guard):
        plant(module, "why_outdated", lambda known, mark, _: original(known, mark, ()))
    plant(LineageGuard, "_require_log", nothing)


@bug(66, tier=3, seed=0)
def a_peer_with_another_history_fails_an_assertion(plant: Planter) -> None:
    def diverged(self: LineageGuard, *_: Any, **__: Any) -> None:
        self._stop(AssertionError("a peer has another history"))

    plant(LineageGuard, "diverged", diverged)


@bug(67, tier=3, seed=28)
def the_only_voter_elects_itself_at_once(plant: Planter) -> None:
    plant(server, "must_wait", lambda *_: False)


@bug(67, tier=3, seed=16)
def a_member_campaigns_although_a_peer_has_committed_more(plant: Planter) -> None:
    plant(LineageGuard, "_has_lost_acknowledged", lambda *_: False)
    plant(LineageGuard, "_require_log", nothing)
