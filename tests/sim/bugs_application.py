"""Bugs that only an application on the Python client can show. See `known_bugs`."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from copy import copy
from dataclasses import replace
from heapq import heappop

from raftkv.client.coordination import lease_validity
from raftkv.client.coordination.lease_validity import LeaseValidity
from raftkv.client.scheduling.job_store import JobStore
from raftkv.client.scheduling.lost_jobs import MissingJob
from raftkv.client.scheduling.semaphore import SlotQueue
from raftkv.client.transacting import AttemptBase
from raftkv.client.watches.following import FollowedState
from raftkv.net.listeners.call_headers import CallHeaders
from raftkv.pb import rpc_pb2
from raftkv.pb.job_keys import JOBS
from raftkv.pb.txns import Txn
from raftkv.server import handover
from raftkv.server.queues.queue_view import QueueView
from raftkv.server.services.batches import StoreService
from raftkv.state.auth import authorization
from raftkv.state.auth.key_set import KeySet
from raftkv.state.machine import application, compound, job_claims
from raftkv.state.machine.sessions import Sessions
from raftkv.state.mvcc import commands, reading, short_ranges
from raftkv.state.mvcc.change_search import ChangeSearch
from raftkv.state.mvcc.key_blocks import KeyBlocks
from raftkv.state.mvcc.schema import VERSION
from raftkv.state.mvcc.store import Store
from raftkv.state.watch import Hub, cohorts
from tests.sim.application.run import FIRST_RESTORE_SEED
from tests.sim.planting import Planter, bug, nothing


@bug(0, tier=7, seed=1)
def a_deletion_needs_the_right_to_its_first_key_only(plant: Planter) -> None:
    check = authorization.check_delete_range
    plant(authorization, "check_delete_range", lambda rights, request: check(rights, type(request)(key=request.key)))


@bug(0, tier=7, seed=1)
def a_foreign_lease_needs_no_right(plant: Planter) -> None:
    plant(authorization, "check_lease", nothing)


@bug(0, tier=7, seed=15)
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


@bug(0, tier=7, seed=4)
def the_head_of_a_counted_range_is_empty(plant: Planter) -> None:
    plant(short_ranges, "_first_fields", lambda *_: b"")


@bug(0, tier=7, seed=6)
def an_unknown_queue_length_means_a_free_lock(plant: Planter) -> None:
    length = application.queue_length
    plant(application, "queue_length", lambda *arguments: length(*arguments) or 1)


@bug(0, tier=7, seed=4)
def joined_blocks_keep_the_older_change(plant: Planter) -> None:
    join = KeyBlocks._join

    def forgetful(self, before, block) -> None:
        block.changed = before.changed = min(block.changed, before.changed)
        join(self, before, block)

    plant(KeyBlocks, "_join", forgetful)


@bug(0, tier=7, seed=4)
def a_split_block_loses_the_revision_of_its_answers(plant: Planter) -> None:
    split = KeyBlocks._split

    def forgetful(self, whole, part) -> None:
        whole.answered = 0
        split(self, whole, part)

    plant(KeyBlocks, "_split", forgetful)


@bug(0, tier=7, seed=1)
def a_job_is_postponed_without_a_comparison(plant: Planter) -> None:
    postpone = JobStore.postpone
    plant(JobStore, "postpone", lambda *arguments: rpc_pb2.TxnRequest(success=postpone(*arguments).success))


@bug(0, tier=7, seed=1)
def a_claim_finishes_the_job_of_another_worker(plant: Planter) -> None:
    plant(job_claims, "_is_held", lambda store, request: store.latest(request.prefix + request.finishes[0]) is not None)


@bug(0, tier=7, seed=2)
def a_changed_header_keeps_its_earlier_value(plant: Planter) -> None:
    varied = CallHeaders.varied

    def stale(self, *arguments):
        headers = varied(self, *arguments)
        return headers and replace(headers, metadata=self.metadata)

    plant(CallHeaders, "varied", stale)


@bug(0, tier=7, seed=3)
def the_previous_values_of_a_deletion_in_a_txn_need_no_right(plant: Planter) -> None:
    add = Txn._add_deletion

    def forgetful(txn, *arguments) -> None:
        before = txn.read_keys[:], txn.read_ranges[:]
        add(txn, *arguments)
        txn.read_keys, txn.read_ranges = before

    plant(Txn, "_add_deletion", forgetful)


@bug(0, tier=7, seed=1)
def the_keys_that_a_nested_txn_reads_need_no_right(plant: Planter) -> None:
    add = Txn._add_nested

    def forgetful(txn, steps, nested) -> None:
        nested.read_keys = []
        add(txn, steps, nested)

    plant(Txn, "_add_nested", forgetful)


@bug(0, tier=7, seed=0)
def more_is_false_if_one_key_is_left(plant: Planter) -> None:
    respond = short_ranges.short_response

    def off_by_one(store, request, whole, present, *rest):
        parts = respond(store, request, whole, present, *rest)
        if parts and len(whole.keys) == request.limit + 1:
            return parts[0], short_ranges.summary(present, len(whole.keys))
        return parts

    plant(reading, "short_response", off_by_one)


@bug(0, tier=7, seed=1)
def ignore_lease_drops_the_lease(plant: Planter) -> None:
    put = commands._put

    def dropping(store, request, **options):
        changed = copy(request)
        changed.ignore_lease = False
        return put(store, changed, **options)

    plant(commands, "_put", dropping)


@bug(0, tier=7, seed=2)
def a_put_without_a_lease_leaves_the_key_on_its_old_one(plant: Planter) -> None:
    put = Store.put

    def attaching(self, key, value, lease) -> None:
        packed = self.latest(key)
        put(self, key, value, lease)
        if packed and not lease:
            self._move_to_lease(key, 0, VERSION.unpack(packed)[4])

    plant(Store, "put", attaching)


@bug(0, tier=7, seed=0)
def a_search_serves_a_cohort_with_further_ranges(plant: Planter) -> None:
    plant(cohorts, "_is_served", lambda group, search: search is None or not search.ranges.isdisjoint(group.ranges))


@bug(0, tier=7, seed=2)
def progress_is_reported_while_a_watch_is_behind(plant: Planter) -> None:
    tell = Hub._send_progress

    def hasty(self) -> bool:
        with ExitStack() as stack:
            for outbox in self._progress_due:
                stack.callback(setattr, outbox, "behind_count", outbox.behind_count)
                outbox.behind_count = 0
            return tell(self)

    plant(Hub, "_send_progress", hasty)


@bug(0, tier=7, seed=8)
def a_renewal_counts_from_its_response(plant: Planter) -> None:
    renewed = LeaseValidity.renewed
    plant(LeaseValidity, "renewed", lambda self, ttl, **_: renewed(self, ttl, sent_at=lease_validity.now()))


@bug(0, tier=7, seed=1)
def transact_does_not_compare_a_missing_key(plant: Planter) -> None:
    commit = AttemptBase._commit

    def forgetful(attempt):
        attempt._read = {key: item for key, item in attempt._read.items() if item}
        return commit(attempt)

    plant(AttemptBase, "_commit", forgetful)


@bug(0, tier=7, seed=1)
def a_job_is_promoted_without_a_comparison(plant: Planter) -> None:
    promote = JobStore.promote
    plant(JobStore, "promote", lambda *arguments: rpc_pb2.TxnRequest(success=promote(*arguments).success))


@bug(0, tier=7, seed=1)
def a_session_is_saved_only_if_the_clock_has_moved(plant: Planter) -> None:
    used = Sessions.used

    def lazy(self, session_id, now_ms):
        session = self.find(session_id)
        return session if session and session.used_at_ms == now_ms else used(self, session_id, now_ms)

    plant(Sessions, "used", lazy)


@bug(0, tier=7, seed=6)
def a_revision_wakes_only_one_new_owner(plant: Planter) -> None:
    def wake_last(self) -> None:
        changed, self._changed = self._changed, set()
        for key in (*(key for _, key in self._order[self._slots - 1 : self._slots]), *sorted(changed)):
            for waiter in self._waiting.get(key, ()):
                self._check(key, waiter)

    plant(QueueView, "_wake", wake_last)


@bug(0, tier=7, seed=3)
def a_watching_waiter_enters_a_full_semaphore(plant: Planter) -> None:
    has_room = SlotQueue._has_room

    def hasty(self, place, waits_for, revision):
        if len(waits_for) > self._slots:
            waits_for.popitem()
        return has_room(self, place, waits_for, revision)

    plant(SlotQueue, "_has_room", hasty)


@bug(0, tier=7, seed=11)
def a_follow_overlooks_a_key_that_was_created_again(plant: Planter) -> None:
    begin = FollowedState.begin

    def by_version(self, revision, items):
        versions = {key: item.version for key, item in self.state.items()}
        self.state |= {item.key: item for item in items if versions.get(item.key) == item.version}
        return begin(self, revision, items)

    plant(FollowedState, "begin", by_version)


@bug(0, tier=7, seed=FIRST_RESTORE_SEED)
def a_wait_takes_a_lost_job_for_a_finished_one(plant: Planter) -> None:
    plant(MissingJob, "ended_after", lambda _, sighting: asyncio.sleep(0, sighting.revision if sighting else 0))


@bug(0, tier=7, seed=FIRST_RESTORE_SEED)
def a_wait_overlooks_a_job_that_has_ended_after_the_restore(plant: Planter) -> None:
    plant(MissingJob, "_has_existed_since", lambda *_: asyncio.sleep(0, result=False))
