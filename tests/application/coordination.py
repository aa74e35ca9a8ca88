"""The features that rest on leases. Each function returns the steps that one client repeats."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from raftkv import DeadlineExceeded, LeaseLost, NotFound
from raftkv.aio import AsyncClient
from raftkv.client.coordination import lock_listing
from tests.application.context import Context, Step, together
from tests.application.history import require

FENCE_RULE = "fences only grow, and a stale holder's write fails"
CALM_RULE = "maintenance ends no lease or lock"
BELIEF_RULE = "a lease outlives its client's belief in it"
SLOTS = 2


async def _write_fenced(run: Context, kv: AsyncClient, name: str, fence, token: int, slots: int = 1) -> bool:
    """The write must succeed exactly if the key with this token is among the oldest `slots` of its queue."""
    value = f"{token} {run.unique()}"
    done = await run.write(value, kv.txn().when(fence).then(kv.op.put(run.key(f"guarded/{name}"), value)).commit())

    def is_holder() -> bool:
        queue = run.history.range(run.stored(f"{name}/"), done.revision)
        return token in sorted(item.create_revision for item in queue)[:slots]

    run.expect(FENCE_RULE, done.succeeded, is_holder)
    return done.succeeded


async def _hold(run: Context, kv: AsyncClient, name: str, holder, slots: int = 1) -> None:
    await run.pause(1.0)
    is_held = await _write_fenced(run, kv, name, holder.fence, holder.fencing_token, slots)
    require(is_held or not run.setting.is_calm, CALM_RULE, name)


def _check_fences(run: Context, name: str) -> None:
    tokens = [int(event.value.split()[0]) for event in run.history.events(run.stored(f"guarded/{name}"))]
    require(tokens == sorted(tokens), FENCE_RULE, tokens)


def locks(run: Context, kv: AsyncClient) -> list[Step]:
    ttl, key = run.setting.ttl_s, run.key("lock")

    async def take_turn() -> None:
        async with kv.lock(key, ttl=ttl) as lock:
            fence, token = lock.fence, lock.fencing_token
            await _hold(run, kv, "lock", lock)
        await _write_fenced(run, kv, "lock", fence, token)

    async def try_briefly() -> None:
        await run.pause(3.0)
        async with kv.lease(ttl) as lease:
            lock = run.rng.choice((kv.lock(key, lease=lease), kv.lock(key, ttl=ttl)))
            with suppress(DeadlineExceeded):
                if await lock.acquire(**run.rng.choice(({"blocking": False}, {"timeout": 0.7}))):
                    try:
                        await _hold(run, kv, "lock", lock)
                    finally:
                        await lock.release()

    async def share() -> None:
        async with kv.semaphore(run.key("slots"), SLOTS, ttl=ttl) as slot:
            await _hold(run, kv, "slots", slot, SLOTS)

    async def release_by_force() -> None:
        await run.pause(8.0)
        for name in await lock_listing.find_locks(run.root._sender, run.stored("lock")):
            found = await lock_listing.read_lock(run.root._sender, name)
            if found and not run.setting.is_calm and not run.is_over.is_set():
                await lock_listing.release(run.root._sender, name, found.holders[0])

    run.checks.append(lambda: _check_fences(run, "lock"))
    steps = [take_turn, try_briefly, share, release_by_force]
    return [*steps, _change_of_shift(run, kv)] if kv is run.clients[1] else steps


def crowded_semaphore(run: Context, kv: AsyncClient) -> list[Step]:
    async def share_with_many() -> None:
        async with kv.semaphore(run.key("crowd"), SLOTS, ttl=run.setting.ttl_s) as slot:
            await _hold(run, kv, "crowd", slot, SLOTS)

    return [share_with_many] * SLOTS


def _change_of_shift(run: Context, kv: AsyncClient) -> Step:
    async def free_all_slots() -> None:
        """All holders of a semaphore leave in one revision, so as many waiters must enter."""
        name, may_leave, holders = run.key(f"shifts/{run.unique()}"), asyncio.Event(), []

        async def hold() -> None:
            try:
                with suppress(LeaseLost):
                    async with kv.semaphore(name, SLOTS, ttl=run.setting.ttl_s) as slot:
                        holders.append(slot.key)
                        if len(holders) < 2 * SLOTS:
                            await may_leave.wait()
            finally:
                may_leave.set()

        async def depose() -> None:
            while not may_leave.is_set():
                await asyncio.sleep(0.5)
                if len(holders) >= SLOTS:
                    with run.tolerating_faults():
                        await kv.txn().then(*map(kv.op.delete, holders[:SLOTS])).commit()
                        return

        await together([*(hold() for _ in range(2 * SLOTS)), depose()])

    async def change_shifts() -> None:
        """A failover or a move also wakes a forgotten waiter. So this client stays, and repeats after the repair."""
        await run.pause(6.0)
        await free_all_slots()
        await run.is_over.wait()
        await free_all_slots()

    return change_shifts


def elections(run: Context, kv: AsyncClient) -> list[Step]:
    async def lead() -> None:
        async with kv.leading(run.key("primary"), value="elected", ttl=run.setting.ttl_s) as term:
            value = run.unique()
            await term.proclaim(value)
            async with term.observe() as leaders:
                seen = [await leaders.next(), await term.leader()]
            await _hold(run, kv, "primary", term)
            term.require()
            require(all(one and one.text == value for one in seen), "an election has one leader", value, seen)

    run.checks.append(lambda: _check_fences(run, "primary"))
    return [lead]


def leases(run: Context, kv: AsyncClient) -> list[Step]:
    now, ttl = asyncio.get_running_loop().time, run.setting.ttl_s

    async def keep() -> None:
        """Hold a lease, a lock and a registration until the end, or until a fault ends them."""
        prefix = run.key(f"alive/{run.unique()}/")
        keys = [f"{prefix}{number}".encode() for number in range(5)]
        async with kv.lease(ttl) as lease, kv.lock(f"{prefix}lock", ttl=ttl), kv.register(prefix, "here", ttl=ttl):
            with suppress(NotFound):  # The lease has ended, which the next check finds.
                await kv.put_many(dict.fromkeys(keys, ""), lease=lease)
            while not run.is_over.is_set():
                await run.pause(3.0)
                found = (await kv.get_many(keys)).values()
                lease.require()
                require(all(found), BELIEF_RULE, lease.id, found)

    async def expire() -> None:
        """Tier five checks the upper bound in time."""
        key, sent = run.key(f"expiring/{run.unique()}"), now()
        await kv.put(key, "", ttl=1)
        while await kv.exists(key):  # noqa: ASYNC110
            await asyncio.sleep(0.45)
        require(now() >= sent + 0.99, "no key expires early", key, now() - sent)

    return [keep, expire]
