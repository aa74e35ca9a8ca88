"""Calls that stay open leave memory for those of other users."""

from contextlib import ExitStack

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.server.calls.lasting_calls import LastingCalls
from raftkv.system.memory_budget import OPEN_BYTES, MemoryBudget, Room

ROOM_CALLS = 3200


@pytest.fixture
def budget():
    return MemoryBudget(lambda _: Room(0, ROOM_CALLS * OPEN_BYTES))


@pytest.fixture
def calls(budget):
    return LastingCalls(budget)


def open_calls(calls, stack, user, connection="first"):
    """Open as many calls as possible, and return their number."""
    for count in range(2 * ROOM_CALLS):
        try:
            stack.enter_context(calls.admitted(connection, user))
        except ResourceExhausted:
            return count
    pytest.fail("no call was refused")


@pytest.mark.parametrize(("user", "expected"), [(None, 101), ("bob", 1601), ("", 3201)])
def test_each_kind_of_caller_gets_its_part_and_leaves_others_theirs(calls, budget, user, expected):
    with ExitStack() as stack:
        assert open_calls(calls, stack, user) == 1 + expected
        assert open_calls(calls, stack, user, "second") == 1
        assert open_calls(calls, stack, "ann", "third") == 1 + 1601
    assert not budget.is_short  # That would end the paused watches of others.


def test_calls_that_have_ended_no_longer_count(calls):
    counts = []
    for _ in range(2):
        with ExitStack() as stack:
            counts.append(open_calls(calls, stack, "bob"))

    assert counts[0] == counts[1]
