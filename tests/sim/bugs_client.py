"""Bugs in the Python client's choice of a member, and in its retries. See `known_bugs`."""

from __future__ import annotations

import asyncio
import math

from raftkv.client.transport import endpoint, engine, leader_search, near_search, pool
from raftkv.client.transport.endpoint import Endpoint
from raftkv.client.transport.operation_queue import OperationQueue
from raftkv.client.transport.silence import Silence
from raftkv.client.watches.watch_pool import WatchPool
from tests.sim.planting import Planter, bug, nothing


@bug(0, tier=7, seed=4)
def a_client_moves_without_a_linearizable_read(plant: Planter) -> None:
    plant(engine, "LINEARIZABLE", b"")


@bug(0, tier=7, seed=3)
def a_client_moves_to_a_more_distant_member(plant: Planter) -> None:
    nearest = near_search.nearest
    plant(near_search, "nearest", lambda far_s, own, others: nearest(far_s, own._replace(health_s=math.inf), others))


@bug(0, tier=7, seed=9)
def a_client_moves_to_a_distant_leader(plant: Planter) -> None:
    plant(leader_search, "NEAR_S", math.inf)


@bug(0, tier=7)
def a_client_dials_without_a_head_start(plant: Planter) -> None:
    plant(pool, "_head_start", lambda *_: asyncio.sleep(0))


@bug(0, tier=7, seed=1)
def a_client_dials_again_without_a_pause(plant: Planter) -> None:
    plant(Endpoint, "failed", nothing)


@bug(0, tier=7, seed=9)
def a_client_leaves_its_watches_at_a_distant_member(plant: Planter) -> None:
    plant(WatchPool, "_search_if_due", nothing)


@bug(0, tier=7, seed=1)
def a_client_waits_long_for_a_silent_member(plant: Planter) -> None:
    leave_at = Silence.leave_at
    plant(Silence, "leave_at", lambda self, **call: leave_at(self, **call) + 5.0)


@bug(0, tier=7, seed=0)
def the_pauses_between_dials_grow_without_a_limit(plant: Planter) -> None:
    plant(endpoint, "PAUSE_MAX_S", math.inf)


@bug(0, tier=7, seed=2)
def a_write_joins_a_read_before_the_session_is_open(plant: Planter) -> None:
    take = OperationQueue.take
    plant(OperationQueue, "take", lambda self, **limits: take(self, **limits | {"repeatable_only": False}))


@bug(0, tier=7, seed=4)
def a_write_at_a_silent_member_is_not_in_doubt(plant: Planter) -> None:
    repeat = engine.Engine._repeat

    def carefree(self, call) -> None:
        certain = [operation for operation in call.operations if not operation.in_doubt]
        repeat(self, call)
        for operation in certain:
            operation.in_doubt = False

    plant(engine.Engine, "_repeat", carefree)
