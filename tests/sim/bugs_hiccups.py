"""Bugs that turn a hiccup into an error. See `known_bugs`."""

from __future__ import annotations

from raftkv.node.health import serving
from tests.sim.planting import Planter, bug


@bug(0, tier=6)
def a_member_refuses_requests_after_a_second(plant: Planter) -> None:
    plant(serving, "REFUSE_AFTER_S", 1.0)


@bug(0, tier=6)
def an_impaired_member_ends_all_watches(plant: Planter) -> None:
    plant(serving.Serving, "stream_refusal", lambda self, **_: self.advice)
