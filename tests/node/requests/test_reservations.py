"""Writes beside a slow reader, whose response fills most of the node's memory budget.

A write reserves the memory for its response before it is proposed.
"""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from raftkv.node.requests.reservations import Reservations
from raftkv.system.memory_budget import MemoryBudget, Room, Use

MIB = 1 << 20


def beside_a_response(unread_mib: int) -> Reservations:
    reservations = Reservations()
    reservations.budget = MemoryBudget(lambda _: Room(256 * MIB, 140 * MIB))
    reservations.budget.reservation(Use.RESPONSES).add(unread_mib * MIB)
    return reservations


def test_modest_writes_pass_one_at_a_time() -> None:
    reservations = beside_a_response(120)
    first, second = Future[None](), Future[None]()

    assert reservations.try_add(first, "", MIB)
    assert not reservations.try_add(second, "", MIB)
    first.set_result(None)
    reservations.drop_ended()
    assert reservations.try_add(second, "", MIB)


@pytest.mark.parametrize(("unread_mib", "size_mib"), [(138, 1), (110, 6)], ids=["nothing is free", "it is large"])
def test_other_writes_wait(unread_mib: int, size_mib: int) -> None:
    assert not beside_a_response(unread_mib).try_add(Future[None](), "", size_mib * MIB)
