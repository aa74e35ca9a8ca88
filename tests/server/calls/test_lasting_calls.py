"""Calls that stay open leave memory for those of other users."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.net.listeners.uploads import ClientMemory
from raftkv.server.calls.lasting_calls import FREE_CALLS, LastingCalls
from raftkv.system.memory_budget import OPEN_BYTES, MemoryBudget, Room

ROOM_CALLS = 3200


@pytest.fixture
def calls():
    budget = MemoryBudget(lambda _: Room(0, ROOM_CALLS * OPEN_BYTES))
    return LastingCalls(ClientMemory(budget, lambda call: call.user))


def open_calls(calls, stack, user, connection="first"):
    """Open as many calls as possible, and return their number."""
    for count in range(2 * ROOM_CALLS):
        try:
            stack.enter_context(calls.admitted(SimpleNamespace(user=user, connection=connection)))
        except ResourceExhausted:
            return count
    pytest.fail("no call was refused")


@pytest.mark.parametrize(("user", "expected"), [(None, 101), ("bob", 1601), ("", 3201)])
def test_each_kind_of_caller_gets_its_part_and_leaves_others_theirs(calls, user, expected):
    with ExitStack() as stack:
        assert open_calls(calls, stack, user) == FREE_CALLS + expected
        assert open_calls(calls, stack, user, "second") == FREE_CALLS
        assert open_calls(calls, stack, "ann", "third") == FREE_CALLS + 1601


def test_calls_that_have_ended_no_longer_count(calls):
    counts = []
    for _ in range(2):
        with ExitStack() as stack:
            counts.append(open_calls(calls, stack, "bob"))

    assert counts[0] == counts[1]
