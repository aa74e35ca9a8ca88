"""The budget for the memory that clients cause: a request gets *room* (a reservation of bytes), waits, or is refused.

A *use* is a kind of memory, such as uploads or responses. `raftkv.system.memory_budget` defines *short*.
"""

from __future__ import annotations

import asyncio
import logging

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.system import memory_budget
from raftkv.system.memory_budget import SMALL_BYTES, MemoryBudget, Room, Use
from tests.node.support import run_pending_callbacks

MIB = 1 << 20
WAIT_S = 60.0


def budget_of(size_bytes: int = 400 * MIB) -> MemoryBudget:
    return MemoryBudget(lambda _: Room(2 * size_bytes, size_bytes))


def test_a_flood_of_one_use_leaves_room_for_the_others() -> None:
    budget = budget_of()

    while budget.reservation(Use.JSON).try_add(MIB):
        pass

    assert budget.used_bytes == 100 * MIB
    assert all(budget.has_room(use, 50 * MIB) for use in (Use.UPLOADS, Use.WRITES, Use.READS))


def test_small_work_and_one_large_request_pass_while_the_budget_is_used_up() -> None:
    budget = budget_of()
    budget.reservation(Use.RESPONSES).add(500 * MIB)

    assert budget.reservation(Use.UPLOADS).try_add(2 * MIB)
    assert not budget.has_room(Use.UPLOADS, 2 * MIB)
    assert not budget.has_room(Use.READS, SMALL_BYTES + 1)
    assert budget.has_room(Use.UPLOADS, SMALL_BYTES)
    assert budget.has_room(Use.READS, SMALL_BYTES)


def test_many_small_uploads_are_limited_too() -> None:
    budget = budget_of()

    while budget.reservation(Use.UPLOADS).try_add(SMALL_BYTES):
        pass

    assert budget.used_bytes == 72 * MIB


@pytest.mark.parametrize(("size_mib", "uploads_mib"), [(100, 50), (4000, 64)])
def test_uploads_take_half_of_the_budget_but_no_more_than_the_write_queue(size_mib: int, uploads_mib: int) -> None:
    budget = budget_of(size_mib * MIB)

    while budget.reservation(Use.UPLOADS).try_add(MIB):
        pass

    assert budget.used_bytes == uploads_mib * MIB
    assert budget.has_room(Use.UPLOADS, SMALL_BYTES)


def test_a_lone_upload_may_exceed_the_write_queue() -> None:
    assert budget_of().has_room(Use.UPLOADS, 65 * MIB)


def test_one_read_at_a_time_may_take_the_whole_budget() -> None:
    budget = budget_of()
    first, second = budget.reservation(Use.READS), budget.reservation(Use.READS)

    assert first.try_add(150 * MIB, may_exceed=True)
    assert not second.try_add(150 * MIB, may_exceed=True)
    assert second.try_add(MIB)
    assert first.try_add(249 * MIB, may_exceed=True)
    first.release()
    assert second.try_add(399 * MIB, may_exceed=True)
    assert not second.try_add(1, may_exceed=True)


def test_shares_that_are_taken_in_advance_do_not_count_as_allocated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_budget, "MEASURE_S", 0.0)
    budget = MemoryBudget(lambda allocated_bytes: Room(0, allocated_bytes))
    for use in Use:
        budget.reservation(use).add(MIB)

    assert budget.room.size_bytes == 2 * MIB


async def test_close_to_the_limit_only_small_work_passes_and_a_long_read_ends() -> None:
    budget = MemoryBudget(lambda _: Room(0, 400 * MIB, excess_bytes=1))
    read = budget.reservation(Use.READS)
    assert read.try_add(40 * MIB)

    with pytest.raises(ResourceExhausted):
        await asyncio.wait_for(read.wait_to_add(MIB, 3600.0, may_exceed=True), WAIT_S)

    assert not budget.has_room(Use.UPLOADS, MIB)
    assert budget.has_room(Use.UPLOADS, SMALL_BYTES)


async def test_waiting_requests_get_room_in_the_order_of_their_arrival() -> None:
    budget = budget_of()
    holder, large, later = (budget.reservation(Use.WRITES) for _ in range(3))
    holder.add(90 * MIB)
    waits = [asyncio.create_task(large.wait_to_add(95 * MIB, WAIT_S))]
    waits.append(asyncio.create_task(later.wait_to_add(6 * MIB, WAIT_S)))
    await run_pending_callbacks()
    assert (large.bytes, later.bytes) == (0, 0)

    holder.release()
    await waits[0]
    assert (large.bytes, later.bytes) == (95 * MIB, 0)
    large.release()
    await waits[1]

    assert (budget.used_bytes, budget.waits[Use.WRITES], budget.refusals.total()) == (6 * MIB, 2, 0)


async def test_a_waiting_request_notices_that_the_budget_has_grown() -> None:
    room = [Room(0, 100 * MIB)]
    budget = MemoryBudget(lambda _: room[0])
    budget.reservation(Use.RESPONSES).add(100 * MIB)
    waiting = asyncio.create_task(budget.reservation(Use.READS).wait_to_add(MIB, WAIT_S))
    await run_pending_callbacks()

    room[0] = Room(0, 200 * MIB)

    await waiting


async def test_what_can_never_fit_is_refused_soon_with_the_limit_and_the_remedy() -> None:
    reservation = budget_of().reservation(Use.READS)

    with pytest.raises(ResourceExhausted, match=r"too large: .* limit of 800 MiB leaves 400 MiB .* read in pages"):
        await asyncio.wait_for(reservation.wait_to_add(401 * MIB, 3600.0, may_exceed=True), WAIT_S)


async def test_a_request_that_finds_no_room_in_time_gets_too_many_requests() -> None:
    budget = budget_of()
    budget.reservation(Use.RESPONSES).add(400 * MIB)

    with pytest.raises(ResourceExhausted, match=r"^etcdserver: too many requests$") as raised:
        await budget.reservation(Use.READS).wait_to_add(MIB, 0.01)

    assert "limit of 800 MiB" in raised.value.advice
    assert budget.used[Use.READS] == 0


def test_refusals_are_logged_once_with_their_user(caplog: pytest.LogCaptureFixture) -> None:
    budget = budget_of()
    assert not budget.recent_refusal

    with caplog.at_level(logging.WARNING):
        for _ in range(100):
            budget.reservation(Use.READS, "ann").refusal(MIB)

    assert ["user 'ann'" in line for line in caplog.messages] == [True]
    assert "user 'ann'" in budget.recent_refusal
    assert budget.refusals[Use.READS] == 100


async def test_a_stalled_client_ends_early_only_while_memory_is_short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_budget, "STALLED_WHILE_SHORT_S", 0.01)
    monkeypatch.setattr(memory_budget, "SHORT_S", 3600.0)
    budget, unsent = budget_of(), iter(range(10**9))
    stalled = asyncio.create_task(budget.unless_stalled(asyncio.Event().wait, lambda: 1, 3600.0))
    steady = asyncio.create_task(budget.unless_stalled(asyncio.Event().wait, lambda: next(unsent), 3600.0))
    await asyncio.sleep(0.05)
    assert not stalled.done()

    budget.reservation(Use.READS).refusal(MIB)

    with pytest.raises(TimeoutError):
        await stalled
    assert steady.cancel()
