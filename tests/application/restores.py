"""Programs wait for jobs while the store goes back, once or twice. The history of the other features cannot follow that.

    jobs ─► backup ─► more jobs ─► the store goes back ─► more jobs ─► a worker ends all ─► each wait is judged by the store

A wait begins at once or after the last restore, in the client that has added the job or in another one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field

from raftkv import Compacted, DeadlineExceeded, JobFailed, JobLost
from raftkv.aio import AsyncClient
from tests.application.context import PATIENCE_S, Context
from tests.application.history import require

LOSS_RULE = "a wait raises JobLost exactly for a job that the store has lost"

GoBack = Callable[[], Awaitable[None]]


@dataclass
class _Wait:
    """Attributes:
    is_informed: whether its client has added the job.
    was_compacted: whether a compaction has followed the job's `put`.
    earlier: how the job has ended during this wait, before a restore. The wait might have seen that.
    """

    value: str
    job_id: str
    kv: AsyncClient
    is_informed: bool
    task: asyncio.Task[str] | None = None
    was_compacted: bool = False
    earlier: set[str] = field(default_factory=set)


async def wait_across_restores(run: Context, back_up: Callable[[], Awaitable[GoBack]]) -> list[str]:
    """Return the outcomes of the waits. `back_up` returns a function that takes the store back to that moment."""
    async with AsyncExitStack() as stack:
        for kv in (run.root, *run.clients):
            await stack.enter_async_context(kv)
        waiting = _Waiting(run)
        stack.callback(waiting.cancel)
        await waiting.use_queue()
        go_back = await back_up()
        for _ in range(run.rng.choice((1, 1, 2))):
            await waiting.use_queue()
            waiting.note_endings()
            await go_back()
            for kv in (run.root, *run.clients[:2]):  # A write that went to the lost cluster would be in doubt.
                await kv.get(run.key("restores"), timeout=PATIENCE_S)
        await waiting.use_queue(may_compact=False)
        return await waiting.judge()


class _Waiting:
    def __init__(self, run: Context) -> None:
        self._run = run
        self._name = run.key("restores")
        self._waits: list[_Wait] = []
        self._endings: dict[str, str] = {}
        self._has_compacted = False

    async def use_queue(self, *, may_compact: bool = True) -> None:
        """Add jobs, and end or postpone some of them."""
        run, rng = self._run, self._run.rng
        async with run.connect(timeout=PATIENCE_S) as worker:
            for _ in range(rng.randint(1, 4)):
                await self._add(rng.choice(run.clients[:2]))
            for _ in range(rng.randint(0, 3)):
                await self._work(worker, rng.choice(("finish", "finish", "postpone", "give up")))
        if may_compact and rng.random() < 0.25:
            await self._compact()
        await run.pause(0.3)

    async def _add(self, producer: AsyncClient) -> None:
        run, rng, value = self._run, self._run.rng, self._run.unique()
        queue, delay = producer.queue(self._name), rng.choice((None, None, 0.2, 2.0))
        job_id = await queue.put(value, id=rng.choice((None, value)), delay=delay, timeout=PATIENCE_S)
        for kv in run.clients[:2]:
            self._waits.append(wait := _Wait(value, job_id, kv, is_informed=kv is producer))
            if rng.random() < 0.5:
                self._begin(wait)

    def _begin(self, wait: _Wait) -> None:
        timeout = self._run.rng.choice((None, None, 0.5, 0))
        wait.task = asyncio.create_task(_outcome(wait.kv.queue(self._name), wait.job_id, timeout))

    async def _work(self, worker: AsyncClient, ending: str) -> None:
        with suppress(DeadlineExceeded):
            job = await worker.queue(self._name, ttl=3, attempts=10).get(timeout=0.3)
            if ending == "finish":
                await job.done(worker.op.put(f"{self._name}/results/{job.text}", ""))
                self._endings[job.text] = "finished"
            elif ending == "give up":
                await job.fail("planned", retry=False)
                self._endings[job.text] = "failed"
            else:
                await job.postpone(0.2)

    async def _compact(self) -> None:
        root = self._run.root
        with suppress(Compacted):
            await root.compact((await root.put(self._run.home + "compacted", "")).revision)
        self._has_compacted = True
        for wait in self._waits:
            wait.was_compacted = True

    def note_endings(self) -> None:
        for wait in self._waits:
            if wait.task is not None and wait.value in self._endings:
                wait.earlier.add(self._endings[wait.value])

    def cancel(self) -> None:
        for wait in self._waits:
            if wait.task is not None:
                wait.task.cancel()

    async def judge(self) -> list[str]:
        run = self._run
        async with run.connect(timeout=PATIENCE_S) as worker, asyncio.timeout(PATIENCE_S):
            queue = worker.queue(self._name)
            while await queue.count():
                await self._work(worker, "finish")
            failed = {job.text for job in (await queue.failed()).values()}
            finished = {item.name.rpartition("/")[2] async for item in worker.range(prefix=f"{self._name}/results/")}
        for wait in self._waits:
            if wait.task is None:
                self._begin(wait)
        _, waiting = await asyncio.wait([wait.task for wait in self._waits], timeout=PATIENCE_S)
        require(not waiting, "a wait ends with its job", len(waiting))
        try:
            await run.root.get(self._name, revision=1, timeout=PATIENCE_S)
        except Compacted:  # The features that ran before these jobs also compact.
            self._has_compacted = True
        for wait in self._waits:
            truth = "failed" if wait.value in failed else "finished" if wait.value in finished else "lost"
            require(wait.task.result() in wait.earlier | self._allowed(wait, truth), LOSS_RULE, wait, truth)
        return [wait.task.result() for wait in self._waits]

    def _allowed(self, wait: _Wait, truth: str) -> set[str]:
        """The manual's limits for a client that has not seen the job are the only exceptions."""
        if wait.is_informed:
            return {truth}
        if truth == "finished" and wait.was_compacted and wait.job_id != wait.value:
            return {truth, "lost"}
        if truth == "lost" and self._has_compacted and wait.job_id == wait.value:
            return {truth, "finished"}
        return {truth}


async def _outcome(queue, job_id: str, timeout: float | None) -> str:
    while True:
        try:
            await queue.wait(job_id, timeout=timeout)
        except DeadlineExceeded:
            await asyncio.sleep(0.5)
        except JobFailed:
            return "failed"
        except JobLost:
            return "lost"
        else:
            return "finished"
