"""Which calls are processed together, and when.

Short calls of one method that arrive together form a *group*, which enters the log as one submission.
"""

from __future__ import annotations

import asyncio

from raftkv.errors import Code, InvalidArgument
from raftkv.net.listeners.rpc import MethodCounts
from raftkv.server.calls.call_groups import CallGroups, GroupHandler, refuse
from raftkv.state.auth import ANONYMOUS


class FakeCall:
    deadline = None
    result = None

    def answer(self, response, *, is_alone=False):
        self.result = response

    def fail(self, error):
        self.result = error


class Echo:
    """A method that responds with its requests, at once or in the next iteration of the event loop."""

    def __init__(self, *, at_once):
        self.at_once = at_once
        self.sizes = []
        self.counts = MethodCounts()
        handler = GroupHandler(prepare=lambda request: request, execute=self.execute)
        self.groups = CallGroups(handler, self.counts, timeout_s=lambda _: 1.0)

    def execute(self, together, respond):
        self.sizes.append(len(together.requests))
        if self.at_once:
            respond(together.requests)
        else:
            asyncio.get_running_loop().call_soon(respond, together.requests)

    def call(self, count):
        calls = [FakeCall() for _ in range(count)]
        for number, call in enumerate(calls):
            self.groups.add(b"%d" % number, 1, call, ANONYMOUS)
        return calls


async def run_pending_callbacks():
    for _ in range(3):
        await asyncio.sleep(0)


async def test_the_next_call_of_a_lone_caller_is_processed_at_once():
    echo = Echo(at_once=False)
    echo.call(1)
    await run_pending_callbacks()

    echo.call(1)

    assert echo.sizes == [1, 1]


async def test_calls_that_need_not_wait_for_their_result_are_grouped_after_a_lone_call():
    echo = Echo(at_once=True)
    echo.call(1)
    await run_pending_callbacks()

    calls = echo.call(3)
    await run_pending_callbacks()

    assert echo.sizes == [1, 3]
    assert [call.result for call in calls] == [b"0", b"1", b"2"]


async def test_grouped_and_refused_calls_are_counted():
    echo = Echo(at_once=False)

    echo.call(3)
    refuse(FakeCall(), InvalidArgument("no key"), echo.counts)
    await run_pending_callbacks()

    assert (echo.counts.started, echo.counts.received, echo.counts.sent) == (4, 4, 3)
    assert echo.counts.handled == {Code.OK: 3, Code.INVALID_ARGUMENT: 1}


async def test_writes_are_grouped_by_connection_while_the_queue_is_crowded():
    seen = []
    handler = GroupHandler(prepare=lambda request: request, execute=lambda group, _: seen.append(group), writes=True)
    groups = CallGroups(handler, MethodCounts(), timeout_s=lambda _: 1.0, is_crowded=lambda: True)

    for connection in "aba":
        call = FakeCall()
        call.connection_name = connection
        groups.add(b"put", 1, call, ANONYMOUS)
    await run_pending_callbacks()

    assert [(group.connection, len(group.requests)) for group in seen] == [("a", 2), ("b", 1)]


async def test_calls_of_a_group_can_be_answered_before_the_others():
    responders, counts, calls = [], MethodCounts(), [FakeCall() for _ in range(3)]
    handler = GroupHandler(prepare=lambda request: request, execute=lambda _, respond: responders.append(respond))
    groups = CallGroups(handler, counts, timeout_s=lambda _: 1.0)
    for call in calls:
        groups.add(b"", 1, call, ANONYMOUS)
    await run_pending_callbacks()

    responders[0]([b"a", None, b"c"])
    assert [call.result for call in calls] == [b"a", None, b"c"]

    responders[0]([b"b"])
    assert ([call.result for call in calls], counts.handled[Code.OK]) == ([b"a", b"b", b"c"], 3)
