"""Sending and receiving snapshots: one transfer for each follower, a correct report to Raft, and no leftover files.

`Courier` is the fake transport. A log's *base* is the last entry that was compacted away. docs/glossary.md explains
*spare*.
"""

from __future__ import annotations

import asyncio
import dataclasses
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import (
    LEADER_CHANGED,
    TOO_MANY_REQUESTS,
    DiskFullError,
    Outcome,
    PeerError,
    RequestError,
    ResourceExhausted,
    Unavailable,
)
from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.inbox import Inbox
from raftkv.node.membership.members import Members
from raftkv.node.snapshots import NO_ROOM_PAUSE_S, SnapshotSender, empty_directory
from raftkv.pb import store_pb2
from raftkv.raft import (
    AppendResponse,
    HardState,
    HeartbeatRequest,
    InstallSnapshot,
    Membership,
    Message,
    PreVoteResponse,
    ProgressState,
    Raft,
    RoleName,
    SnapshotMeta,
    VoteResponse,
)
from raftkv.state.machine import MemberTable
from tests.node.support import FAST_TICKS_CONFIG, TIMEOUT_S, cluster, new_raft, run_pending_callbacks
from tests.support import eventually, moved_clock

VOTERS = frozenset({1, 2, 3})
META = SnapshotMeta(5, 1, Membership(voters=VOTERS))
"""What the state machine of these tests has applied; also where its node's log begins."""


class Prepared:
    """As `statemachine.PreparedSnapshot`: written when called."""

    def __init__(self, meta: SnapshotMeta, error: Exception | None) -> None:
        self.meta = meta
        self._error = error

    def __call__(self, path: Path) -> SnapshotMeta:
        if self._error:
            raise self._error
        path.write_bytes(b"image")
        return self.meta

    def stream(self, *, is_slow: bool) -> Iterator[bytes]:
        yield from (b"ima", b"ge")

    def close(self) -> None: ...


class Machine:
    snapshot_bytes = 1000

    def __init__(self) -> None:
        self.meta = META
        self.prepared_count = 0
        self.error: Exception | None = None

    def prepare_snapshot(self) -> Prepared:
        self.prepared_count += 1
        if isinstance(self.error, RequestError):
            raise self.error
        return Prepared(self.meta, self.error)


class DirectApplier:
    """Runs every job at once."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.installed: list[tuple[Path, SnapshotMeta]] = []

    def apply(self, entries: Sequence[Any]) -> None:
        raise AssertionError("nothing is applied here")

    def install(self, path: Path, snapshot: SnapshotMeta) -> None:
        self.installed.append((path, snapshot))

    def call(self, job: Callable[[Any], Any], done: Callable[[Any], None]) -> None:
        try:
            done(job(self._machine))
        except RequestError as error:
            done(error)


class Courier:
    """A transport whose streams end when a test says so."""

    def __init__(self) -> None:
        self.streams: list[tuple[InstallSnapshot, asyncio.Future[int]]] = []
        self.contents: list[bytes] = []

    def send(self, messages: Sequence[Message]) -> None: ...

    def set_peers(self, members: Sequence[Any]) -> None: ...

    async def send_snapshot(self, message: InstallSnapshot, source: Any) -> int:
        self.contents.append(source.read_bytes() if isinstance(source, Path) else source.read(100))
        done: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.streams.append((message, done))
        return await done

    async def stream(self, number: int) -> asyncio.Future[int]:
        """The end of the stream with this number, once it has begun."""
        await eventually(lambda: len(self.streams) > number)
        return self.streams[number][1]

    @property
    def receivers(self) -> list[int]:
        return sorted(message.receiver for message, _ in self.streams)


def leading(raft: Raft) -> Raft:
    """Have node 2 elect this node."""
    raft.campaign()
    while raft.role is not RoleName.LEADER:
        asked = raft.role
        answer = PreVoteResponse if asked is RoleName.PRE_CANDIDATE else VoteResponse
        executed(raft)
        raft.step(answer(sender=2, receiver=1, term=raft.term + (answer is PreVoteResponse), granted=True))
    executed(raft)
    return raft


def executed(raft: Raft) -> list[int]:
    """Do at once all that the core wants; who needs a snapshot."""
    wanted: list[int] = []
    while raft.has_ready():
        ready = raft.ready()
        wanted.extend(ready.snapshots_wanted)
        if ready.save is not None:
            raft.saved(ready.save.mark)
        if ready.committed:
            raft.applied(ready.committed[-1].index)
    return wanted


def fallen_behind(raft: Raft, node: int) -> None:
    """A follower says that it has nothing of what the leader's log still holds."""
    raft.step(AppendResponse(sender=node, receiver=1, term=raft.term, prev_index=raft.last_index - 1, accepted=False))


class Harness:
    def __init__(self, path: Path, base: SnapshotMeta = META) -> None:
        self.directory = empty_directory(path / "snapshots")
        self.raft = new_raft(1, base=base, hard_state=HardState(term=1))
        self.machine = Machine()
        self.applier = DirectApplier(self.machine)
        self.courier = Courier()
        self.on_events: Callable[[], None] = lambda: None
        self.inbox = Inbox(asyncio.get_running_loop(), lambda: self.on_events())
        self.flight = FlightRecord()
        self.flight.observe(self.raft, tick_s=0.01, name_of=lambda node: f"n{node}")
        self.duty = SnapshotSender(
            self.raft, self.applier, self.courier, self.inbox, directory=self.directory, flight=self.flight
        )

    def state_of(self, node: int) -> ProgressState:
        return self.raft.status().followers[node].state

    def files(self) -> list[Path]:
        return list(self.directory.iterdir())


@pytest.fixture
async def harness(tmp_path: Path) -> Harness:
    return Harness(tmp_path)


# Sent


def set_free(monkeypatch: pytest.MonkeyPatch, mebibytes: int) -> None:
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_bavail=mebibytes, f_frsize=1 << 20))


@pytest.mark.parametrize(("free", "files"), [(5000, 2), (900, 0)], ids=["room", "half full"])
async def test_a_follower_waits_neither_for_another_nor_for_room(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, free: int, files: int
) -> None:
    set_free(monkeypatch, free)
    harness.machine.snapshot_bytes = 1000 << 20
    leading(harness.raft)

    for node in (2, 3, 2):
        harness.duty.send_to(node)
    await harness.courier.stream(1)

    assert (harness.courier.receivers, harness.courier.contents, len(harness.files())) == (
        [2, 3],
        [b"image"] * 2,
        files,
    )
    harness.duty.cancel()
    await eventually(lambda: harness.duty.oldest_index_in_use is None)
    assert harness.files() == []


@pytest.mark.long
async def test_a_filling_disk_ends_the_transfer_to_a_spare_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = Harness(tmp_path, SnapshotMeta(5, 1, Membership(voters=VOTERS, learners=frozenset({4}))))
    set_free(monkeypatch, 200)
    leading(harness.raft)
    harness.duty.send_to(4)
    spare = await harness.courier.stream(0)
    harness.duty.send_to(3)
    voter = await harness.courier.stream(1)

    set_free(monkeypatch, 99)
    await eventually(spare.cancelled)
    assert not voter.done()
    set_free(monkeypatch, 15)
    await eventually(lambda: voter.cancelled() and harness.duty.oldest_index_in_use is None)


async def test_a_snapshots_message_describes_its_contents(harness: Harness) -> None:
    leading(harness.raft)
    harness.duty.send_to(2)
    await harness.courier.stream(0)

    message = harness.courier.streams[0][0]

    assert message == InstallSnapshot(sender=1, receiver=2, term=harness.raft.term, snapshot=META)
    harness.duty.cancel()


async def test_the_log_behind_a_snapshot_in_transfer_is_kept(harness: Harness) -> None:
    leading(harness.raft)
    assert harness.duty.oldest_index_in_use is None
    harness.duty.send_to(2)
    stream = await harness.courier.stream(0)

    assert harness.duty.oldest_index_in_use == META.index
    stream.set_result(5)
    await eventually(lambda: harness.duty.oldest_index_in_use is None)


async def test_replication_continues_behind_a_delivered_snapshot(harness: Harness) -> None:
    raft = leading(harness.raft)
    fallen_behind(raft, 2)
    assert executed(raft) == [2]
    harness.duty.send_to(2)

    (await harness.courier.stream(0)).set_result(5)
    await eventually(lambda: harness.duty.oldest_index_in_use is None)

    assert harness.state_of(2) is ProgressState.PROBE
    assert raft.status().followers[2].next_index == META.index + 1


@pytest.mark.parametrize("error", [PeerError("unreachable"), OSError("broken pipe")])
async def test_raft_is_notified_of_a_failed_snapshot(harness: Harness, error: Exception) -> None:
    raft = leading(harness.raft)
    fallen_behind(raft, 2)
    assert executed(raft) == [2]
    woken: list[bool] = []
    harness.on_events = lambda: woken.append(True)
    harness.duty.send_to(2)
    await harness.courier.stream(0)
    harness.duty.send_to(3)

    (await harness.courier.stream(0)).set_exception(error)
    (await harness.courier.stream(1)).set_result(5)  # The next one gets it nevertheless.
    await eventually(lambda: harness.duty.oldest_index_in_use is None)

    assert harness.state_of(2) is not ProgressState.SNAPSHOT
    assert woken
    assert harness.files() == []


async def refused_for_lack_of_room(harness: Harness) -> None:
    fallen_behind(leading(harness.raft), 2)
    assert executed(harness.raft) == [2]
    harness.duty.send_to(2)
    (await harness.courier.stream(0)).set_exception(ResourceExhausted("no space left on device"))
    await eventually(lambda: harness.duty.oldest_index_in_use is None)


async def test_a_follower_without_room_gets_the_next_snapshot_after_a_pause(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.node.snapshots.NO_ROOM_PAUSE_S", 100 * NO_ROOM_PAUSE_S)
    await refused_for_lack_of_room(harness)
    assert harness.state_of(2) is ProgressState.SNAPSHOT

    moved_clock(monkeypatch)(100 * NO_ROOM_PAUSE_S)

    await eventually(lambda: harness.state_of(2) is ProgressState.PROBE)


async def test_a_follower_without_room_gets_a_snapshot_as_soon_as_it_restarts(harness: Harness) -> None:
    await refused_for_lack_of_room(harness)

    harness.duty.peer_lost(2)

    assert harness.state_of(2) is ProgressState.PROBE


async def test_a_request_at_the_end_of_a_transfer_is_served(harness: Harness) -> None:
    """What the end of a stream makes Raft want is handled before the task that sends has quite ended."""
    leading(harness.raft)
    harness.duty.send_to(2)
    stream = await harness.courier.stream(0)

    def ask_once() -> None:
        harness.on_events = lambda: None
        harness.duty.send_to(3)

    harness.on_events = ask_once
    stream.set_result(5)

    (await harness.courier.stream(1)).set_result(5)
    await eventually(lambda: harness.duty.oldest_index_in_use is None)
    assert harness.courier.receivers == [2, 3]


async def test_a_later_request_gets_a_new_copy(harness: Harness) -> None:
    leading(harness.raft)
    for number in range(2):
        harness.duty.send_to(2)
        (await harness.courier.stream(number)).set_result(5)
        await eventually(lambda: harness.duty.oldest_index_in_use is None)

    assert harness.machine.prepared_count == 2


async def test_a_deposed_leader_sends_no_snapshot(harness: Harness) -> None:
    leading(harness.raft)
    harness.duty.send_to(2)

    harness.raft.step(HeartbeatRequest(sender=3, receiver=1, term=9, commit_index=0))
    await eventually(lambda: harness.machine.prepared_count and harness.duty.oldest_index_in_use is None)

    assert harness.courier.receivers == []
    assert harness.files() == []


async def test_a_transfer_is_cancelled_when_leadership_is_lost(harness: Harness) -> None:
    leading(harness.raft)
    harness.duty.send_to(2)
    stream = await harness.courier.stream(0)
    harness.duty.reconsider(removed=())
    await run_pending_callbacks()
    assert not stream.done()

    harness.raft.step(HeartbeatRequest(sender=3, receiver=1, term=9, commit_index=0))
    harness.duty.reconsider(removed=())
    await eventually(lambda: harness.duty.oldest_index_in_use is None)

    assert stream.cancelled()
    assert harness.courier.receivers == [2]
    assert harness.files() == []


async def test_a_transfer_to_a_removed_member_is_cancelled(harness: Harness) -> None:
    leading(harness.raft)
    harness.duty.send_to(2)
    stream = await harness.courier.stream(0)
    for node in (4, 3):
        harness.duty.send_to(node)

    harness.duty.reconsider(removed={2, 4})
    (await harness.courier.stream(1)).set_result(5)
    await eventually(lambda: harness.duty.oldest_index_in_use is None)

    assert stream.cancelled()
    assert harness.courier.receivers == [2, 3]


async def test_a_transfer_to_a_member_that_has_restarted_is_cancelled(harness: Harness) -> None:
    leading(harness.raft)
    harness.duty.send_to(2)
    stream = await harness.courier.stream(0)

    harness.duty.peer_restarted(2)
    await eventually(lambda: harness.duty.oldest_index_in_use is None)

    assert stream.cancelled()


class Hanging:
    """A stream whose receiver has a disk that hangs."""

    def __init__(self) -> None:
        self.receivers: list[int] = []
        self.cancelled: list[int] = []

    async def send_snapshot(self, message: InstallSnapshot, path: Path) -> int:
        self.receivers.append(message.receiver)
        try:
            return await asyncio.get_running_loop().create_future()
        except asyncio.CancelledError:
            self.cancelled.append(message.receiver)
            raise


@pytest.mark.long
@pytest.mark.parametrize("what", ["the leader is cut off", "the receiver is removed"])
async def test_an_unneeded_transfer_is_cancelled(tmp_path: Path, what: str) -> None:
    config = dataclasses.replace(FAST_TICKS_CONFIG, entries_retained=1, log_bytes_retained=8)
    async with cluster(tmp_path, config=config) as members:
        leader, hanging = members[1], Hanging()
        leader.link.send_snapshot = hanging.send_snapshot  # type: ignore[method-assign]
        leader.network.isolate(3)
        for number in range(5):
            await leader.put(b"key %d" % number)
        leader.applier.commit()
        await eventually(lambda: leader.raft.first_index > members[3].raft.last_index + 1)
        leader.network.heal()
        await eventually(lambda: hanging.receivers)

        if what == "the leader is cut off":
            leader.network.isolate(1)
        else:
            changes = Members(leader.node, forward=forward_nothing, connected=lambda: set(members))
            await changes.change(store_pb2.MemberChange(remove=3), timeout_s=TIMEOUT_S)

        await eventually(lambda: hanging.cancelled == [3])


async def forward_nothing(leader: int, change: store_pb2.MemberChange, timeout_s: float) -> MemberTable:
    raise Unavailable(LEADER_CHANGED, outcome=Outcome.NOT_APPLIED)


@pytest.mark.parametrize("error", [DiskFullError("no space"), ResourceExhausted(TOO_MANY_REQUESTS)])
async def test_a_copy_that_cannot_be_made_is_reported_to_raft_and_does_not_stop_the_leader(
    harness: Harness, error: Exception
) -> None:
    leading(harness.raft)
    harness.machine.error = error
    woken: list[Any] = []
    harness.on_events = lambda: woken.append(harness.inbox.take())

    harness.duty.send_to(2)
    await eventually(lambda: woken)

    assert woken == [None], "woken to go on, not told of a failure"
    assert harness.courier.receivers == []
    assert harness.files() == []


async def test_a_cancelled_transfer_leaves_no_file(harness: Harness) -> None:
    leading(harness.raft)
    harness.duty.send_to(2)
    stream = await harness.courier.stream(0)

    harness.duty.cancel()
    await eventually(lambda: harness.duty.oldest_index_in_use is None)

    assert stream.cancelled()
    assert harness.files() == []


# Received


def received(harness: Harness, index: int) -> tuple[InstallSnapshot, Path]:
    path = harness.directory / f"incoming.{index}"
    path.write_bytes(b"image")
    meta = SnapshotMeta(index, 1, META.membership)
    return InstallSnapshot(sender=2, receiver=1, term=1, snapshot=meta), path


async def test_an_accepted_snapshot_is_installed(harness: Harness) -> None:
    message, path = received(harness, 9)

    harness.duty.offer(message, path)
    assert harness.raft.ready().install == message.snapshot
    harness.duty.install(message.snapshot)
    harness.duty.discard_received()

    assert harness.applier.installed == [(path, message.snapshot)]
    assert path.exists()  # It is the state machine's now.


async def test_a_rejected_snapshot_is_deleted(harness: Harness) -> None:
    message, path = received(harness, 4)

    harness.duty.offer(message, path)
    assert harness.raft.ready().install is None
    harness.duty.discard_received()

    await eventually(lambda: harness.files() == [])
    assert harness.applier.installed == []


async def test_installing_a_missing_snapshot_fails_an_assertion(harness: Harness) -> None:
    with pytest.raises(AssertionError, match="no snapshot was received"):
        harness.duty.install(META)


async def test_a_stop_deletes_received_snapshots(harness: Harness) -> None:
    harness.duty.offer(*received(harness, 9))

    harness.duty.cancel()

    await eventually(lambda: harness.files() == [])


async def test_files_are_deleted_on_another_thread(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """One as large as the database takes its time."""
    threads: list[threading.Thread] = []
    unlink = Path.unlink

    def watched(path: Path, **options: bool) -> None:
        unlink(path, **options)
        threads.append(threading.current_thread())

    monkeypatch.setattr(Path, "unlink", watched)
    leading(harness.raft)
    harness.duty.send_to(2)
    (await harness.courier.stream(0)).set_result(5)
    harness.duty.remove(received(harness, 9)[1])
    await eventually(lambda: len(threads) == 2)

    assert harness.files() == []
    assert threading.main_thread() not in threads


# The directory


def test_leftovers_of_a_crash_are_deleted_at_the_start(tmp_path: Path) -> None:
    directory = empty_directory(tmp_path / "snapshots")
    (directory / "outgoing.snapshot").write_bytes(b"half")
    (directory / "incoming.1").write_bytes(b"half")

    assert empty_directory(directory) == directory
    assert list(directory.iterdir()) == []


async def test_a_copy_that_would_fill_the_disk_is_not_begun(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """While the copy fills the disk, the leader cannot write its log, and stops."""
    set_free(monkeypatch, 0)
    leading(harness.raft)
    woken: list[Any] = []
    harness.on_events = lambda: woken.append(harness.inbox.take())

    harness.duty.send_to(2)
    await eventually(lambda: woken or harness.courier.streams)

    assert harness.machine.prepared_count == 0
    assert woken == [None], "woken to go on, not told of a failure"
