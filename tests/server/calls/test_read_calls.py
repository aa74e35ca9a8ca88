"""Which calls share a read of the node.

A *round* is one confirmation of ReadIndex.
"""

import asyncio
from types import SimpleNamespace

import pytest

from raftkv.errors import Code, Unavailable
from raftkv.net.listeners.rpc import MethodCounts
from raftkv.net.listeners.served import ServedStream
from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.reads import Read, Reads, run_jobs
from raftkv.pb.fast_parse import LocalKey
from raftkv.server.calls.call_groups import CALLS_MAX, ReadRequest
from raftkv.server.calls.read_calls import ReadCalls
from raftkv.state.auth import ANONYMOUS, Caller
from raftkv.state.machine.short_reads import LONG, RANGES_MAX
from raftkv.state.mvcc.disk_waits import DiskWaits
from tests.server.calls.test_call_groups import FakeCall


class Echo:
    """A node whose rounds the test controls. Each read responds with up to two of its requests."""

    cluster_id = revision = 1

    def __init__(self, voters=(1, 2, 3)):
        self.raft = SimpleNamespace(node_id=1, term=1, membership=SimpleNamespace(voters=voters))
        self.reads, self.made, self.counts = Reads(first_context=0), [], MethodCounts()
        self.has_read_large = False
        self.disk_waits = DiskWaits()
        self.calls = ReadCalls(
            self,
            lambda _, requests, __: list(map(bytes, requests[:2])),
            self.counts,
            short_max=2,
            read_long=lambda *_: asyncio.sleep(0, b"L"),
            timeout_s=lambda _: 1.0,
        )

    def read_then(self, job, respond, *, timeout_s, weight=1, is_short=False, is_local=False):
        self.made.append(read := Read(job, Reply(respond, {}), weight, is_short=is_short))
        if is_local:
            self.reads.finish([read], run_jobs(self, [read]))
        else:
            self.reads.add(read)
        return read

    def get(self, key, caller=ANONYMOUS, deadline=100.0):
        call = FakeCall()
        call.deadline = deadline
        self.calls.add(key, call, caller)
        return call

    def confirm(self, context):
        self.reads.answered(context, 1)
        self.reads.finish(ready := self.reads.take_ready(1), run_jobs(self, ready))


async def test_a_call_joins_a_read_only_until_its_round_begins():
    node = Echo()
    early = [node.get(b"a"), node.get(b"b")]
    context = node.reads.next_round()
    late = node.get(b"a")

    node.confirm(context)

    assert ([call.result[:1] for call in early], late.result, len(node.made)) == ([b"a", b"b"], None, 2)


@pytest.mark.parametrize("other", [{"caller": Caller("bob", 1, False)}, {"deadline": 101.0}, {"deadline": None}])
async def test_calls_of_other_users_or_with_other_deadlines_share_no_read(other):
    node = Echo()

    node.get(b"a"), node.get(b"a", **other)

    assert len(node.made) == 2


async def test_a_read_is_bounded_and_leaves_the_event_loop_with_many_different_keys():
    node = Echo()

    for key in [b"a"] * CALLS_MAX + [b"a", b"b", b"c"]:
        node.get(key)

    assert [read.is_short for read in node.made] == [True, False]


async def test_calls_beyond_one_step_are_answered_in_order_without_another_round():
    node, keys = Echo(), [b"a", b"b", b"c", b"d", b"e"]
    calls = list(map(node.get, keys))

    node.confirm(node.reads.next_round())

    assert [call.result[:1] for call in calls] == keys
    assert (node.counts.started, node.counts.handled, node.calls.newest) == (5, {Code.OK: 5}, {})


async def test_a_failed_read_fails_all_its_calls_and_takes_no_more():
    node = Echo()
    calls = [node.get(b"a"), node.get(b"b")]

    node.reads.fail_all("no leader")
    node.get(b"c")

    assert [type(call.result) for call in calls] == [Unavailable] * 2
    assert len(node.reads.waiting) == 1


@pytest.mark.parametrize(("voters", "key"), [((1,), b"a"), ((1, 2, 3), LocalKey(b"a"))])
async def test_calls_that_need_no_peer_share_an_iteration_of_the_event_loop(voters, key):
    node = Echo(voters)
    node.get(key), node.get(key)
    assert not node.made

    await asyncio.sleep(0)

    assert len(node.made) == 1


class StreamCall(FakeCall, ServedStream):
    def __init__(self):
        self.task, self.is_over, self.deadline = None, False, 100.0


def list_keys(node, response, caller=ANONYMOUS):
    node.calls.add(ReadRequest(response, is_local=False, range_count=1), call := StreamCall(), caller)
    return call


async def test_only_a_long_range_gets_a_task_and_needs_no_second_round():
    node = Echo()
    calls = [list_keys(node, response) for response in (LONG, b"a", b"b", LONG, b"c")]

    node.confirm(node.reads.next_round())
    await asyncio.gather(calls[0].task, calls[3].task)

    assert [call.result[:1] for call in calls] == [b"L", b"a", b"b", b"L", b"c"]
    assert sum(call.task is not None for call in calls) == 2
    assert (node.counts.handled, node.calls.range_count) == ({Code.OK: 5}, 0)


async def test_a_long_range_is_not_read_for_a_client_that_has_left():
    node = Echo()
    call = list_keys(node, LONG)
    call.is_over = True

    node.confirm(node.reads.next_round())
    await asyncio.wait([call.task])

    assert (call.result, node.counts.handled) == (None, {Code.CANCELLED: 1})


async def test_the_event_loop_takes_a_bounded_number_of_ranges_of_all_users():
    node = Echo()

    for number in range(RANGES_MAX + 1):
        list_keys(node, b"a", Caller(str(number), 1, False))

    assert [read.is_short for read in node.made] == [True] * RANGES_MAX + [False]


@pytest.mark.parametrize(("range_count", "is_short"), [(0, True), (1, False)])
async def test_serializable_gets_overtake_a_long_write_but_ranges_do_not(range_count, is_short):
    node = Echo()

    node.calls.add(ReadRequest(b"a", is_local=True, range_count=range_count), StreamCall(), ANONYMOUS)
    await asyncio.sleep(0)

    assert [read.is_short for read in node.made] == [is_short]


@pytest.mark.parametrize("range_counts", [(0, 1, 0, 1), (1, 0, 0, 1)])
async def test_serializable_gets_do_not_wait_with_ranges_that_arrive_beside_them(range_counts):
    node = Echo()

    for range_count in range_counts:
        node.calls.add(ReadRequest(b"a", is_local=True, range_count=range_count), StreamCall(), ANONYMOUS)
    await asyncio.sleep(0)

    assert [read.is_short for read in node.made] == [not count for count in range_counts[:2]]
