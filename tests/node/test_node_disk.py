"""Votes and acknowledgements wait for the disk, a failed disk ends them, and snapshots replace the log in order.

A *save* is one write of entries and hard state to the log's disk. A log's *base* is the last entry that was compacted
away. The members run in this process. While `is_held` is set, a member's log or applier (its state machine) is paused.
`batch` builds a log entry from commands.
"""

from __future__ import annotations

import asyncio
import errno
import shutil
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import Outcome, StorageError, Unavailable
from raftkv.node import NodeConfig
from raftkv.node.events import Failed
from raftkv.raft import (
    AppendRequest,
    AppendResponse,
    Entry,
    EntryKind,
    HeartbeatRequest,
    InstallSnapshot,
    ProposeRequest,
    SnapshotMeta,
    VoteRequest,
    VoteResponse,
)
from raftkv.state.auth import ANONYMOUS
from raftkv.storage import WalWriter
from raftkv.transport.events import PeerLost, SnapshotReceived
from tests.node.support import (
    NO_TICKS_CONFIG,
    TIMEOUT_S,
    Member,
    cluster,
    commands,
    member,
    noop,
    run_pending_callbacks,
)
from tests.state.machine.support import all_key_values, batch, open_machine, put
from tests.storage.helpers import disk, open_wal
from tests.support import eventually


def append(*entries: Entry, commit_index: int = 0, term: int = 1, sender: int = 2) -> AppendRequest:
    first = entries[0]
    return AppendRequest(
        sender=sender,
        receiver=1,
        term=term,
        prev_index=first.index - 1,
        prev_term=term if first.index > 1 else 0,
        commit_index=commit_index,
        entries=entries,
    )


def snapshot_of(path: Path, *entries: Entry) -> tuple[SnapshotMeta, Path]:
    """The snapshot of a state machine that has applied these entries."""
    machine = open_machine(path / "origin")
    machine.apply(entries)
    file = path / f"{machine.applied_index}.snapshot"
    meta = machine.prepare_snapshot()(file)
    machine.close()
    shutil.rmtree(path / "origin")
    return meta, file


def offered(meta: SnapshotMeta, file: Path, *, term: int = 1, sender: int = 2) -> SnapshotReceived:
    message = InstallSnapshot(sender=sender, receiver=1, term=term, snapshot=meta)
    return SnapshotReceived(message, file)


@pytest.fixture
def images(tmp_path: Path) -> Path:
    path = tmp_path / "images"
    path.mkdir()
    return path


# Promises wait for the disk


async def test_a_vote_is_sent_only_after_it_is_on_disk(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as voter:
        voter.log.is_held = True
        voter.receive(VoteRequest(sender=2, receiver=1, term=1, last_index=0, last_term=0))
        await run_pending_callbacks()
        assert voter.log.waiting
        assert voter.network.sent_of(VoteResponse) == []

        voter.log.complete()
        await run_pending_callbacks()

        assert [response.granted for response in voter.network.sent_of(VoteResponse)] == [True]


async def test_entries_are_acknowledged_only_after_they_are_on_disk(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.log.is_held = True
        follower.receive(append(noop(1)), append(noop(2)))
        await run_pending_callbacks()
        assert follower.network.sent_of(AppendResponse) == []

        follower.log.complete()
        await run_pending_callbacks()

        acknowledged = follower.network.sent_of(AppendResponse)
        assert [response.match_index for response in acknowledged if response.accepted][-1] == 2


async def test_entries_committed_by_others_are_applied_before_the_own_disk_has_them(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.log.is_held = True

        follower.receive(append(noop(1), batch(2, put(b"key")), commit_index=2))
        await run_pending_callbacks()

        assert follower.machine.applied_index == 2
        assert follower.network.sent_of(AppendResponse) == []


# A failed disk


async def test_a_failed_log_stops_the_node_without_an_acknowledgement(tmp_path: Path) -> None:
    files = disk()
    wal, _ = open_wal(files)
    only = Member(1, tmp_path)
    writer = WalWriter(wal, failed=lambda error: only.node.inbox.post(Failed(error)))
    only.start(log_writer=writer)
    await only.put(b"before")

    def fail(operation: str, path: Path) -> None:
        if operation == "sync":
            raise OSError(errno.EIO, "no more")

    files.fail = fail
    write = asyncio.create_task(only.put(b"lost"))

    with pytest.raises(StorageError):
        await asyncio.wait_for(asyncio.shield(only.node.stopped), TIMEOUT_S)
    with pytest.raises(Unavailable) as raised:
        await write
    assert raised.value.outcome is Outcome.UNKNOWN
    assert list(all_key_values(only.machine)) == [b"before"]
    with pytest.raises(Unavailable):
        await only.put(b"after")
    assert writer.close(TIMEOUT_S)
    await only.close()


async def test_a_follower_whose_log_fails_acknowledges_nothing_more(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.log.is_held = True
        follower.receive(append(noop(1)))
        await run_pending_callbacks()

        follower.node.inbox.post(Failed(StorageError("the disk is gone")))
        follower.log.complete()  # Too late: it was not to be believed any more.
        await run_pending_callbacks()

        assert follower.network.sent_of(AppendResponse) == []
        with pytest.raises(StorageError, match="the disk is gone"):
            await follower.node.stopped


# Snapshots received


async def test_saves_wait_while_a_snapshot_is_installed(tmp_path: Path, images: Path) -> None:
    """A crash in between must not leave a log that begins behind what the state machine has."""
    meta, file = snapshot_of(images, noop(1), batch(2, put(b"key")))
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.applier.is_held = True
        follower.node.inbox.post(offered(meta, file))
        follower.receive(append(noop(3), commit_index=3))
        await run_pending_callbacks()
        assert follower.applier.installs == [meta]
        assert [save for save in follower.log.saves if save.reset_to or save.entries] == []
        assert follower.network.sent_of(AppendResponse) == []

        follower.applier.release()
        await run_pending_callbacks()

        resets = [save.reset_to for save in follower.log.saves if save.reset_to]
        assert resets == [meta]
        assert [entry.index for save in follower.log.saves for entry in save.entries] == [3]
        assert follower.machine.applied_index == 3
        assert all_key_values(follower.machine) == {b"key": b"v"}
        assert follower.network.sent_of(AppendResponse)[-1].match_index == 3


async def test_an_unneeded_snapshot_is_deleted(tmp_path: Path, images: Path) -> None:
    meta, file = snapshot_of(images, noop(1))
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.receive(append(noop(1), noop(2), commit_index=2))

        follower.node.inbox.post(offered(meta, file))
        await run_pending_callbacks()

        assert follower.applier.installs == []
        await eventually(lambda: not file.exists())


async def test_a_second_snapshot_does_not_disturb_the_one_being_installed(tmp_path: Path, images: Path) -> None:
    first = snapshot_of(images, noop(1), batch(2, put(b"key")))
    second = snapshot_of(images, noop(1), batch(2, put(b"key")), noop(3))
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.applier.is_held = True
        follower.node.inbox.post(offered(*first))
        await run_pending_callbacks()

        follower.node.inbox.post(offered(*second, term=2, sender=3))
        await run_pending_callbacks()
        await eventually(lambda: not second[1].exists())
        follower.applier.release()
        await run_pending_callbacks()

        assert follower.applier.installs == [first[0]]
        assert follower.machine.applied_index == 2
        assert not follower.node.stopped.done()


async def test_the_snapshot_that_raft_accepted_is_installed(tmp_path: Path, images: Path) -> None:
    newer = snapshot_of(images, noop(1), noop(2), noop(3))
    older = snapshot_of(images, noop(1), noop(2))
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.node.inbox.post(offered(*newer))
        follower.node.inbox.post(offered(*older))
        await run_pending_callbacks()

        assert follower.applier.installs == [newer[0]]
        assert follower.machine.applied_index == 3
        await eventually(lambda: not older[1].exists())


async def test_writes_contained_in_a_snapshot_have_an_unknown_outcome(tmp_path: Path, images: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.receive(HeartbeatRequest(sender=2, receiver=1, term=1, commit_index=0))
        await run_pending_callbacks()
        write = asyncio.create_task(follower.put(b"key"))
        await eventually(lambda: follower.network.sent_of(ProposeRequest))
        (proposal,) = follower.network.sent_of(ProposeRequest)[0].proposals
        meta, file = snapshot_of(images, noop(1), Entry(2, 1, EntryKind.COMMANDS, proposal.data))

        follower.node.inbox.post(offered(meta, file))

        with pytest.raises(Unavailable, match="leader changed") as raised:
            await write
        assert raised.value.outcome is Outcome.UNKNOWN
        assert all_key_values(follower.machine) == {b"key": b"v"}


async def test_writes_missing_from_a_snapshot_are_proposed_again(tmp_path: Path, images: Path) -> None:
    meta, file = snapshot_of(images, noop(1), noop(2))
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.receive(HeartbeatRequest(sender=2, receiver=1, term=1, commit_index=0))
        await run_pending_callbacks()
        write = asyncio.create_task(follower.put(b"key"))
        await eventually(lambda: follower.network.sent_of(ProposeRequest))

        follower.node.inbox.post(offered(meta, file))
        await run_pending_callbacks()

        first, again = follower.network.sent_of(ProposeRequest)
        assert again.proposals == first.proposals
        assert not write.done()
        follower.receive(append(Entry(3, 1, EntryKind.COMMANDS, again.proposals[0].data), commit_index=3))
        await write


# A bounded log, and snapshots sent


SMALL_LOG = NodeConfig(tick_s=0.005, repropose_ticks=40, entries_retained=10, log_bytes_retained=8 * 1024)


async def test_the_log_is_compacted_up_to_the_durable_state(tmp_path: Path) -> None:
    config = NodeConfig(tick_s=NO_TICKS_CONFIG.tick_s, log_bytes_retained=8 * 1024)
    async with member(tmp_path, config=config) as only:
        for _ in range(20):
            await only.put(b"key", bytes(1024))
        assert only.log.compactions == []

        only.applier.commit()
        await run_pending_callbacks()

        assert [base.index for base in only.log.compactions] == [only.raft.first_index - 1]
        assert only.raft.status().log_bytes <= 8 * 1024
        assert only.log.compactions[0].membership == only.raft.membership


async def test_durable_entries_are_compacted_between_two_commits(tmp_path: Path) -> None:
    config = NodeConfig(tick_s=NO_TICKS_CONFIG.tick_s, log_bytes_retained=8 * 1024)
    async with member(tmp_path, config=config) as only:
        for _ in range(20):
            await only.put(b"key", bytes(1024))
        only.applier.commit()
        await run_pending_callbacks()
        durable_index = only.raft.last_index

        for _ in range(20):
            await only.put(b"key", bytes(1024))
        await only.node.read(lambda _: None, timeout_s=1)

        assert only.raft.first_index == durable_index + 1


@pytest.mark.long
async def test_a_follower_behind_the_log_catches_up_by_a_snapshot(tmp_path: Path) -> None:
    async with cluster(tmp_path, config=SMALL_LOG) as members:
        leader, late = members[1], members[3]
        leader.network.isolate(3)
        for number in range(20):
            await leader.put(b"%02d" % number, bytes(1024))
        leader.applier.commit()
        await eventually(lambda: leader.raft.first_index > late.raft.last_index + 1)

        leader.network.heal()
        await leader.put(b"after")

        await eventually(lambda: b"after" in all_key_values(late.machine))
        assert late.applier.installs
        assert late.machine.hash_kv(0) == leader.machine.hash_kv(0)
        await eventually(lambda: list((leader.path / "snapshots").iterdir()) == [])
        await late.put(b"of the late one")


async def while_a_snapshot_is_installed(leader: Member, late: Member) -> int:
    """Let `late` fall behind and receive a snapshot, whose installation waits while the leader writes more than its log
    usually keeps. Returns the index of the snapshot.
    """
    leader.network.isolate(3)
    await submit_large(leader, 100)
    leader.applier.commit()
    await eventually(lambda: leader.raft.first_index > late.raft.last_index + 1)
    snapshot_index, late.applier.is_held = leader.raft.last_index, True
    leader.network.heal()
    await eventually(lambda: late.raft.last_index == snapshot_index and not any((leader.path / "snapshots").iterdir()))
    leader.network.isolate(3)
    for _ in range(20):
        await leader.put(b"key", bytes(1024))
    leader.applier.commit()
    await run_pending_callbacks()
    return snapshot_index


@pytest.mark.long
async def test_a_follower_needs_no_second_snapshot_after_writes_during_the_installation(tmp_path: Path) -> None:
    async with cluster(tmp_path, config=SMALL_LOG) as members:
        leader, late = members[1], members[3]
        snapshot_index = await while_a_snapshot_is_installed(leader, late)
        assert leader.raft.first_index <= snapshot_index + 1

        leader.network.heal()
        late.applier.release()
        await eventually(lambda: leader.raft.status().followers[3].match_index == leader.raft.last_index)
        await leader.put(b"after")

        assert len(late.applier.installs) == 1
        await eventually(lambda: leader.raft.first_index > snapshot_index + 1)


@pytest.mark.long
async def test_the_log_is_not_kept_for_a_follower_that_is_lost_after_a_snapshot(tmp_path: Path) -> None:
    async with cluster(tmp_path, config=SMALL_LOG) as members:
        leader, late = members[1], members[3]
        snapshot_index = await while_a_snapshot_is_installed(leader, late)

        leader.node.inbox.post(PeerLost(3, "the connection was closed"))
        await leader.put(b"after")

        await eventually(lambda: leader.raft.first_index > snapshot_index + 1)
        late.applier.release()


async def submit_large(this: Member, count: int) -> list[Any]:
    payload = commands(*(put(b"%d" % number, bytes(1024)) for number in range(count)))
    return await this.node.submit(payload, count, caller=ANONYMOUS, timeout_s=TIMEOUT_S)


async def test_the_database_size_is_updated_by_a_commit(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        await submit_large(only, 100)
        only.applier.commit()
        await run_pending_callbacks()

        assert only.machine.bytes_at_commit == only.machine.bytes_on_disk > 0
        assert only.machine.bytes_in_use > 100 * 1024
