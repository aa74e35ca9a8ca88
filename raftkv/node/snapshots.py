"""Sends snapshots to followers that are too far behind the log, and installs received snapshots.

A snapshot is a consistent copy of the database file (`StateMachine.prepare_snapshot`). One recent copy serves all
followers, one at a time, so that the leader's other work is not slowed down. A transfer is aborted if the follower
stops reading (the transport checks this) or is removed, or if this node is no longer the leader. A follower whose
disk has no room is asked at growing intervals, because each attempt copies the database.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from raftkv.errors import RaftkvError, RequestError, ResourceExhausted, StorageError
from raftkv.node.events import Failed
from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.health.watchdogs import free_bytes
from raftkv.node.inbox import Inbox
from raftkv.node.ports import ApplierPort, TransportPort
from raftkv.raft import Raft, RoleName
from raftkv.raft.messages import InstallSnapshot
from raftkv.raft.types import NodeId, SnapshotMeta

OUTGOING_FILE = "outgoing.snapshot"
FREE_BYTES_MIN = 16 << 20
"""A snapshot is created only if this many bytes stay free afterwards, for the next segment of the log."""
RETRY_S = 1.0
"""Delay before the next attempt to copy a snapshot after a copy has failed, for example because the disk is full."""
NO_ROOM_PAUSE_S = 1.0
"""Delay before a follower that could not store a snapshot gets the next one. It doubles with each further refusal."""
NO_ROOM_PAUSE_MAX_S = 120.0

log = logging.getLogger("raftkv.node")


def empty_directory(path: Path) -> Path:
    """Create the directory for snapshots, or empty it after a crash."""
    path.mkdir(exist_ok=True)
    for leftover in path.iterdir():
        leftover.unlink()
    return path


class SnapshotSender:
    """Owns the snapshot files and the tasks that send them."""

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
        self._wanted: dict[NodeId, None] = {}
        self._sender: asyncio.Task[None] | None = None
        self._sending: SnapshotMeta | None = None
        self._catching_up: dict[NodeId, int] = {}
        """The followers that have received a snapshot and might still be behind, each with the snapshot's index."""
        self._stream: tuple[NodeId, asyncio.Timeout] | None = None
        """The follower to which a snapshot is being sent, and an object with which the transfer can be cancelled."""
        self._removed: Collection[NodeId] = ()
        self._received: tuple[SnapshotMeta, Path] | None = None
        self._removals: set[asyncio.Task[None]] = set()
        self._pauses_s: dict[NodeId, float] = {}
        """The last delay for each follower that could not store a snapshot."""
        self._retries: dict[NodeId, asyncio.TimerHandle] = {}

    @property
    def oldest_index_in_use(self) -> int | None:
        """Index of the snapshot being sent."""
        return self._sending.index if self._sending else None

    def oldest_index_needed(self, *, durable_index: int) -> int | None:
        """Return the index after which followers need the log to continue from a snapshot; None if no follower does.

        A follower needs these entries during the transfer, during the installation, and until it has reached
        `durable_index`. Without them, it would need one snapshot after the other while clients write.
        """
        indexes = [] if self.oldest_index_in_use is None else [self.oldest_index_in_use]
        followers = self._raft.status().followers if self._catching_up else {}
        for node, snapshot_index in list(self._catching_up.items()):
            match_index = followers[node].match_index if node in followers else durable_index
            index = max(snapshot_index, match_index)
            if match_index >= durable_index or index + 1 < self._raft.first_index:
                del self._catching_up[node]
            else:
                indexes.append(index)
        return min(indexes, default=None)

    def peer_lost(self, node: NodeId) -> None:
        """Stop retaining log entries for a follower whose connection has ended. If it had no room for a snapshot, try
        again as soon as it returns, because it might have a larger disk then.
        """
        self._catching_up.pop(node, None)
        self._pauses_s.pop(node, None)
        if self._cancel_retry(node):
            self._raft.snapshot_failed(node)

    def send_to(self, node: NodeId) -> None:
        """Send a snapshot to this follower when all followers that have asked earlier have received theirs."""
        self._cancel_retry(node)
        self._wanted[node] = None
        if self._sender is None:
            self._start_sender()

    def reconsider(self, removed: Collection[NodeId]) -> None:
        """Cancel the current transfer if its follower was removed, or if this node is no longer the leader."""
        self._removed = removed
        if self._stream is not None and not self._is_wanted_by(self._stream[0]):
            self._stream[1].reschedule(asyncio.get_running_loop().time())
            self._stream = None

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
        if self._sender is not None:
            self._sender.cancel()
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
        removal.add_done_callback(self._removal_done)

    def _removal_done(self, removal: asyncio.Task[None]) -> None:
        self._removals.discard(removal)
        if not removal.cancelled() and (error := removal.exception()) is not None:
            self._inbox.post(Failed(error))

    def _start_sender(self) -> None:
        self._sender = asyncio.get_running_loop().create_task(self._send_wanted(), name="raftkv-snapshots")
        self._sender.add_done_callback(self._sender_done)

    async def _send_wanted(self) -> None:
        while self._wanted:
            path = self._directory / OUTGOING_FILE
            prepared = await self._call_applier(self._prepare)
            if isinstance(prepared, RequestError):
                await self._give_up(prepared)
                continue
            try:
                await self._send_copy(prepared, path)
            except asyncio.CancelledError:
                await self._drop_copy(path)
                raise
            await self._drop_copy(path)

    def _prepare(self, machine: Any) -> Any:
        """Prepare a copy of the state, unless it would fill the disk: a node that cannot write its log stops."""
        # On a file system with compression, the file takes less space than its pages.
        size, free = min(machine.bytes_in_use, machine.bytes_on_disk), free_bytes(self._directory)
        if free < size + FREE_BYTES_MIN:
            raise ResourceExhausted(f"the disk has no room: the state has {size:,} bytes, and {free:,} are free")
        return machine.prepare_snapshot()

    async def _send_copy(self, prepared: Any, path: Path) -> None:
        """Send one copy of the state to all followers that need it, while the log has the entries after it."""
        self._sending = prepared.meta
        try:
            await asyncio.to_thread(prepared, path)
        except StorageError as error:
            await self._give_up(error)
            return
        while self._wanted and self._raft.first_index <= prepared.meta.index + 1:
            node = next(iter(self._wanted))
            del self._wanted[node]
            await self._send(node, prepared.meta, path)

    async def _drop_copy(self, path: Path) -> None:
        """Delete the copy, also when the node stops, because the next copy has the same file name."""
        try:
            await asyncio.shield(_remove(path))
        finally:
            self._sending = None

    async def _give_up(self, error: StorageError | RequestError) -> None:
        """Report that no copy could be made, so that the Raft core requests the snapshots again."""
        log.warning("no snapshot could be made: %s", error)
        for node in self._wanted:
            self._raft.snapshot_failed(node)
        self._wanted.clear()
        self._inbox.wake()
        await asyncio.sleep(RETRY_S)

    async def _send(self, node: NodeId, snapshot: SnapshotMeta, path: Path) -> None:
        if not self._is_wanted_by(node):
            return
        message = InstallSnapshot(sender=self._raft.node_id, receiver=node, term=self._raft.term, snapshot=snapshot)
        size = path.stat().st_size
        log.info("sending a snapshot at index %d (%d bytes) to %x", snapshot.index, size, node)
        try:
            await self._stream_to(node, message, path)
        except (RaftkvError, OSError) as error:
            reason = str(error) or "it is not wanted any more"
            if isinstance(error, ResourceExhausted):
                reason += f"; the next attempt follows in {self._retry_later(node):g} s, or when that member restarts"
            else:
                self._raft.snapshot_failed(node)
            log.warning("snapshot to %x failed: %s", node, reason)
            self._flight.snapshot("failed", peer=node, index=snapshot.index, reason=reason)
        else:
            self._pauses_s.pop(node, None)
            self._catching_up[node] = snapshot.index
            self._raft.snapshot_sent(node, snapshot.index)
            self._flight.snapshot("sent", peer=node, index=snapshot.index)
        self._inbox.wake()

    def _retry_later(self, node: NodeId) -> float:
        """Delay the report of a failed transfer, at which the Raft core requests the next one. Returns the delay."""
        pause_s = self._pauses_s[node] = min(2 * self._pauses_s.get(node, 0.0) or NO_ROOM_PAUSE_S, NO_ROOM_PAUSE_MAX_S)
        self._cancel_retry(node)
        self._retries[node] = asyncio.get_running_loop().call_later(pause_s, self._retry, node)
        return pause_s

    def _retry(self, node: NodeId) -> None:
        del self._retries[node]
        self._raft.snapshot_failed(node)

    def _cancel_retry(self, node: NodeId) -> bool:
        """Returns whether an attempt was scheduled."""
        timer = self._retries.pop(node, None)
        if timer is not None:
            timer.cancel()
        return timer is not None

    async def _stream_to(self, node: NodeId, message: InstallSnapshot, path: Path) -> None:
        """Send the snapshot to a follower. A cancellation by `reconsider` becomes a TimeoutError."""
        try:
            async with asyncio.timeout(None) as time_left:
                self._stream = (node, time_left)
                await self._transport.send_snapshot(message, path)
        finally:
            self._stream = None

    async def _call_applier(self, job: Callable[[Any], Any]) -> Any:
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._applier.call(job, lambda result: None if future.done() else future.set_result(result))
        return await future

    def _sender_done(self, task: asyncio.Task[None]) -> None:
        self._sender = None
        if task.cancelled():
            return
        if (error := task.exception()) is not None:
            self._inbox.post(Failed(error))
        elif self._wanted:  # Followers have asked for snapshots since the task last checked.
            self._start_sender()


async def _remove(path: Path) -> None:
    await asyncio.to_thread(path.unlink, missing_ok=True)
