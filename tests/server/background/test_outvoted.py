"""A member whose data differs leaves only if the others are a majority."""

from __future__ import annotations

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.background.corruption import outvoted
from raftkv.state.machine import Alarm
from tests.raft.cluster import voters


def corrupt(*members: int, by_itself: bool = True) -> tuple[Alarm, ...]:
    return tuple(Alarm(rpc_pb2.CORRUPT, member, by_itself) for member in members)


@pytest.mark.parametrize(
    ("alarms", "others", "leaves"),
    [
        pytest.param(corrupt(1), {2, 3}, True, id="it differs"),
        pytest.param(corrupt(1), {2}, False, id="another one is down"),
        pytest.param(corrupt(2), {2, 3}, False, id="another one differs"),
        pytest.param(corrupt(1, 2, 3), {2, 3}, False, id="nobody knows who is right"),
        pytest.param(corrupt(1, by_itself=False), {2, 3}, False, id="an operator's alarm"),
        pytest.param((Alarm(rpc_pb2.NOSPACE, 1, True),), {2, 3}, False, id="a full disk"),
        pytest.param((), {2, 3}, False, id="no alarm"),
    ],
)
def test_a_member_leaves_only_if_a_majority_has_other_data(
    alarms: tuple[Alarm, ...], others: set[int], leaves: bool
) -> None:
    assert (1 in outvoted(alarms, voters(1, 2, 3), by=others)) is leaves
