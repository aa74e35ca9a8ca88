"""The report of nodes that serve other data under this cluster's ID, as in a split brain.

A roster is the member table that one node sends to another.
"""

from __future__ import annotations

from raftkv.pb import peer_pb2
from raftkv.server.other_histories import KEPT_S, NODES_MAX, TEXT_CHARACTERS_MAX, OtherHistories


def roster(sender, name="n2"):
    found = peer_pb2.Roster(sender=sender)
    found.table.members.add(ID=sender, name=name)
    return found


def test_a_node_with_another_history_is_reported_until_its_calls_end():
    others = OtherHistories()
    others.add(roster(2), "they differ", now=0)
    others.add(roster(2), "they differ", now=1)

    assert [other.name for other in others.current(now=KEPT_S)] == ["n2"]
    assert others.current(now=KEPT_S + 1) == []


def test_callers_cannot_fill_a_report_or_control_a_terminal():
    others = OtherHistories()

    for sender in range(1, 100):
        others.add(roster(sender, "\x1b" * 10_000), "they differ", now=0)

    assert [other.name for other in others.current(now=0)] == ["?" * TEXT_CHARACTERS_MAX] * NODES_MAX
