"""Bugs of the shared lock. See `known_bugs`."""

from __future__ import annotations

from raftkv.client.coordination import reader_queue
from raftkv.server.queues.queue_view import QueueView
from raftkv.state.machine import application
from tests.sim.planting import Planter, bug


@bug(0, tier=7, seed=7)
def a_reader_waits_only_for_a_writer_directly_before_it(plant: Planter) -> None:
    writers = reader_queue._writers
    plant(reader_queue, "_writers", lambda members, seen_at: writers(list(members)[:1], seen_at))


@bug(0, tier=7, seed=6)
def an_entering_reader_overlooks_the_writers(plant: Planter) -> None:
    plant(application, "is_behind_writer", lambda *_: False)


@bug(0, tier=7, seed=6)
def a_node_lets_a_waiting_reader_pass_a_writer(plant: Planter) -> None:
    plant(QueueView, "_is_writer", lambda *_: False)
