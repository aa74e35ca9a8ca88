"""A follower that was down continues from the leader's log, which waits for it on disk."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from raftkv.node import NodeConfig, kept_log
from raftkv.node.events import Durable
from raftkv.raft import Entry
from raftkv.raft.messages import AppendRequest
from tests.node.support import Member, cluster, run_pending_callbacks
from tests.support import eventually

pytestmark = pytest.mark.long

CONFIG = NodeConfig(tick_s=0.005, repropose_ticks=40, entries_retained=10, log_bytes_retained=8 * 1024)
LARGE_STATE = kept_log.STATE_BYTES_MIN


@pytest.fixture
async def members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[dict[int, Member]]:
    """Three members. The leader is 1, and 3 is cut off."""
    monkeypatch.setattr(kept_log, "WRITE_BYTES_MIN", 4096)
    monkeypatch.setattr(kept_log, "FILE_BYTES", 16_384)
    async with cluster(tmp_path, config=CONFIG) as started:
        await started[1].put(b"first")
        await eventually(lambda: started[1].raft.status().followers[3].match_index == started[1].raft.last_index)
        started[1].network.isolate(3)
        yield started


async def write(leader: Member, *, count: int = 40, state_bytes: int = LARGE_STATE) -> None:
    """Put values of 1 KiB, and commit them in a state that has the given size."""
    for _ in range(count):
        await leader.put(b"%d" % leader.raft.last_index, os.urandom(1024))
    await leader.node.read(lambda _: None, timeout_s=20)
    leader.machine.commit()
    leader.node.inbox.post(Durable(leader.machine.durable_index, state_bytes, state_bytes))
    await run_pending_callbacks()


def temporary_files(leader: Member) -> list[Path]:
    found = []
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            if link.readlink().parent == leader.path / "snapshots":
                found.append(link)
    return found


async def written_entry(leader: Member, late: Member) -> Entry:
    """Wait until the first entry that `late` lacks has left the leader's memory, and return it."""
    await eventually(lambda: type(leader.raft.entry(late.raft.last_index + 1)) is not Entry)
    return leader.raft.entry(late.raft.last_index + 1)


async def catch_up(leader: Member, late: Member) -> None:
    leader.network.heal()
    await eventually(lambda: late.machine.applied_index == leader.raft.last_index)
    assert late.machine.hash_kv(0) == leader.machine.hash_kv(0)


async def test_a_follower_that_was_down_needs_no_snapshot_of_a_large_state(members: dict[int, Member]) -> None:
    leader, late = members[1], members[3]
    for _ in range(3):
        await write(leader)
    await written_entry(leader, late)

    await catch_up(leader, late)

    assert late.applier.installs == []


async def test_the_write_ahead_log_is_compacted_while_entries_are_kept(members: dict[int, Member]) -> None:
    leader, late = members[1], members[3]

    await write(leader)

    assert leader.raft.first_index <= late.raft.last_index + 1 < leader.log.compactions[-1].index


async def test_the_files_disappear_when_no_follower_needs_them(members: dict[int, Member]) -> None:
    leader, late = members[1], members[3]
    await write(leader)
    await written_entry(leader, late)
    assert temporary_files(leader)

    await write(leader, count=0, state_bytes=LARGE_STATE - 1)

    await eventually(lambda: not temporary_files(leader))


async def test_a_new_leader_keeps_the_log_for_the_old_one(members: dict[int, Member]) -> None:
    old = members[1]
    await catch_up(old, members[3])
    old.network.isolate(1)
    await eventually(lambda: members[2].raft.leader == members[3].raft.leader in (2, 3))
    leader = members[members[2].raft.leader]
    await write(leader)

    await catch_up(leader, old)

    assert old.applier.installs == []


@pytest.mark.parametrize("limits", [{"STATE_BYTES_MIN": 1 << 40}, {"STATE_BYTES_MIN": 0}, {"ENTRIES_MAX": 30}], ids=str)
async def test_a_follower_gets_a_snapshot_if_the_log_would_cost_more(
    members: dict[int, Member], monkeypatch: pytest.MonkeyPatch, limits: dict[str, int]
) -> None:
    leader, late = members[1], members[3]
    for name, value in limits.items():
        monkeypatch.setattr(kept_log, name, value)
    await write(leader, state_bytes=LARGE_STATE if "ENTRIES_MAX" in limits else 30_000)

    await catch_up(leader, late)

    assert len(late.applier.installs) == 1


async def test_the_log_is_not_kept_on_a_disk_that_is_nearly_full(
    members: dict[int, Member], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    leader, late = members[1], members[3]
    monkeypatch.setattr(kept_log, "free_bytes", lambda _: LARGE_STATE)
    await write(leader)
    await eventually(lambda: "cannot keep the log on disk" in caplog.text)
    await write(leader, count=1)

    await catch_up(leader, late)

    assert len(late.applier.installs) == 1


async def test_a_damaged_entry_is_not_sent_and_the_follower_gets_a_snapshot(members: dict[int, Member]) -> None:
    leader, late = members[1], members[3]
    await write(leader)
    await written_entry(leader, late)
    for file in temporary_files(leader):
        file.write_bytes(bytes(file.stat().st_size))

    await catch_up(leader, late)

    assert len(late.applier.installs) == 1


@pytest.mark.parametrize("number", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("end", ["release", "silence", "too far behind"])
async def test_entries_are_kept_while_a_backup_reads(members, monkeypatch, number, end):
    member = members[number]
    index = member.raft.last_index
    member.node.keep_log_for(7, index)
    monkeypatch.setattr(kept_log, "READER_S", 3600.0)

    await write(members[1], state_bytes=0)
    await member.node.read(lambda _: None, timeout_s=20)
    member.machine.commit()
    member.node.inbox.post(Durable(member.machine.durable_index, 0, 0))
    await eventually(lambda: type(member.raft.entry(index + 1)) is not Entry)

    if end == "release":
        member.node.keep_log_for(7, None)
    else:
        monkeypatch.setattr(kept_log, "READER_S" if end == "silence" else "READER_BYTES", 0)
    await eventually(lambda: member.raft.first_index > index + 1)


async def test_a_slow_snapshot_does_not_cost_another_follower_its_entries(members: dict[int, Member]) -> None:
    leader = members[1]
    for number in range(10):
        await leader.put(b"%d" % number, bytes(500))
    kept = kept_log.KeptLog(leader.raft, leader.path, bytes_retained=0, failed=pytest.fail, send=leader.link.send)
    last = leader.raft.applied_index

    kept.compact(last, snapshot_indexes=[last - 8, last - 2], state_bytes=3000)

    assert leader.raft.first_index == last - 1


async def test_repeated_requests_do_not_pile_up_while_the_disk_reads(members, tmp_path):
    await write(members[1])
    raft, first, sent = members[1].raft, (await written_entry(members[1], members[3])).index, []
    kept = kept_log.KeptLog(raft, tmp_path, bytes_retained=0, send=sent.extend, failed=sent.append)
    kept.written_index = raft.last_index

    def append(receiver, offset):
        entry = raft.entry(first + offset)
        fields = {"term": raft.term, "prev_index": entry.index - 1, "prev_term": entry.term, "commit_index": 0}
        return AppendRequest(sender=1, receiver=receiver, entries=(entry,), **fields)

    kept.take_unread([append(3, 0), append(3, 1), append(2, 1)])
    for _ in range(50):
        kept.take_unread([append(3, 1), append(3, 2)])
    kept.take_unread([append(3, 3)])

    await eventually(lambda: sent and sent[-1].entries[0].index == first + 3)
    assert [(one.receiver, one.entries[0].index - first) for one in sent] == [(3, 0), (3, 1), (2, 1), (3, 2), (3, 3)]
