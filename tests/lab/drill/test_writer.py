"""The writer of the demo, of drills and of benchmarks, with puts that reach no cluster."""

from __future__ import annotations

import asyncio

import pytest

from raftkv.lab.drill.writer import Writer
from tests.support import WAIT_S, eventually


async def test_a_writer_records_acknowledgements_and_counts_errors() -> None:
    async def put(number: int) -> str | None:
        await asyncio.sleep(0)
        return None if number <= 5 else "no leader"

    writer = Writer(put, callers=3)

    writer.start()
    await eventually(lambda: writer.errors["no leader"] >= 3)
    await writer.stop()

    assert writer.acknowledged == writer.acknowledged_since(0.0) == 5


async def test_a_writer_that_stops_waits_for_the_put_in_progress() -> None:
    sent, answered = asyncio.Event(), asyncio.Event()

    async def put(_number: int) -> None:
        sent.set()
        await answered.wait()

    writer = Writer(put)
    writer.start()
    await sent.wait()

    asyncio.get_running_loop().call_soon(answered.set)
    await writer.stop()

    assert writer.acknowledged == 1


async def test_a_writer_raises_the_exception_that_ended_a_caller() -> None:
    async def put(_number: int) -> None:
        raise ZeroDivisionError

    writer = Writer(put)
    writer.start()

    with pytest.raises(ZeroDivisionError):
        await eventually(writer.check)


@pytest.mark.long
async def test_a_writer_with_a_low_rate_stops_without_waiting_for_the_next_write() -> None:
    async def put(_number: int) -> None:
        pass

    writer = Writer(put, callers=3)
    writer.start(rate=1 / 3600)
    await asyncio.sleep(0)  # The callers begin to wait.

    await asyncio.wait_for(writer.stop(), WAIT_S)

    assert writer.acknowledged == 0
