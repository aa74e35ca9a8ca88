"""The replicated clock by which leases expire: only the leader advances it, with entries in the log.

The members run in this process. While `is_held` is set, a member's log or applier (its state machine) is paused.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from raftkv.errors import RequestError
from raftkv.node import NodeConfig
from raftkv.node.lease_clock import LeaseClock
from raftkv.pb import store_pb2
from raftkv.state.auth import ANONYMOUS
from raftkv.state.lease.clock import ADVANCE_EVERY_MS
from raftkv.state.replicated_limits import LEAD_MAX_MS
from tests.node.support import NO_TICKS_CONFIG, TIMEOUT_S, Member, cluster, commands, member, run_pending_callbacks
from tests.state.lease.support import HOUR_MS, NOON_MS, grant, grant_at, ids, renew
from tests.state.machine.support import all_key_values, put
from tests.support import eventually

QUICK = NodeConfig(tick_s=0.005)


def advances(this: Member) -> list[store_pb2.ClockAdvance]:
    """What its log says of time."""
    return [
        command.clock_advance
        for batch in this.batches()
        for command in batch.commands
        if command.HasField("clock_advance")
    ]


async def applied(this: Member, *several: store_pb2.Command) -> None:
    answers = await this.node.submit(commands(*several), len(several), caller=ANONYMOUS, timeout_s=TIMEOUT_S)
    assert not any(isinstance(answer, RequestError) for answer in answers), answers


@pytest.mark.long
async def test_the_clock_is_written_only_while_there_are_leases(tmp_path: Path) -> None:
    async with member(tmp_path, config=QUICK) as only:
        await only.leads()
        assert advances(only) == []
        await applied(only, grant(7, 1), put(b"k", lease=7))

        await eventually(lambda: not all_key_values(only.machine))

        told = [advance.now_ms for advance in advances(only)]
        assert told == sorted(told)
        assert told[-1] >= 1500
        assert len(told) < 20
        last = only.raft.last_index
        await applied(only, put(b"k"))
        assert only.raft.last_index == last + 1


@pytest.mark.long
async def test_clock_entries_belong_to_no_client(tmp_path: Path) -> None:
    """Nothing is remembered of where it came from, and nobody waits for it."""
    async with member(tmp_path, config=QUICK) as only:
        await only.leads()
        await applied(only, grant(7, 100))
        await eventually(lambda: advances(only))

        assert only.node.is_idle
        batch = next(batch for batch in only.batches() if batch.commands[0].HasField("clock_advance"))
        assert (batch.origin, batch.incarnation, batch.sequence) == (0, 0, 0)


async def test_only_one_clock_entry_is_in_progress(tmp_path: Path) -> None:
    """However long it takes to be applied."""
    async with member(tmp_path) as only:
        await only.leads()
        await applied(only, grant(7, 100))
        duty = LeaseClock(only.raft, tick_ms=10)
        duty.applied(only.machine.clock)

        for _ in range(200):
            duty.tick(1)
        assert [advance.now_ms for advance in advances(only)] == [ADVANCE_EVERY_MS]

        only.node.inbox.wake()
        await eventually(lambda: only.machine.clock.clock_ms == ADVANCE_EVERY_MS)
        duty.applied(only.machine.clock)
        duty.tick(1)
        assert [advance.now_ms for advance in advances(only)] == [ADVANCE_EVERY_MS, LEAD_MAX_MS + 10]


@pytest.mark.parametrize(
    ("makes_steps", "is_cut_off", "clock_ms"),
    [
        (True, False, 3000),
        (False, False, ADVANCE_EVERY_MS),
        (True, True, ADVANCE_EVERY_MS),
    ],
    ids=["progress", "hanging", "no quorum"],
)
async def test_the_clock_runs_during_a_backlog_if_holders_can_renew(tmp_path, makes_steps, is_cut_off, clock_ms):
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        leader = members[1]
        await applied(leader, grant(7, 100))
        duty = LeaseClock(leader.raft, tick_ms=50)
        duty.applied(leader.machine.clock)
        leader.applier.is_held = True
        if is_cut_off:
            leader.network.isolate(1)

        for count in range(1, 62):
            duty.tick(1, count * makes_steps)
            leader.node.inbox.wake()
            await run_pending_callbacks()

        assert advances(leader)[-1].now_ms == clock_ms


async def test_a_refused_clock_entry_is_repeated(tmp_path: Path) -> None:
    """While leadership is handed over, time stands still."""
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        leader = members[1]
        await applied(leader, grant(7, 100))
        duty = LeaseClock(leader.raft, tick_ms=10)
        duty.applied(leader.machine.clock)
        leader.network.isolate(1)
        leader.raft.transfer_leadership(2)

        for _ in range(200):
            duty.tick(1)

        assert advances(leader) == []


@pytest.mark.long
async def test_the_next_leader_continues_the_clock(tmp_path: Path) -> None:
    async with cluster(tmp_path) as members:
        await applied(members[2], grant(7, 1), grant(8, 100), put(b"k", lease=7))
        await eventually(lambda: members[1].machine.clock.clock_ms >= 250)
        term = members[1].raft.term
        assert {advance.term for advance in advances(members[3])} == {term}

        members[1].node.transfer_leadership(2)
        await eventually(lambda: members[2].raft.leader == 2)
        await eventually(lambda: all(ids(this.machine) == [8] for this in members.values()))

        assert not all_key_values(members[3].machine)
        told = advances(members[3])
        assert {advance.term for advance in told} == {term, members[2].raft.term}
        assert [advance.now_ms for advance in told] == sorted(advance.now_ms for advance in told)


@pytest.mark.long
async def test_a_deposed_leader_expires_no_lease(tmp_path: Path) -> None:
    """Cut off, it counts on, but what it says is never committed; the others renew with the new leader."""
    async with cluster(tmp_path) as members:
        network = members[1].network
        await applied(members[2], grant(7, 1))
        network.isolate(1)
        await eventually(lambda: members[2].raft.leader in (2, 3))

        start_ms = members[2].machine.clock.clock_ms
        while members[2].machine.clock.clock_ms < start_ms + 2000:
            (answer,) = await members[2].node.submit(commands(renew(7)), 1, caller=ANONYMOUS, timeout_s=TIMEOUT_S)
            assert answer.TTL == 1
            assert ids(members[1].machine) == [7]
        network.heal()
        await eventually(lambda: members[1].raft.leader == members[2].raft.leader)
        await eventually(lambda: members[1].machine.clock.clock_ms >= start_ms + 2000)


async def test_a_read_after_an_election_finds_no_key_whose_ttl_ended_during_a_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.node.lease_clock.wall_clock_ms", lambda: NOON_MS)
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        await applied(members[1], grant_at(NOON_MS, 7), put(b"k", lease=7))
        monkeypatch.setattr("raftkv.node.lease_clock.wall_clock_ms", lambda: NOON_MS + HOUR_MS)

        async def read_at_once(this: Member) -> list[int]:
            while this.raft.leader != 2:
                await this.node.leader_changed()
            return await this.node.read(ids, timeout_s=TIMEOUT_S)

        reading = asyncio.gather(*map(read_at_once, members.values()))
        members[1].node.transfer_leadership(2)

        assert await reading == [[], [], []]
