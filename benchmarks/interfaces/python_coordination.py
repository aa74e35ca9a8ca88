"""The rows of both Python clients for leases, locks, semaphores, elections and schedules."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress

import raftkv
import raftkv.aio
from benchmarks.interfaces.either_client import Client, done, entered
from benchmarks.interfaces.trial import PYTHON, TTL_S, Neighbour, Rows, Trial
from raftkv.client.coordination.signatures import sign
from raftkv.client.threads.forwarding import finished

rows = Rows(*PYTHON)


@rows.add("Client.lease", "Lease.remaining", "Lease.require", "LeaseLostEvent.is_set", "LeaseLostEvent.wait")
async def lease(t: Trial, kv: Client) -> None:
    for _ in t.calls():
        async with entered(kv.lease(TTL_S)) as held:
            held.require()
            assert held.remaining()
            assert not held.lost.is_set()
            assert not await done(held.lost.wait(0))


@rows.add("Lease.keys")
async def lease_keys(t: Trial, kv: Client) -> None:
    async with entered(kv.lease(TTL_S)) as held:
        t.fill(lease=held.id)
        for _ in t.passes():
            assert len(await done(held.keys())) == t.size


@rows.add("Lease.revoke")
async def revoke_keys(t: Trial, kv: Client) -> None:
    for _ in t.rounds():
        async with entered(kv.lease(TTL_S)) as held:
            t.fill(lease=held.id)
            with t.timed(t.size):
                await done(held.revoke())


@rows.add("Client.leases")
async def list_leases(t: Trial, kv: Client) -> None:
    for _ in t.passes():
        assert len(await done(kv.leases())) >= t.size


@rows.add("Client.register")
async def register(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        async with entered(kv.register(key, t.value)):
            pass


@rows.add("Registration.update", like=Neighbour("put"))
async def update_registration(t: Trial, kv: Client) -> None:
    async with entered(kv.register(t.fill()[0], t.value)) as registration:
        for value in t.calls():
            await done(registration.update(value))


@rows.add("Client.lock", "Lock.acquire", "Lock.require", "Lock.release")
async def lock(t: Trial, kv: Client) -> None:
    t.crowd(names=t.new_keys())
    name = t.key()
    for _ in t.calls():
        held = kv.lock(name)
        await done(held.acquire())
        held.require()
        await done(held.release())


@rows.add("Client.lock", like=Neighbour("lock", 2))
async def shared_lock(t: Trial, kv: Client) -> None:
    name = t.crowd(sign(time.time(), is_shared=True))
    for _ in t.calls():
        async with entered(kv.lock(name, shared=True)):
            pass


@rows.add("Client.lock")
async def first_shared_lock(t: Trial, kv: Client) -> None:
    """The client has not seen the other readers before."""
    for _ in t.rounds():
        name = t.crowd(sign(time.time(), is_shared=True))
        with t.timed():
            async with entered(kv.lock(name, shared=True)):
                pass


@rows.add("Lock.acquire")
async def refused_lock(t: Trial, kv: Client) -> None:
    name = t.crowd()
    for _ in t.calls():
        assert not await done(kv.lock(name).acquire(blocking=False))


@rows.add("Client.semaphore", like=Neighbour("lock"))
async def semaphore(t: Trial, kv: Client) -> None:
    slots = kv.semaphore(t.crowd(), t.size + 1)
    for _ in t.calls():
        async with entered(slots):
            pass


@rows.add("Client.semaphore", like=Neighbour("refused-lock"))
async def refused_semaphore(t: Trial, kv: Client) -> None:
    slots = kv.semaphore(t.crowd(), t.size, timeout=0)
    for _ in t.calls():
        with suppress(raftkv.DeadlineExceeded):
            async with entered(slots):
                raise AssertionError("a full semaphore was entered")


@rows.add("Client.election", "Election.campaign", "Election.require", "Election.resign")
async def elect(t: Trial, kv: Client) -> None:
    t.crowd(names=t.new_keys())
    name = t.key()
    for _ in t.calls():
        election = kv.election(name)
        await done(election.campaign(t.value))
        election.require()
        await done(election.resign())


@rows.add("Client.leading", like=Neighbour("elect"))
async def leading(t: Trial, kv: Client) -> None:
    name = t.key()
    for _ in t.calls():
        async with entered(kv.leading(name)):
            pass


@rows.add("Election.proclaim")
async def proclaim(t: Trial, kv: Client) -> None:
    async with entered(kv.leading(t.key())) as election:
        for value in t.calls():
            await done(election.proclaim(value))


@rows.add("Election.leader")
async def leader(t: Trial, kv: Client) -> None:
    election = kv.election(t.crowd())
    for _ in t.calls():
        assert await done(election.leader())


@rows.add("Election.observe", "Observation.next", "Observation.close")
async def observe(t: Trial, kv: Client) -> None:
    election = kv.election(t.crowd())
    for _ in t.calls():
        leaders = election.observe()
        await done(leaders.next())
        await done(leaders.close())


@rows.add("Client.every", "Schedule.close", "Schedule.is_closed")
async def schedule(t: Trial, kv: Client) -> None:
    """Create a schedule, wait for its first write, and close it."""
    for name in t.calls():
        async with entered(kv.watch(prefix=name)) as writes:
            hourly = kv.every("1h", lambda _: None, name=name)
            await done(writes.next())
        await done(hourly.close())
        assert hourly.is_closed()


@rows.add("Run.require", "Run.done")
async def finish_run(t: Trial, kv: Client) -> None:
    is_blocking = isinstance(kv, raftkv.Client)
    has_run = threading.Semaphore(0) if is_blocking else asyncio.Semaphore(0)

    async def job(run: raftkv.Run | raftkv.aio.AsyncRun) -> None:
        with t.timed():
            run.require()
            await done(run.done(kv.op.put(t.key(), t.value)))
        has_run.release()

    async with entered(kv.every(1, (lambda run: finished(job(run))) if is_blocking else job, name=t.key())):
        for _ in t.rounds():
            await done(has_run.acquire())
