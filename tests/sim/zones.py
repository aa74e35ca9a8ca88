"""The zones of a seed in tiers one and two, and the check that any of them can fail after the run."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import TYPE_CHECKING

from raftkv.node.health.health import LAGS_WINDOW_S
from raftkv.pb.settings_pb2 import ClusterSettings
from raftkv.raft import RoleName
from tests.sim.checkers import Violation
from tests.sim.swarm import ELECTION_TIMEOUT, TICK, Swarm
from tests.zone_oracle import is_safe, largest_safe_count

if TYPE_CHECKING:
    from tests.sim.scenario import Scenario

FIRST_ZONED_SEED = 1_000_000
"""All seeds from this one on have zones. Lower ones keep their meaning, because tests name them."""
SPREAD_TIME = 60 * ELECTION_TIMEOUT
REST_TIME = 10 * ELECTION_TIMEOUT
"""Longer than every wait before a change, and than the interval at which the tie-breaker's record is read."""
ZONE_FAULTS = {"crash_zone": 3.0, "cut_off_zone": 3.0}
LAYOUTS = (("aabbcc", 3), ("aabc", 3), ("aab c", 3), ("aabb", 3), ("aabbc", 5), ("aaabc", 5), ("aaabbc", 5))
LAYOUTS_WITH_TIE_BREAKER = (("aab", 3), ("aabb", 2), ("aabb", 4), ("aaabb", 4), ("aaabbb", 4), ("aabc", 4))
"""The zone of each member, or a space for none, and the number of voters."""


def with_zones(seed: int, swarm: Swarm, *, has_tie_breaker: bool) -> tuple[Swarm, ClusterSettings]:
    """Draw the members' zones, their faults and the number of voters."""
    rng = random.Random(f"zones of {seed}")
    layout, voters = rng.choice(LAYOUTS_WITH_TIE_BREAKER if has_tie_breaker else LAYOUTS)
    zones = {node: zone.strip() for node, zone in enumerate(rng.sample(layout, len(layout)), 1)}
    keeps_members = rng.random() < 0.7  # Random removals leave too few members for any safe set.
    faults = [(name, weight) for name, weight in swarm.faults if not (keeps_members and name == "member")]
    faults += [(name, weight * rng.choice((0.5, 2))) for name, weight in ZONE_FAULTS.items()]
    settings = ClusterSettings(voters=voters, replace_after_ms=rng.choice((100, 300, 800)))
    return replace(swarm, voters=voters, spares=len(layout) - voters, zones=zones, faults=tuple(faults)), settings


class KnownZones:
    """Returns the zones that one run of a member has learned: its own, and those of the peers that it has met."""

    def __init__(self, swarm, node, connected):
        self._zones = swarm.zones
        self._met = {node}
        self._connected = connected

    def __call__(self):
        self._met.update(self._connected())
        return {node: zone for node, zone in self._zones.items() if node in self._met}


def lose_each_zone(run: Scenario) -> None:
    """In a healed cluster whose members allow safe voters, cut off one zone after the other. A write must succeed."""
    zones = run.swarm.zones
    run.world.moves_votes = True
    for member in run.members.values():
        if member.is_up:
            member.raft.set_severity(0)
    _wait_for_health(run)
    if not _come_to_rest(run):
        return
    for zone in sorted(set(zones.values()) - {""}):
        lost = {node for node in zones if zones[node] == zone}
        run.nemesis.cut_off(lost)
        if run.record is not None:
            run.record.unreachable_by = set(lost)
        if not run.commits_among(zones.keys() - lost):
            raise Violation("every zone can fail", f"no write without zone {zone} of {zones}")
        run.world.cut.clear()
        if run.record is not None:
            run.record.unreachable_by.clear()
        _come_to_rest(run)


def _wait_for_health(run: Scenario) -> None:
    """A node that was paused repeatedly reports for a while that it is unhealthy, and gets no vote meanwhile."""
    world = run.world
    end = world.now + int(LAGS_WINDOW_S * 1e6) + run.settling_time
    while world.now < end:
        world.run_until(world.now + 3 * ELECTION_TIMEOUT)
        statuses = [member.raft.status() for member in run.members.values() if member.is_up]
        if not any(follower.severity for status in statuses for follower in status.followers.values()):
            return


def _come_to_rest(run: Scenario) -> bool:
    """Wait until the voters stay the same. They must be the largest safe set; returns False if there is none."""
    world, has_tie_breaker = run.world, run.record is not None
    end, since, before = world.now + SPREAD_TIME, world.now, None
    while world.now < since + REST_TIME:
        world.run_until(world.now + TICK)
        leaders = [one.raft for one in run.members.values() if one.is_up and one.raft.role is RoleName.LEADER]
        seen = [(one.term, one.membership) for one in leaders]
        if seen != before or not run.is_level():
            since, before = world.now, seen
        if since > end:
            raise Violation("the voters come to rest", f"{seen} in {run.swarm.zones}")
    _, membership = max(before)
    working = {node: run.swarm.zones[node] for node in membership.members}
    count = largest_safe_count(working, run.settings.voters, has_tie_breaker=has_tie_breaker)
    if count and not (
        len(membership.voters) == count and is_safe(membership.voters, working, has_tie_breaker=has_tie_breaker)
    ):
        raise Violation("every zone can fail", f"{sorted(membership.voters)} vote among {working}; {count} are safe")
    return bool(count)
