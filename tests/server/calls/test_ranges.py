"""Long ranges within a memory budget.

The budget limits the memory that clients' requests may use.
"""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.pb import rpc_pb2
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.ranges import RangeReading
from raftkv.state.auth import ANONYMOUS
from raftkv.system import memory_budget
from raftkv.system.memory_budget import MemoryBudget, Room, Use
from tests.state.machine.support import apply, open_machine, put

VALUE = bytes(200_000)
SIZE_BYTES = 80 * len(VALUE)


@pytest.mark.parametrize("limit", [0, 70])
async def test_a_range_that_cannot_fit_is_refused_early(tmp_path, monkeypatch, limit: int) -> None:
    monkeypatch.setattr(memory_budget, "HOPELESS_S", 0.001)
    turns = LongReadLimit(MemoryBudget(lambda _: Room(0, SIZE_BYTES)))
    with (
        closing(open_machine(tmp_path)) as machine,
        turns.slot(60.0) as slot,
        turns.memory.reservation(Use.READS) as reservation,
    ):
        for number in range(100):
            apply(machine, put(b"k%03d" % number, VALUE))

        async def read_local(read, **_):
            return read(machine)

        node = SimpleNamespace(read_local=read_local, run=lambda work: work(machine))
        reading = RangeReading(machine, rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=limit), ANONYMOUS)
        reservation.add(reading.held_bytes)

        if limit:
            await reading.read_rest(node, slot, reservation)
            assert len(rpc_pb2.RangeResponse.FromString(reading.response).kvs) == limit
        else:
            with pytest.raises(ResourceExhausted, match="too large"):
                await reading.read_rest(node, slot, reservation)
            assert reading.size < SIZE_BYTES / 4
        assert reservation.bytes == reading.size
