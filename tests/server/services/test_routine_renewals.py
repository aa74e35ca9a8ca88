"""Routine renewals share a log entry before the next advance of the replicated clock. Other renewals never wait.

A renewal is *routine* if its lease has time to spare, and *urgent* otherwise. Leases expire by the replicated clock,
which the leader advances through the log.
"""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftkv.node.lease_clock import LeaseClock
from raftkv.pb import rpc_pb2
from raftkv.server.services import renewals
from raftkv.server.services.renewals import ROUTINE_LEASES_MAX, Routine
from raftkv.state.lease.clock import ClockView
from tests.node.support import member, new_raft, run_pending_callbacks
from tests.server.gates import anonymous_context
from tests.server.services.test_lease import lease_service
from tests.support import PROGRAM_S, eventually

HOUR_S = 3600


def after_renewals(ttls_s):
    """A stream that has renewed these leases at the time 100."""
    routine = Routine()
    assert not routine.begin(list(ttls_s), 100.0)
    for lease_id, ttl_s in ttls_s.items():
        routine.record(rpc_pb2.LeaseKeepAliveResponse(ID=lease_id, TTL=ttl_s).SerializeToString(), 100.0)
    return routine


@pytest.mark.parametrize(
    ("ttl_s", "after_s", "is_routine"),
    [
        pytest.param(10, 3.8, True, id="as etcd's client"),
        pytest.param(60, 20.0, True, id="long lease"),
        pytest.param(5, 1.7, False, id="short lease"),
        pytest.param(7, 2.3, False, id="shortest lease that outlasts a refusing member"),
        pytest.param(10, 5.1, False, id="late"),
        pytest.param(60, 31.0, False, id="long lease, late"),
        pytest.param(60, 0.5, False, id="in a loop"),
        pytest.param(0, 3.0, False, id="expired"),
    ],
)
def test_a_renewal_is_routine_only_after_a_pause_and_with_time_to_spare(ttl_s, after_s, is_routine):
    routine = after_renewals({1: ttl_s})

    assert routine.begin([1], 100 + after_s) == is_routine


def test_renewals_are_not_routine_beside_one_of_a_short_or_unknown_lease():
    routine = after_renewals({1: 60, 2: 3})

    assert [routine.begin(leases, 102) for leases in ([1], [1, 2], [1, 3])] == [True, False, False]


def test_a_stream_tracks_a_limited_number_of_leases():
    routine = after_renewals(dict.fromkeys(range(1000), 60))

    assert sum(routine.begin([lease_id], 102) for lease_id in range(1000)) <= ROUTINE_LEASES_MAX + 1


@pytest.mark.parametrize(("step_ms", "expected_s"), [(250, 0.25), (500, 0.25), (20, 0.02)])
def test_the_next_advance_is_expected_after_the_last_step_of_the_clock(monkeypatch, step_ms, expected_s):
    clock = LeaseClock(new_raft(), tick_ms=10)
    monkeypatch.setattr("time.monotonic", lambda: 1000.0)
    clock.applied(ClockView(1, 1, step_ms, None))

    monkeypatch.setattr("time.monotonic", lambda: 1000.01)
    clock.applied(ClockView(2, 1, step_ms, None))

    assert clock.next_advance_s == pytest.approx(expected_s - 0.01)


class Client:
    """A stream of renewals."""

    deadline = identity = None
    metadata = ()
    connection_name = "127.0.0.1:1"

    def __init__(self, service):
        self.answered = []
        self._requests = asyncio.Queue()
        self.task = asyncio.create_task(service.keep_alive(self._each(), self, anonymous_context(PROGRAM_S)))

    async def _each(self):
        while True:
            yield await self._requests.get()

    async def write(self, response):
        self.answered.append(rpc_pb2.LeaseKeepAliveResponse.FromString(response).ID)

    async def renew(self, lease_id):
        self._requests.put_nowait(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
        await run_pending_callbacks()


@asynccontextmanager
async def fleet(path, monkeypatch, count, *, next_advance_s):
    """Clients that have each renewed the lease with their number once. The next advance is always equally far away."""
    monkeypatch.setattr(renewals, "ROUTINE_PAUSE_S", 0)
    monkeypatch.setattr(renewals, "ADVANCE_EVERY_MS", 1000 * HOUR_S)
    monkeypatch.setattr(LeaseClock, "next_advance_s", next_advance_s)
    async with member(path) as only:
        await only.leads()
        service = lease_service(only.node)
        clients = {number: Client(service) for number in range(1, count + 1)}
        for number, client in clients.items():
            await service.grant(rpc_pb2.LeaseGrantRequest(ID=number, TTL=HOUR_S), anonymous_context(PROGRAM_S))
            await client.renew(number)
        await eventually(lambda: all(client.answered for client in clients.values()))
        try:
            yield only, clients
        finally:
            for client in clients.values():
                client.task.cancel()
            await asyncio.wait([client.task for client in clients.values()])


def renewals_per_entry(only):
    counts = [sum(command.HasField("lease_renew") for command in batch.commands) for batch in only.batches()]
    return [count for count in counts if count]


async def test_routine_renewals_share_an_entry_that_an_urgent_one_on_their_stream_releases(tmp_path, monkeypatch):
    async with fleet(tmp_path, monkeypatch, 6, next_advance_s=HOUR_S) as (only, clients):
        for number, client in clients.items():
            await client.renew(number)
            await only.put(b"k")
        await eventually(lambda: clients[1].answered == [1, 1])  # It had no company.
        assert all(len(clients[number].answered) == 1 for number in range(2, 7))

        await clients[2].renew(77)

        await eventually(lambda: clients[2].answered == [2, 2, 77])
        assert renewals_per_entry(only)[-2:] == [5, 1]


async def test_an_urgent_renewal_does_not_wait_for_those_that_other_streams_hold(tmp_path, monkeypatch):
    async with fleet(tmp_path, monkeypatch, 3, next_advance_s=HOUR_S) as (_, clients):
        for number in (1, 2):
            await clients[number].renew(number)

        await clients[3].renew(77)

        await eventually(lambda: clients[3].answered == [3, 77])
        assert clients[2].answered == [2]


@pytest.mark.parametrize("next_advance_s", [0.25, -1.0], ids=["soon", "overdue"])
async def test_no_renewal_waits_beyond_the_next_advance(tmp_path, monkeypatch, next_advance_s):
    async with fleet(tmp_path, monkeypatch, 3, next_advance_s=next_advance_s) as (_, clients):
        for number, client in clients.items():
            await client.renew(number)

        await eventually(lambda: all(len(client.answered) == 2 for client in clients.values()))
