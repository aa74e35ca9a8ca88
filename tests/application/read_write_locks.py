"""Readers and writers of one lock. Each must have been entitled to it at some revision before it began its work."""

from __future__ import annotations

from contextlib import suppress

from raftkv import DeadlineExceeded
from raftkv.aio import AsyncClient
from raftkv.pb.key_queue_requests import is_shared
from tests.application.context import Context, Step
from tests.application.coordination import CALM_RULE
from tests.application.history import require

OVERLAP_RULE = "no writer overlaps another holder"
NAME = "schema"


def read_write_locks(run: Context, kv: AsyncClient) -> list[Step]:
    def new_lock(*, shared: bool):
        return kv.lock(run.key(NAME), ttl=run.setting.ttl_s, shared=shared)

    async def work(lock, *, shared: bool) -> None:
        """A fenced write shows a revision at which the caller held the lock."""
        token, value = lock.fencing_token, run.unique()
        put = kv.op.put(run.key(f"guarded/{NAME}"), value)
        done = await run.write(value, kv.txn().when(lock.fence).then(put).commit())
        require(done.succeeded or not run.setting.is_calm, CALM_RULE, NAME)

        def rivals() -> list[bytes]:
            queue = run.history.range(run.stored(f"{NAME}/"), done.revision)
            earlier = [item for item in queue if item.create_revision < token]
            return [item.key for item in earlier if not (shared and is_shared(item.value))]

        if done.succeeded:
            run.expect(OVERLAP_RULE, [], rivals)
        await run.pause(1.5 if shared else 0.5)

    async def read() -> None:
        async with new_lock(shared=True) as lock:
            await work(lock, shared=True)

    async def read_if_free() -> None:
        lock = new_lock(shared=True)
        with suppress(DeadlineExceeded):
            if await lock.acquire(**run.rng.choice(({"blocking": False}, {"timeout": 0.7}))):
                try:
                    await work(lock, shared=True)
                finally:
                    await lock.release()

    async def write() -> None:
        await run.pause(8.0)
        async with new_lock(shared=False) as lock:
            await work(lock, shared=False)

    return [read, read_if_free, write]
