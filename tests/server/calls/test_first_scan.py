"""Reads that share the first scan of deleted keys need no turn among the long reads."""

from contextlib import nullcontext

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.pb import rpc_pb2
from raftkv.server.calls import ranges
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.state.auth import NOBODY
from tests.node.support import TIMEOUT_S, cluster, commands
from tests.state.machine.support import delete, put


class NoTurn:
    left_s = TIMEOUT_S

    async def acquire(self):
        await LongReadLimit(at_once=0).slot(0.01).acquire()


@pytest.mark.parametrize("is_deleted", [True, False])
async def test_only_a_read_of_existing_keys_is_refused_while_all_turns_are_taken(tmp_path, monkeypatch, is_deleted):
    monkeypatch.setattr(ranges, "STEP_S", TIMEOUT_S)
    monkeypatch.setattr(ranges, "SLICE_KEYS", 4)
    async with cluster(tmp_path, voters=[1]) as members:
        node, request = members[1].node, rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_order="DESCEND")
        writes = [put(b"k%03d" % number) for number in range(600)] + [delete(b"k", b"l")] * is_deleted
        await node.submit(commands(*writes), len(writes), timeout_s=TIMEOUT_S, caller=NOBODY)
        reading = ranges.RangeReading(members[1].machine, request, NOBODY)
        assert reading.is_long

        with nullcontext() if is_deleted else pytest.raises(ResourceExhausted):
            await reading.read_rest(node, NoTurn())
