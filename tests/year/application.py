"""The application of one host, which runs until SIGTERM. Usage: application.py DIRECTORY HOSTS ADDRESS QUOTA LINGER"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys

import raftkv
import raftkv.aio

TASKS = 24
CHAINS = 200
TTL_S = 3
TIMEOUT_S = 60
PADDING = "x" * 200


def job_of(chain: int, step: int) -> raftkv.Json:
    return raftkv.Json({"chain": chain, "step": step, "padding": PADDING})


async def work(kv: raftkv.AsyncClient, queue: raftkv.aio.AsyncJobQueue) -> None:
    async for job in queue:
        async with job:
            chain, step = job.json()["chain"], job.json()["step"]
            kind = (chain + step) % 100
            if kind == 0 and job.attempt == 1:
                await job.fail("the first attempt fails")
                continue
            if kind % 10 == 1:
                await kv.put(f"sessions/{chain}/{step}", PADDING, ttl=TTL_S)
            own_id = f"chain {chain}" if kind % 10 in (2, 3) else None
            following = queue.adding(job_of(chain, step + 1), id=own_id, delay=0.05 if kind % 50 == 3 else None)
            await job.done(kv.op.put(f"chains/{chain}", step), following)


async def count_under_lock(kv: raftkv.AsyncClient) -> None:
    """Read a counter and write it back. If two hosts had the lock, its value would fall behind its version."""
    while True:
        with contextlib.suppress(raftkv.LeaseLost, raftkv.Unavailable, raftkv.DeadlineExceeded):
            async with kv.lock("lock", ttl=TTL_S) as lock:
                counter = await kv.get("locked")
                await (
                    kv.txn()
                    .when(lock.fence)
                    .then(kv.op.put("locked", int(counter.text) + 1 if counter else 1))
                    .commit()
                )
        await asyncio.sleep(0.1)


async def main(directory: str, hosts: str, address: str, quota: str, linger_s: str) -> None:
    flags = [f"--quota-backend-bytes={quota}"]
    async with raftkv.aio.member(
        directory, join=hosts, address=address, flags=flags, linger=float(linger_s), timeout=TIMEOUT_S
    ) as kv:
        queue = kv.queue("jobs", ttl=TTL_S, attempts=10, pauses=0.05, time_limit=2 * TIMEOUT_S)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, queue.stop)

        async def tick(run: raftkv.aio.AsyncRun) -> None:
            at = int(run.at.timestamp())
            first = kv.txn().when(kv["ticks/first"].missing).then(kv.op.put("ticks/first", at))
            await run.done(kv.op.txn(first), kv.op.put("ticks/last", at))

        async with kv.every(1, tick, missed="all", ttl=TTL_S), asyncio.TaskGroup() as tasks:
            locking = tasks.create_task(count_under_lock(kv))
            print("ready", flush=True)  # noqa: T201
            await asyncio.gather(*(work(kv, queue) for _ in range(TASKS)))
            locking.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
