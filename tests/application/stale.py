"""Workers and holders that act after another one has taken their place. Each attempt has its own keys and clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

from raftkv import KeyValue, LeaseLost, NotFound
from raftkv.aio import AsyncClient, AsyncElection
from raftkv.client import calls
from raftkv.client.coordination import lease_calls
from raftkv.client.coordination.loop_tasks import perform_with_retries
from raftkv.client.scheduling.job_store import JobStore
from tests.application.context import PATIENCE_S, Context, Step, together
from tests.application.history import require
from tests.application.scheduling import WorkFailed
from tests.sim.checkers import Violation

RULE = "a stale worker or holder changes nothing"
LOSS_RULE = "a worker or holder notices its loss"


async def _keys(kv: AsyncClient, name: str) -> list[KeyValue]:
    return list((await kv.txn().then(kv.op.range(prefix=f"{name}/")).commit()).responses[0].items)


async def _depose(run: Context, kv: AsyncClient, name: str) -> None:
    """Delete the key of a claim or lock, or end its lease."""
    for item in await _keys(kv, name):
        if item.lease and run.rng.random() < 0.5:
            await kv.delete(item.key)
        elif item.lease:
            with suppress(NotFound):
                await perform_with_retries(
                    kv._sender.engine_provider, partial(lease_calls.revoke, item.lease), run.setting.timeout_s
                )


async def _lost(attempt: Awaitable[object]) -> None:
    with suppress(LeaseLost):
        await attempt
        raise Violation(RULE, f"{attempt.__qualname__} has succeeded")


async def _check_fence(kv: AsyncClient, name: str, fence, token: int, successor) -> None:
    done = await kv.txn().when(fence).then(kv.op.put(f"{name}/fenced", "")).commit()
    require(not done.succeeded and token < successor.fencing_token, RULE, name, token, done)


async def _end_job(run: Context, kv: AsyncClient, name: str, job) -> None:
    match run.rng.choice(("done", "result", "postpone", "fail", "fail", "give up", "raise", "stop")):
        case "done":
            await _lost(job.done())
        case "result":
            await _lost(job.done(kv.op.put(f"{name}/result", "")))
        case "postpone":
            await job.postpone(run.rng.choice((0, 60)))
        case "fail":
            await job.fail(pause=run.rng.choice((0, 0.5, 2)))
        case "give up":
            await job.fail(retry=False)
        case "raise":
            async with job:
                raise WorkFailed
        case "stop":
            with suppress(SystemExit):
                async with job:
                    raise SystemExit


def workers(run: Context, kv: AsyncClient) -> list[Step]:
    rng, timeout_s = run.rng, run.setting.timeout_s

    async def end_lost_jobs() -> None:
        await run.pause(8.0)
        name, values = run.key(f"stale/{run.unique()}"), [run.unique() for _ in range(rng.choice((1, 4, 4)))]
        options = {"ttl": run.setting.ttl_s, "attempts": rng.choice((5, 9)), "pauses": 0}
        async with run.connect() as first, run.connect() as second:
            old, new = first.queue(name, **options), second.queue(name, **options)
            await together(old.put(value, id=rng.choice((None, value))) for value in values)
            stale = [await old.get(timeout=timeout_s) for _ in values]
            for job in stale:
                job.require()
            await _depose(run, kv, name)
            taken = [await new.get(timeout=timeout_s) for _ in values]
            await _check_fence(kv, name, stale[0].fence, stale[0].fencing_token, taken[-1])
            for job in taken:
                job.require()
            if rng.random() < 0.5:
                await taken.pop().done()
            if rng.random() < 0.3:
                require(await stale[0].lost.wait(PATIENCE_S), LOSS_RULE, stale[0])
            before = await _keys(kv, name)
            await together(_end_job(run, first, name, job) for job in stale)
            after = await _keys(kv, name)
            _compare(before, after, taken)
            await together(job.done() for job in taken)

    async def promote_late() -> None:
        """A worker has read a delayed job. Its promotion arrives after another worker has begun or finished the job."""
        await run.pause(8.0)
        name = run.key(f"stale/{run.unique()}")
        store = JobStore(name)
        async with run.connect() as worker:
            queue = worker.queue(name, ttl=run.setting.ttl_s)
            await queue.put(run.unique(), delay=0.2)
            stored = {item.key: item for item in await _keys(kv, name)}
            ((due_ns, key),) = [store.parse_due(one) for one in stored if one.startswith(store.due)]
            promotion = store.promote([(due_ns, key, stored[store.delayed + key])])
            running = [await queue.get(timeout=timeout_s)]
            if rng.random() < 0.5:
                await running.pop().done()
            before = await _keys(kv, name)
            await kv._sender.send(calls.txn(promotion), None)
            _compare(before, await _keys(kv, name), running)
            await together(job.done() for job in running)

    return [end_lost_jobs, promote_late] if kv is run.clients[0] else [end_lost_jobs]


def _compare(before: list[KeyValue], after: list[KeyValue], successors: list) -> None:
    """The keys must be the same, unless a fault has ended the lease of the successors."""
    require(set(after) <= set(before), RULE, set(after) - set(before))
    require(all(item.lease for item in set(before) - set(after)), RULE, set(before) - set(after))
    for successor in successors:
        successor.require()
    require(after == before, RULE, set(before) - set(after))


@asynccontextmanager
async def _elected(election: AsyncElection, value: str) -> AsyncIterator[AsyncElection]:
    """Unlike `leading`, this does not cancel its block when the leadership is lost."""
    async with election:
        await election.campaign(value)
        yield election


def holders(run: Context, kv: AsyncClient) -> list[Step]:
    rng, ttl = run.rng, run.setting.ttl_s

    async def use_lost_lock() -> None:
        await run.pause(8.0)
        name, kind = run.key(f"stale/{run.unique()}"), rng.choice(("lock", "semaphore", "election"))

        def contend(client: AsyncClient):
            if kind == "election":
                return _elected(client.election(name, ttl=ttl), run.unique())
            return client.lock(name, ttl=ttl) if kind == "lock" else client.semaphore(name, 1, ttl=ttl)

        async with run.connect() as first, AsyncExitStack() as held:
            stale = await held.enter_async_context(contend(first))
            fence, token = stale.fence, stale.fencing_token
            await _depose(run, kv, name)
            async with contend(kv) as successor:
                before = await _keys(kv, name)
                await _check_fence(first, name, fence, token, successor)
                if kind == "election":
                    await _lost(stale.proclaim("stale"))
                if rng.random() < 0.5:
                    require(await stale.lost.wait(PATIENCE_S), LOSS_RULE, stale)
                with suppress(LeaseLost):
                    await held.aclose()
                _compare(before, await _keys(kv, name), [successor])

    async def finish_lost_period() -> None:
        await run.pause(8.0)
        name, periods, may_end = run.key(f"stale/{run.unique()}"), asyncio.Queue(), asyncio.Event()

        async def linger(period) -> None:
            periods.put_nowait(period)
            await may_end.wait()

        async with run.connect() as first, AsyncExitStack() as schedules:
            for client in (first, kv):
                await schedules.enter_async_context(client.every(1, linger, name=name, ttl=ttl))
            schedules.callback(may_end.set)
            stale = await periods.get()
            fence = stale.fence
            await _depose(run, kv, name)
            await _check_fence(kv, name, fence, stale.fencing_token, await periods.get())
            await _lost(stale.done(kv.op.put(f"{name}/result", "")))

    return [finish_lost_period if kv is run.clients[0] else use_lost_lock]
