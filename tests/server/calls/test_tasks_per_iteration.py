"""Many tasks that are ready together continue a few at a time."""

from __future__ import annotations

import asyncio

from raftkv.server.calls.tasks_per_iteration import TasksPerIteration


async def test_tasks_continue_in_order_and_only_some_in_each_iteration() -> None:
    pace, done = TasksPerIteration(10), list[int]()

    async def work(number: int) -> None:
        await pace.wait()
        done.append(number)

    tasks = [asyncio.create_task(work(number)) for number in range(55)]
    tasks[12].cancel()
    most = 0
    while len(done) < 54:
        before = len(done)
        await asyncio.sleep(0)
        most = max(most, len(done) - before)

    assert done == [number for number in range(55) if number != 12]
    assert most <= 10
    await asyncio.wait_for(pace.wait(), 10)
