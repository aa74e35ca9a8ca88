"""Bugs that only an application on the Python client can show. See `known_bugs`."""

from __future__ import annotations

from heapq import heappop

from raftkv.pb.job_keys import JOBS
from raftkv.server import handover
from raftkv.server.services.batches import StoreService
from raftkv.state.auth import authorization
from raftkv.state.auth.key_set import KeySet
from raftkv.state.machine import application, compound, job_claims
from raftkv.state.mvcc import short_ranges
from raftkv.state.mvcc.change_search import ChangeSearch
from tests.sim.planting import Planter, bug, nothing


@bug(0, tier=7, seed=1)
def a_deletion_needs_the_right_to_its_first_key_only(plant: Planter) -> None:
    check = authorization.check_delete_range
    plant(authorization, "check_delete_range", lambda rights, request: check(rights, type(request)(key=request.key)))


@bug(0, tier=7, seed=1)
def a_foreign_lease_needs_no_right(plant: Planter) -> None:
    plant(authorization, "check_lease", nothing)


@bug(0, tier=7, seed=5)
def the_reads_of_a_batch_ask_no_quorum(plant: Planter) -> None:
    read = StoreService._read
    plant(StoreService, "_read", lambda self, *arguments: read(self, *arguments[:-1], self._node.read_local))


@bug(0, tier=7)
def an_increment_ignores_its_bounds(plant: Planter) -> None:
    plant(compound, "_is_allowed", lambda *_: True)


@bug(0, tier=7)
def a_lock_overlooks_its_holder(plant: Planter) -> None:
    plant(application, "queue_length", lambda *_: 1)


@bug(0, tier=7)
def a_claim_keeps_the_job_that_it_finishes(plant: Planter) -> None:
    is_held = job_claims._is_held

    def forgetful(store, request) -> bool:
        result = is_held(store, request)
        request.finishes[:] = [name for name in request.finishes if not name.startswith(JOBS)]
        return result

    plant(job_claims, "_is_held", forgetful)


@bug(0, tier=7)
def a_search_finds_one_change_of_each_key(plant: Planter) -> None:
    plant(ChangeSearch, "_advance", lambda self, *_: heappop(self._next_versions))


@bug(0, tier=7)
def a_handover_takes_its_seconds_for_minutes(plant: Planter) -> None:
    spread = handover._spread
    plant(handover, "_spread", lambda actions, for_s, *rest: spread(actions, 60 * for_s, *rest))


@bug(0, tier=7, seed=1)
def the_ranges_of_a_txn_need_no_right(plant: Planter) -> None:
    covers_all = KeySet.covers_all
    plant(KeySet, "covers_all", lambda self, keys, _ranges=(): covers_all(self, keys, ()))


@bug(0, tier=7)
def the_head_of_a_counted_range_is_empty(plant: Planter) -> None:
    plant(short_ranges, "_first_fields", lambda *_: b"")
