"""Bugs with which leadership stays in a bad place, or never comes to rest. See `known_bugs`."""

from __future__ import annotations

from raftkv.node.membership import placement
from tests.sim.planting import Planter, bug


@bug(0, tier=8, seed=6)
def leadership_stays_in_the_distant_zone(plant: Planter) -> None:
    plant(placement, "NEAR_MARGIN_S", 1.0)


@bug(0, tier=8, seed=45, is_rare=True)
def reaching_more_voters_beats_priority_and_distance(plant: Planter) -> None:
    original = placement.better_leader

    def better_leader(leader, others, **options):
        wider = [node for node, one in others.items() if len(one.reached) > len(leader.reached)]
        return placement.Move(wider[0], placement.Reason.REACH) if wider else original(leader, others, **options)

    plant(placement, "better_leader", better_leader)
