"""Sends snapshots to followers that are too far behind the log, and installs received snapshots.

A snapshot is a consistent copy of the database file (`StateMachine.prepare_snapshot`). Each follower has a transfer of
its own, so none waits for another. If the disk has plenty of space, the copy is first written to a file, because the
database cannot reuse its pages while it is being copied. Otherwise, the copy goes directly to the follower.

A transfer is aborted if the follower stops reading (the transport checks this), restarts or is removed, if this node is
no longer the leader, or if this node's disk fills up. A follower whose disk has no space is asked at growing intervals.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from raftkv.errors import DiskFullError, PeerError, RaftkvError, RequestError, ResourceExhausted, StorageError
from raftkv.node.events import Failed
from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.health.watchdogs import free_bytes
from raftkv.node.inbox import Inbox
from raftkv.node.ports import ApplierPort, TransportPort
from raftkv.raft import Raft, RoleName
from raftkv.raft.messages import InstallSnapshot
from raftkv.raft.types import NodeId, SnapshotMeta
from raftkv.state.machine import PreparedSnapshot, StateMachine
from raftkv.state.machine.snapshot import SnapshotReader
from raftkv.transport.snapshot_stream import SnapshotSource, Streamed

FREE_BYTES_MIN = 16 << 20
"""Every transfer ends if fewer bytes are free, because a node that cannot write its log stops."""
AMPLE_BYTES = 256 << 20
"""A file is written only if this much stays free. Transfers to a member without a vote end if less is free, and also
less than half of what was free at their first attempt.
"""
POLL_INTERVAL_S = 0.1
"""Interval at which a transfer checks the free space."""
RETRY_S = 1.0
"""Delay before the next attempt to copy a snapshot after a copy has failed, for example because the disk is full."""
NO_ROOM_PAUSE_S = 1.0
"""Delay before a follower that could not store a snapshot gets the next one. It doubles with each further refusal."""
NO_ROOM_PAUSE_MAX_S = 120.0
NOT_WANTED = "it is not wanted any more"

log = logging.getLogger("raftkv.node")


def empty_directory(path: Path) -> Path:
    """Create the directory for snapshots, or empty it after a crash."""
    path.mkdir(exist_ok=True)
    for leftover in path.iterdir():
        leftover.unlink()
    return path


@dataclass(slots=True)
class _Transfer:
    """The snapshot for one follower. The fields are set as the transfer proceeds."""

    index: int | None = None
    unwritten_bytes: int = 0
    """The size of its file while this is being written."""
    stream: asyncio.Future[int] | None = None


class SnapshotSender:
    """Owns the snapshot files and the tasks that send them. `flight` records each transfer for `raftkv why`."""

    def __init__(
        self,
        raft: Raft,
        applier: ApplierPort,
        transport: TransportPort,
        inbox: Inbox,
        *,
        directory: Path,
        flight: FlightRecord,
    ) -> None:
        self._flight = flight
        self._directory = directory
        self._raft = raft
        self._applier = applier
        self._transport = transport
        self._inbox = inbox
        self._transfers: dict[NodeId, _Transfer] = {}
        self._senders: set[asyncio.Task[None]] = set()
        self._first_free_bytes: dict[NodeId, int] = {}
        """The free space at the first attempt for each follower that has not received its snapshot yet."""
        self._catching_up: dict[NodeId, int] = {}
        """The followers that have received a snapshot and might still be behind, each with the snapshot's index."""
        self._removed: Collection[NodeId] = ()
        self._received: tuple[SnapshotMeta, Path] | None = None
        self._removals: set[asyncio.Task[None]] = set()
        self._pauses_s: dict[NodeId, float] = {}
        """The last delay for each follower that could not store a snapshot."""
        self._retries: dict[NodeId, asyncio.TimerHandle] = {}

    @property
    def oldest_index_in_use(self) -> int | None:
        """Index of the oldest snapshot being sent."""
        return min(self._indexes_in_use(), default=None)

    @property
    def receivers(self) -> set[NodeId]:
        """The followers that are receiving a snapshot, or might still need the entries after it."""
        return {*self._transfers, *self._catching_up}

    def _indexes_in_use(self) -> list[int]:
        return [one.index for one in self._transfers.values() if one.index is not None]

    def indexes_needed(self, *, durable_index: int) -> list[int]:
        """Return the indexes after which followers need the log to continue from their snapshots.

        A follower needs these entries during the transfer, during the installation, and until it has reached
        `durable_index`. Without them, it would need one snapshot after the other while clients write.
        """
        indexes = [index for index in self._indexes_in_use() if index + 1 >= self._raft.first_index]
        followers = self._raft.status().followers if self._catching_up else {}
        for node, snapshot_index in list(self._catching_up.items()):
            match_index = followers[node].match_index if node in followers else durable_index
            index = max(snapshot_index, match_index)
            if match_index >= durable_index or index + 1 < self._raft.first_index:
                del self._catching_up[node]
            else:
                indexes.append(index)
        return indexes

    def peer_lost(self, node: NodeId) -> None:
        """Stop retaining log entries for a follower whose connection has ended. If it had no space for a snapshot, try
        again as soon as it returns, because it might have a larger disk then.
        """
        self._catching_up.pop(node, None)
        self._pauses_s.pop(node, None)
        if self._cancel_retry(node):
            self._raft.snapshot_failed(node)

    def peer_restarted(self, node: NodeId) -> None:
        """End the transfer to the follower's earlier process. After a power cut, nothing else closes its connection."""
        if (transfer := self._transfers.get(node)) is not None and transfer.stream is not None:
            transfer.stream.cancel()

    def send_to(self, node: NodeId) -> None:
        """Send a snapshot to this follower, unless a transfer is in progress, whose result the Raft core will get."""
        self._cancel_retry(node)
        if node not in self._transfers:
            transfer = self._transfers[node] = _Transfer()
            sender = asyncio.get_running_loop().create_task(self._send(node, transfer), name="raftkv-snapshot")
            self._senders.add(sender)
            sender.add_done_callback(partial(self._task_done, self._senders))

    def reconsider(self, removed: Collection[NodeId]) -> None:
        """Cancel the transfers to removed followers, and all if this node is no longer the leader."""
        self._removed = removed
        for node, transfer in self._transfers.items():
            if transfer.stream is not None and not self._is_wanted_by(node):
                transfer.stream.cancel()

    def _is_wanted_by(self, node: NodeId) -> bool:
        return self._raft.role is RoleName.LEADER and node not in self._removed

    def offer(self, message: InstallSnapshot, path: Path) -> None:
        """Offer a received snapshot to the Raft core. If it accepts, `install` follows in the same loop iteration."""
        self.discard_received()
        self._received = (message.snapshot, path)
        self._raft.step(message)

    def install(self, snapshot: SnapshotMeta) -> None:
        """Install the last received snapshot."""
        assert self._received is not None, f"no snapshot was received to install {snapshot.index}@{snapshot.term}"
        meta, path = self._received
        assert meta == snapshot, f"holding snapshot {meta.index}@{meta.term}, told to install {snapshot.index}"
        self._received = None
        log.info("installing a snapshot at index %d", snapshot.index)
        self._applier.install(path, snapshot)

    def cancel(self) -> None:
        for sender in self._senders:
            sender.cancel()
        for node in list(self._retries):
            self._cancel_retry(node)
        self.discard_received()

    def discard_received(self) -> None:
        """Delete the received snapshot, because the Raft core does not need it."""
        if self._received is not None:
            self.remove(self._received[1])
            self._received = None

    def remove(self, path: Path) -> None:
        """Delete a file on another thread, because deleting a large file takes time."""
        removal = asyncio.get_running_loop().create_task(_remove(path), name="raftkv-snapshot-removal")
        self._removals.add(removal)
        removal.add_done_callback(partial(self._task_done, self._removals))

    def _task_done(self, tasks: set[asyncio.Task[None]], task: asyncio.Task[None]) -> None:
        tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._inbox.post(Failed(error))

    async def _send(self, node: NodeId, transfer: _Transfer) -> None:
        try:
            async with self._copy(node, transfer) as (snapshot, source):
                await self._stream(node, transfer, snapshot, source)
        except (RaftkvError, OSError) as error:
            reason = str(error)
            if isinstance(error, ResourceExhausted) and transfer.stream is not None:
                pause_s = min(2 * self._pauses_s.get(node, 0.0) or NO_ROOM_PAUSE_S, NO_ROOM_PAUSE_MAX_S)
                self._pauses_s[node] = pause_s
                self._retry_later(node, pause_s)
                reason += f"; the next attempt follows in {pause_s:g} s, or when that member restarts"
            elif isinstance(error, ResourceExhausted | StorageError):
                self._retry_later(node, RETRY_S)
            else:
                self._raft.snapshot_failed(node)
            log.warning("snapshot to %x failed: %s", node, reason)
            self._flight.snapshot("failed", peer=node, index=transfer.index or 0, reason=reason)
        else:
            self._pauses_s.pop(node, None)
            del self._first_free_bytes[node]
            self._catching_up[node] = snapshot.index
            self._raft.snapshot_sent(node, snapshot.index)
            self._flight.snapshot("sent", peer=node, index=snapshot.index)
        finally:
            del self._transfers[node]
        self._inbox.wake()

    @asynccontextmanager
    async def _copy(self, node: NodeId, transfer: _Transfer) -> AsyncIterator[tuple[SnapshotMeta, SnapshotSource]]:
        """Provide a copy of the state, in a file if the disk has space for it."""
        free = await self._check_room(node)
        prepared, size_bytes = await self._prepare()
        transfer.index = prepared.meta.index
        log.info("sending a snapshot at index %d (about %d bytes) to %x", transfer.index, size_bytes, node)
        if free - sum(one.unwritten_bytes for one in self._transfers.values()) < size_bytes + AMPLE_BYTES:
            reader = SnapshotReader(prepared)
            try:
                await asyncio.to_thread(reader.read, 0)  # From now on, the store can abort the copy.
                yield prepared.meta, Streamed(reader.read, size_bytes)
            finally:
                await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, reader.close))
            return
        path = self._directory / f"outgoing-{node:x}.snapshot"
        try:
            transfer.unwritten_bytes = size_bytes
            await asyncio.to_thread(prepared, path)
            transfer.unwritten_bytes = 0
            yield prepared.meta, path
        finally:
            await asyncio.shield(_remove(path))

    async def _prepare(self) -> tuple[PreparedSnapshot, int]:
        """Return a snapshot with its estimated size. Raises ResourceExhausted."""

        def prepare(machine: StateMachine) -> tuple[PreparedSnapshot, int]:
            return machine.prepare_snapshot(), machine.snapshot_bytes

        future: asyncio.Future[tuple[PreparedSnapshot, int] | RequestError] = asyncio.get_running_loop().create_future()
        self._applier.call(prepare, lambda result: None if future.done() else future.set_result(result))
        if isinstance(result := await future, RequestError):
            raise result
        return result

    async def _check_room(self, node: NodeId) -> int:
        """Return the free space on the disk. Raises DiskFullError if it is too little for a transfer to this member."""
        free = await asyncio.to_thread(free_bytes, self._directory)
        first = self._first_free_bytes.setdefault(node, free)
        kept = min(AMPLE_BYTES, first // 2) if node in self._raft.membership.learners else 0
        if free < max(FREE_BYTES_MIN, kept):
            raise DiskFullError(f"only {free:,} bytes are free on the leader's disk")
        return free

    async def _stream(self, node: NodeId, transfer: _Transfer, snapshot: SnapshotMeta, source: SnapshotSource) -> None:
        if not self._is_wanted_by(node):
            raise PeerError(NOT_WANTED)
        message = InstallSnapshot(sender=self._raft.node_id, receiver=node, term=self._raft.term, snapshot=snapshot)
        stream = transfer.stream = asyncio.ensure_future(self._transport.send_snapshot(message, source))
        try:
            while not (await asyncio.wait([stream], timeout=POLL_INTERVAL_S))[0]:
                await self._check_room(node)
        finally:
            stream.cancel()
            await asyncio.gather(stream, return_exceptions=True)
        if stream.cancelled():
            raise PeerError(NOT_WANTED)
        stream.result()

    def _retry_later(self, node: NodeId, pause_s: float) -> None:
        """Delay the report of a failed transfer, at which the Raft core requests the next one."""
        self._cancel_retry(node)
        self._retries[node] = asyncio.get_running_loop().call_later(pause_s, self._retry, node)

    def _retry(self, node: NodeId) -> None:
        del self._retries[node]
        self._raft.snapshot_failed(node)

    def _cancel_retry(self, node: NodeId) -> bool:
        """Returns whether an attempt was scheduled."""
        timer = self._retries.pop(node, None)
        if timer is not None:
            timer.cancel()
        return timer is not None


async def _remove(path: Path) -> None:
    await asyncio.to_thread(path.unlink, missing_ok=True)
