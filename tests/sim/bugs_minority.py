"""Bugs with which a sick, slow or copied minority harms a healthy quorum. See `known_bugs`."""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from typing import Any

from raftkv.node.health import leader_link, round_trips
from raftkv.node.health.former_leaders import FormerLeaders
from raftkv.node.health.isolation import Isolation
from raftkv.node.health.leader_link import LeaderLink
from raftkv.node.health.serving import Impairment
from raftkv.node.lease_clock import LeaseClock
from raftkv.node.load import Load
from raftkv.node.snapshots import SnapshotSender
from raftkv.node.write_throttle import SnapshotWaits
from raftkv.server.lineage_guard import LineageGuard
from raftkv.server.profiles import Profiles
from raftkv.startup import own_address
from raftkv.state.lease.clock import wall_clock_ms
from raftkv.transport.clones import CloneCheck
from tests.sim.planting import Planter, bug, nothing


@bug(0, tier=4, seed=7)
def a_clone_displaces_its_member(plant: Planter) -> None:
    plant(own_address, "ask_who_runs", lambda *_: asyncio.sleep(0))
    plant(CloneCheck, "check", lambda *_, **__: asyncio.sleep(0))
    plant(LineageGuard, "refused", lambda *_: True)


@bug(0, tier=4, seed=24)
def a_member_with_a_hanging_disk_keeps_its_clients(plant: Planter) -> None:
    plant(Load, "check_serving", nothing)


@bug(0, tier=4, seed=15)
def a_member_that_is_cut_off_keeps_its_watches(plant: Planter) -> None:
    plant(Isolation, "tick", lambda *_: Impairment())


@bug(0, tier=4, seed=5)
def a_long_election_timeout_hides_that_a_member_is_cut_off(plant: Planter) -> None:
    plant(Isolation, "_silence_s", lambda _: 0.0)


@bug(0, tier=4, seed=354, is_rare=True)
def a_leader_with_a_narrow_link_stays(plant: Planter) -> None:
    plant(LeaderLink, "tick", nothing)


@bug(0, tier=4, seed=326, is_rare=True)
def a_leader_in_another_region_stays(plant: Planter) -> None:
    plant(leader_link, "DISTANT_SHARE", math.inf)


@bug(0, tier=4, seed=111, is_rare=True)
def timeouts_follow_the_most_distant_voter(plant: Planter) -> None:
    plant(round_trips, "needed", lambda times_s, *_, **__: max(times_s.values(), default=0.0))
    plant(LeaderLink, "tick", nothing)  # The followers would replace a silent leader as one with a bad link.


@bug(0, tier=4, seed=51)
def keys_expire_by_the_wall_clock_of_the_leader(plant: Planter) -> None:
    plant(LeaseClock, "_add_time", lambda _, advance: setattr(advance, "wall_ms", wall_clock_ms()))


@bug(0, tier=4, seed=16)
def the_smallest_quota_counts(plant: Planter) -> None:
    plant(Profiles, "reached", lambda self, field, **_: min(map(field, [self.own(), *self.peers().values()])))


@bug(0, tier=4, seed=72)
def a_voter_waits_for_the_snapshot_of_a_spare(plant: Planter) -> None:
    original, turns = SnapshotSender._send, defaultdict(asyncio.Lock)

    async def send(self: SnapshotSender, *arguments: Any) -> None:
        async with turns[self]:
            await original(self, *arguments)

    plant(SnapshotSender, "_send", send)


@bug(0, tier=4, seed=4638, is_rare=True)
def a_replaced_leader_keeps_its_full_link(plant: Planter) -> None:
    plant(FormerLeaders, "replaced", nothing)


@bug(0, tier=4, seed=47)
def writes_wait_for_a_slow_follower(plant: Planter) -> None:
    plant(Load, "_stragglers", lambda _: set())


@bug(0, tier=4, seed=48)
def writes_do_not_slow_down_for_a_snapshot(plant: Planter) -> None:
    plant(SnapshotWaits, "began", nothing)
