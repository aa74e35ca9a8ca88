"""The limit of simultaneous long reads, and callers that give up while they wait."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.server.calls.long_reads import UNREAD_BYTES_MAX, LongReadLimit, let_writes_pass
from raftkv.system.memory_budget import Use
from tests.node.support import run_pending_callbacks
from tests.support import moved_clock


async def test_long_reads_run_in_order_and_in_limited_number() -> None:
    turns = LongReadLimit(at_once=2)
    begun: list[int] = []
    ends = [asyncio.Event() for _ in range(4)]

    async def work(number: int) -> None:
        with turns.slot(10.0) as slot:
            await slot.acquire()
            begun.append(number)
            await ends[number].wait()

    working = [asyncio.create_task(work(number)) for number in range(4)]
    await run_pending_callbacks()
    assert begun == [0, 1]
    ends[1].set()
    await run_pending_callbacks()
    assert begun == [0, 1, 2]

    for end in ends:
        end.set()
    await asyncio.gather(*working)
    assert begun == [0, 1, 2, 3]


async def test_a_long_read_that_waited_too_long_is_refused() -> None:
    turns = LongReadLimit(at_once=1)
    with turns.slot(10.0) as first:
        await first.acquire()
        with turns.slot(0.01) as late, pytest.raises(ResourceExhausted, match="too many requests"):
            await late.acquire()

    with turns.slot(10.0) as next_one:
        await next_one.acquire()
        await next_one.acquire()  # Its turn has already come.


async def test_a_long_read_does_not_start_after_half_of_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    pass_time = moved_clock(monkeypatch)
    turns = LongReadLimit(at_once=1)
    with turns.slot(3600.0) as first:
        await first.acquire()
        with turns.slot(1200.0) as late:
            coming = asyncio.create_task(late.acquire())
            await run_pending_callbacks()
            pass_time(500.0)
            await run_pending_callbacks()
            assert not coming.done()

            pass_time(100.0)

            with pytest.raises(ResourceExhausted, match="too many requests"):
                await coming
            assert 0 < late.left_s <= 600


@pytest.mark.long
async def test_long_reads_wait_while_too_many_responses_are_unread() -> None:
    turns = LongReadLimit(at_once=1)
    unread = turns.memory.reservation(Use.RESPONSES)
    unread.add(UNREAD_BYTES_MAX + 1)
    with turns.slot(0.01) as late, pytest.raises(ResourceExhausted, match="too many requests"):
        await late.acquire()
    with turns.slot(10.0) as slot:
        coming = asyncio.create_task(slot.acquire())
        await run_pending_callbacks()
        assert not coming.done()

        unread.release()

        await coming


async def test_a_reader_of_large_pages_pauses_only_while_clients_write(monkeypatch: pytest.MonkeyPatch) -> None:
    pass_time = moved_clock(monkeypatch)
    node: Any = SimpleNamespace(proposals_pending=0)
    await asyncio.wait_for(let_writes_pass(node, 3600.0), 10.0)

    node.proposals_pending = 1
    pausing = asyncio.create_task(let_writes_pass(node, 0.03))
    await run_pending_callbacks()
    assert not pausing.done()

    pass_time(0.04)
    await asyncio.wait_for(pausing, 10.0)
