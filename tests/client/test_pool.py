"""Choosing one of several endpoints.

`store` is a `FakeStore`, a gRPC server in this process.
"""

from __future__ import annotations

import asyncio

import pytest

from raftkv import Limits
from raftkv.client.coordination.lease_validity import LeaseValidity, now
from raftkv.client.transport import pool as pool_module
from raftkv.client.transport.access import Access
from raftkv.client.transport.channel import Channel
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.transport.pool import Pool
from tests.client.fakes import FakeStore
from tests.lab.bench.test_generator import JumpingLoop
from tests.support import WAIT_S


async def test_the_first_of_several_endpoints_that_connect_together_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    """This happens if the client had no processor time while the connections were established."""
    in_flight: list[Connection] = []
    all_at_once = asyncio.Event()

    async def connect(connection: Connection) -> bool:
        in_flight.append(connection)
        if len(in_flight) == len(addresses):
            all_at_once.set()
        return await all_at_once.wait()

    monkeypatch.setattr(Connection, "connect", connect)
    monkeypatch.setattr(Connection, "is_ready", True)
    monkeypatch.setattr(pool_module, "STAGGER_S", 0.001)
    addresses = [f"127.0.0.1:{port}" for port in range(1, 21)]
    pool = Pool(Access(tuple(addresses)), Limits(connect_timeout_s=WAIT_S))

    connection = await pool.connect()

    assert connection is not None
    assert connection.address == addresses[0]
    await pool.close()


@pytest.mark.long
async def test_a_connection_that_succeeds_after_the_pool_was_closed_is_closed_too(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A waiter for a lock connects on its own task, which ends only after its client is closed."""
    channel = await Channel.connect(store.address, None)
    pool = Pool(Access((store.address,)), Limits(connect_timeout_s=WAIT_S, stall_s=WAIT_S))

    async def dial(*_: object) -> Channel:
        await pool.close()
        return channel

    monkeypatch.setattr(Access, "dial", dial)

    assert not await pool.open(store.address).connect()
    assert channel.is_gone


async def test_a_closed_pool_does_not_connect(store: FakeStore) -> None:
    pool = Pool(Access((store.address,)), Limits())
    await pool.close()

    with pytest.raises(CallFailed, match="the client is closed"):
        await pool.connect()


SIX = tuple(f"127.0.0.1:{port}" for port in range(1, 7))


@pytest.mark.parametrize("hanging_count", [0, 1])
async def test_many_clients_on_a_busy_event_loop_dial_only_past_endpoints_that_hang(monkeypatch, hanging_count):
    dialed = set()

    async def connect(connection):
        dialed.add(connection.address)
        if connection.address in SIX[:hanging_count]:
            await asyncio.Event().wait()
        for _ in range(15):  # The turns of a handshake.
            await asyncio.sleep(0)
        return True

    monkeypatch.setattr(Connection, "connect", connect)
    monkeypatch.setattr(Connection, "is_ready", True)
    monkeypatch.setattr("raftkv.client.transport.endpoint.REDIAL_SEVERAL_S", WAIT_S)
    monkeypatch.setattr(pool_module, "STAGGER_S", 0.0)  # Only turns count, so the clients stay in step on any host.
    pools = [Pool(Access(SIX), Limits(connect_timeout_s=WAIT_S)) for _ in range(10)]

    await asyncio.gather(*(pool.connect() for pool in pools))
    await asyncio.gather(*(pool.close() for pool in pools))

    assert dialed == set(SIX[: hanging_count + 1])


async def test_a_single_client_on_a_busy_event_loop_soon_dials_past_endpoints_that_hang(monkeypatch):
    async def connect(connection):
        return connection.address not in SIX[:2] or await asyncio.Event().wait()

    monkeypatch.setattr(Connection, "connect", connect)
    monkeypatch.setattr(Connection, "is_ready", True)
    monkeypatch.setattr(pool_module, "STAGGER_S", 0.0)  # Each turn takes longer.
    monkeypatch.setattr(pool_module, "_searching", set())
    connected = [Pool(Access(SIX[2:]), Limits()) for _ in range(10)]
    await asyncio.gather(*(other.connect() for other in connected))
    pool = Pool(Access(SIX), Limits())

    turns = 0
    while pool.usable() is None:
        turns += 1
        await asyncio.sleep(0)
    await asyncio.gather(*(one.close() for one in [pool, *connected]))

    assert turns < 20


@pytest.mark.parametrize(("is_refused", "staggers"), [(False, [0, 1, 2, 3, 4, 5]), (True, [0] * 6)])
def test_each_silent_endpoint_delays_the_next_dial_and_a_refusal_does_not(monkeypatch, is_refused, staggers):
    times = []

    async def connect(_):
        times.append(asyncio.get_running_loop().time())
        return not is_refused and await asyncio.Event().wait()

    async def search():
        pool = Pool(Access(SIX), Limits())
        pool.usable()
        await asyncio.sleep(1.9)
        await pool.close()

    monkeypatch.setattr(Connection, "connect", connect)
    with asyncio.Runner(loop_factory=JumpingLoop) as runner:
        runner.run(search())

    assert [round((at - times[0]) / pool_module.STAGGER_S) for at in times] == staggers


@pytest.mark.parametrize(("count", "revoked", "has_leases"), [(0, 0, False), (1, 0, True), (2, 1, True), (2, 2, False)])
async def test_watches_connect_after_the_calls_only_if_those_renew_leases(store, count, revoked, has_leases):
    calls = Pool(Access((store.address,)), Limits(connect_timeout_s=WAIT_S, stall_s=WAIT_S))
    leases = [LeaseValidity(number, 600, sent_at=now()) for number in range(count)]
    calls.leases.update(leases)
    for lease in leases[:revoked]:
        lease.end("it was revoked", is_lost=False)
    watches = calls.another()
    for pool in (calls, watches):
        await pool.connection()
    for pool in (calls, watches):
        await pool.current.close()

    await watches.connection()

    assert calls.current.is_ready == has_leases
    await watches.close()
    await calls.close()


async def test_watches_follow_the_leases_to_an_endpoint_that_returns_while_another_is_silent(monkeypatch):
    silent, returning = SIX[:2]
    dialed = []

    async def connect(connection):
        dialed.append(connection.address)
        if connection.address == silent:
            await asyncio.Event().wait()
        return dialed.count(returning) > 2

    monkeypatch.setattr(Connection, "connect", connect)
    monkeypatch.setattr(Connection, "is_ready", True)
    monkeypatch.setattr("raftkv.client.transport.endpoint.REDIAL_SEVERAL_S", 2 * WAIT_S)
    calls = Pool(Access((silent, returning)), Limits(connect_timeout_s=2 * WAIT_S))
    lease = LeaseValidity(1, 600, sent_at=now())
    calls.leases.add(lease)
    watches = calls.another()

    await asyncio.wait_for(watches.connection(), WAIT_S)
    await watches.close()
    await calls.close()

    assert dialed[:5] == [silent] + [returning] * 4
