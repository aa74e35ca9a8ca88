"""Bugs of the shared lock. See `known_bugs`."""

from __future__ import annotations

from raftkv.client.coordination import reader_queue
from tests.sim.planting import Planter, bug


@bug(0, tier=7)
def a_reader_waits_only_for_a_writer_directly_before_it(plant: Planter) -> None:
    writers = reader_queue._writers
    plant(reader_queue, "_writers", lambda members, seen_at: writers(list(members)[:1], seen_at))
