"""The requests to the tie-breaker's record: one at a time, read again after an unknown outcome.

The tie-breaker is a small record outside the cluster that lets half of the voters continue. A *probe* checks that it
can be written. The flight record is a node's own list of elections and failures.
"""

from __future__ import annotations

import asyncio
import dataclasses
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftkv.errors import Outcome, Unavailable
from raftkv.node import NodeConfig
from raftkv.node.tie_breaker import TieBreakerRecord
from raftkv.raft import RoleName
from tests.node.support import FAST_TICKS_CONFIG, TIMEOUT_S, Member, Network
from tests.support import eventually, moved_clock

CONFIG = dataclasses.replace(FAST_TICKS_CONFIG, tie_breaker_call_s=TIMEOUT_S)
START = TieBreakerRecord(0)


class Record:
    """A record in memory. It can be unreachable, hang, or lose answers to swaps that have taken effect."""

    def __init__(self) -> None:
        self.content = START
        self.writes = 0
        self.calls = 0
        self.probes = 0
        self.failing_probes = range(0)
        self.is_reachable = True
        self.hangs = False
        self.loses_answers = False
        self.refused_at: list[float] | None = None
        """The times of refused writes, if the record is read-only."""

    async def _called(self) -> None:
        self.calls += 1
        await asyncio.sleep(0)
        if self.hangs:
            await asyncio.Event().wait()
        if not self.is_reachable:
            raise Unavailable("connection refused")

    async def read(self) -> TieBreakerRecord:
        await self._called()
        return self.content

    async def swap(self, expected: TieBreakerRecord, new: TieBreakerRecord) -> bool:
        await self._called()
        if self.refused_at is not None:
            self.refused_at.append(asyncio.get_running_loop().time())
            raise Unavailable("access denied", outcome=Outcome.NOT_APPLIED)
        if self.content != expected:
            return False
        self.content = new
        self.writes += 1
        if self.loses_answers:
            raise Unavailable("connection lost", outcome=Outcome.UNKNOWN)
        return True

    async def check_writable(self) -> None:
        self.probes += 1
        if self.probes in self.failing_probes:
            raise Unavailable("no space", outcome=Outcome.NOT_APPLIED)

    async def create(self, first: TieBreakerRecord) -> None:
        raise NotImplementedError

    async def close(self) -> None:
        pass


@asynccontextmanager
async def pair(path: Path, record: Record, config: NodeConfig = CONFIG) -> AsyncIterator[dict[int, Member]]:
    """Two members; 1 leads, and the record is sealed."""
    network = Network()
    members = {
        node: Member(node, path, network=network, voters=(1, 2), config=config, record=record) for node in (1, 2)
    }
    for this in members.values():
        this.start()
    try:
        members[1].campaign()
        await members[1].leads()
        await eventually(lambda: members[2].raft.leader == 1 and record.content == TieBreakerRecord(1))
        yield members
    finally:
        for this in members.values():
            await this.close()


async def test_the_last_of_two_nodes_serves_with_the_help_of_the_record(tmp_path: Path) -> None:
    async with pair(tmp_path, Record()) as members:
        await members[1].put(b"before")
        members[1].node.stop()

        await members[2].put(b"after")

        assert await members[2].read(b"before") == b"v"
        assert members[2].raft.membership.voters == {2}


@pytest.mark.long
async def test_a_lost_answer_of_the_record_is_found_by_reading_it(tmp_path: Path) -> None:
    record = Record()
    async with pair(tmp_path, record) as members:
        record.loses_answers = True
        members[1].node.stop()

        await eventually(lambda: members[2].raft.role is RoleName.LEADER)


@pytest.mark.long
async def test_a_pair_serves_as_soon_as_the_record_can_be_reached_again(tmp_path: Path) -> None:
    record = Record()
    async with pair(tmp_path, record) as members:
        record.is_reachable = False
        members[1].node.stop()
        await eventually(lambda: members[2].node.tie_breaker.trouble == "connection refused")
        assert members[2].raft.role is not RoleName.LEADER

        record.is_reachable = True

        await eventually(lambda: members[2].raft.role is RoleName.LEADER)


@pytest.mark.long
async def test_the_flight_record_says_why_half_of_the_voters_could_not_continue(tmp_path: Path) -> None:
    record = Record()
    async with pair(tmp_path, record) as members:
        record.is_reachable = False
        members[1].node.stop()

        def reasons() -> set[str]:
            lines, _ = members[2].node.flight.lines(1 << 20)
            events = [json.loads(line) for line in lines]
            return {one["reason"] for one in events if one["kind"] == "tie-break" and one["state"] == "unreachable"}

        await eventually(lambda: reasons() == {"connection refused"})


@pytest.mark.long
async def test_a_record_that_hangs_delays_no_write(tmp_path: Path) -> None:
    record = Record()
    async with pair(tmp_path, record, dataclasses.replace(CONFIG, tie_breaker_call_s=0.05)) as members:
        record.hangs = True
        members[1].node.tie_breaker.poll()

        await members[1].put(b"key")
        await eventually(lambda: members[1].node.tie_breaker.trouble == "no answer in time")


async def test_the_record_is_written_once_per_term(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record = Record()
    async with pair(tmp_path, record) as members:
        forward: Callable[[float], None] = moved_clock(monkeypatch)
        for _ in range(5):
            calls = record.calls
            forward(CONFIG.tie_breaker_read_s)
            await eventually(lambda calls=calls: record.calls > calls)
            await members[1].put(b"key")

        assert members[1].raft.term == record.writes == 1


@pytest.mark.long
async def test_a_read_only_record_is_asked_less_and_less_often_until_it_can_be_written(tmp_path, caplog):
    record = Record()
    async with pair(tmp_path, record) as members:
        record.refused_at = refused_at = []
        members[1].node.stop()
        await eventually(lambda: "can be read, but not written: access denied" in caplog.text)

        record.refused_at = None

        await eventually(lambda: members[2].raft.role is RoleName.LEADER)
        assert refused_at[-1] - refused_at[0] > CONFIG.tie_breaker_read_s / 20  # A busy host only makes this longer.


OFTEN = dataclasses.replace(CONFIG, tie_breaker_read_s=0.05)


async def test_a_failed_probe_is_reported_until_the_repair_and_prevents_no_takeover(tmp_path: Path) -> None:
    record = Record()
    record.failing_probes = range(1_000_000)
    async with pair(tmp_path, record, OFTEN) as members:
        await eventually(lambda: members[2].node.tie_breaker.write_trouble == "no space")
        members[1].node.stop()

        await members[2].put(b"after")

        record.failing_probes = range(0)
        await eventually(lambda: not members[2].node.tie_breaker.write_trouble)


async def test_a_few_failed_probes_are_not_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    record = Record()
    record.failing_probes = range(1, 4)
    async with pair(tmp_path, record, OFTEN):
        await eventually(lambda: record.probes > 10)

    assert "cannot write" not in caplog.text


async def test_refused_writes_are_reported_although_the_probe_passes(tmp_path: Path) -> None:
    record = Record()
    async with pair(tmp_path, record, OFTEN) as members:
        record.refused_at = []
        members[1].node.stop()
        await eventually(lambda: members[2].node.tie_breaker.write_trouble == "access denied")

        record.refused_at = None

        await eventually(lambda: not members[2].node.tie_breaker.write_trouble)
