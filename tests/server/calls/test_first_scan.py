"""Reads that share the first scan of deleted keys need no slot among the long reads, and let writes pass.

The *first scan* finds the deleted keys of a range, so that later reads can skip them. Only a few long reads run at
once, each in a *slot*.
"""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.pb import rpc_pb2
from raftkv.server.calls import ranges
from raftkv.server.calls.long_reads import SCAN_STEPS_AT_ONCE, LongReadLimit
from raftkv.state.auth import ANONYMOUS
from tests.node.support import TIMEOUT_S, cluster, commands
from tests.state.machine.support import delete, put

DESCENDING = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_order="DESCEND")
KEYS = 3000


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(ranges, "STEP_S", TIMEOUT_S)
    monkeypatch.setattr(ranges, "SLICE_KEYS", 4)


@asynccontextmanager
async def member_with_keys(path, *, are_deleted):
    async with cluster(path, voters=[1]) as members:
        writes = [put(b"k%04d" % number) for number in range(KEYS)] + [delete(b"k", b"l")] * are_deleted
        await members[1].node.submit(commands(*writes), len(writes), timeout_s=TIMEOUT_S, caller=ANONYMOUS)
        yield members[1].node


async def begin_reads(node, count):
    def begin(machine):
        return [ranges.RangeReading(machine, DESCENDING, ANONYMOUS) for _ in range(count)]

    return await node.read_local(begin, timeout_s=TIMEOUT_S)


async def test_a_read_of_existing_keys_is_refused_while_all_slots_are_taken(tmp_path):
    async with member_with_keys(tmp_path, are_deleted=False) as node:
        (reading,) = await begin_reads(node, 1)

        with pytest.raises(ResourceExhausted):
            await reading.read_rest(node, LongReadLimit(at_once=0).slot(0.01))


async def test_a_crowd_shares_a_first_scan_without_slots_and_queues_few_steps(tmp_path, monkeypatch):
    async with member_with_keys(tmp_path, are_deleted=True) as node:
        readings, limit = await begin_reads(node, 30), LongReadLimit(at_once=0)
        assert all(reading.is_long for reading in readings), "the first steps have done the whole scan"
        queued, counts, read_local = [], [], node.read_local

        async def counted(job, **options):
            queued.append(job)
            counts.append(len(queued))
            await read_local(job, **options)
            queued.remove(job)

        monkeypatch.setattr(node, "read_local", counted)
        await asyncio.gather(*(reading.read_rest(node, limit.slot(TIMEOUT_S)) for reading in readings))

    assert max(counts) == SCAN_STEPS_AT_ONCE
    assert {rpc_pb2.RangeResponse.FromString(reading.response).count for reading in readings} == {0}


async def test_a_step_of_a_first_scan_waits_no_longer_than_its_timeout():
    limit = LongReadLimit()
    async with limit.slot(TIMEOUT_S).scan_step(), limit.slot(TIMEOUT_S).scan_step():
        with pytest.raises(ResourceExhausted):
            async with limit.slot(0.01).scan_step():
                pass
