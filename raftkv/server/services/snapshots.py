"""The method `Snapshot` streams the state of this node to a client, in the same way as etcd.

The state is first copied into a file, because the disk is usually faster than the client. A slow client therefore keeps
only a deleted file open, and does not prevent the database from reusing its pages. If the disk has no room for the
copy, the database is streamed directly, and the stream fails if the database must grow before it ends.
"""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import AsyncGenerator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from raftkv.errors import (
    STALE_SNAPSHOT,
    TOO_MANY_REQUESTS,
    DeadlineExceeded,
    DiskFullError,
    FailedPrecondition,
    Outcome,
    ResourceExhausted,
    Unavailable,
)
from raftkv.node import Node
from raftkv.node.health.watchdogs import free_bytes
from raftkv.pb import rpc_pb2
from raftkv.raft.types import NO_NODE
from raftkv.state.machine import PreparedSnapshot
from raftkv.state.machine.export import export_chunks, exported, exported_bytes
from raftkv.state.mvcc.environment import CopyAbortedError
from raftkv.version import ETCD_STORAGE_VERSION

STREAMS_MAX = 2
"""Maximum number of simultaneous snapshots, because each needs as much disk space as the state."""
FREE_BYTES_MIN = 128 << 20
"""A node copies its state to the disk only if this number of bytes then stays free for the log."""
CATCH_UP_S = 5.0
"""Time limit for applying the latest writes before the state is copied, if there is no leader."""
FAR_BEHIND = "raftkv: this member has not applied the latest writes yet; save a snapshot of another member"
PREPARE_S = 30.0
"""Time limit for the commit before the copy, which might have to wait for the state machine's other work."""


class SnapshotStreams:
    """Streams snapshots of one node's state to clients."""

    def __init__(self, node: Node, directory: Path) -> None:
        self._node = node
        self._directory = directory
        self._streams = 0
        self._numbers = itertools.count(1)

    async def snapshot(self, request: rpc_pb2.SnapshotRequest) -> AsyncGenerator[rpc_pb2.SnapshotResponse, None]:
        """Yield the current state in pieces. Unless the request has `allowStale`, it contains every write that was
        acknowledged before this call. `remaining_bytes` is the size of the following pieces, and the last piece is a
        digest of all others. As in etcd, each piece contains the version of the storage format.

        Raises:
            FailedPrecondition: the node has no quorum. After Unavailable, etcdctl would repeat the call without end.
            ResourceExhausted: too many snapshots are in progress, or the disk is full.
            Unavailable: the node stops, or is far behind the other members.
            DeadlineExceeded: the state machine does not respond.
        """
        if self._streams >= STREAMS_MAX:
            raise ResourceExhausted(TOO_MANY_REQUESTS)
        self._streams += 1
        loop = asyncio.get_running_loop()
        thread = ThreadPoolExecutor(1, thread_name_prefix="raftkv-snapshot")
        opened = ExitStack()
        try:
            if not await self._catch_up() and not request.allowStale:
                raise FailedPrecondition(STALE_SNAPSHOT)
            prepared, state_bytes = await self._node.read_local(
                lambda machine: (machine.prepare_snapshot(), machine.bytes_in_use),
                timeout_s=PREPARE_S,
            )
            path = self._directory / f"client-{next(self._numbers)}.snapshot"
            pieces, size = await loop.run_in_executor(thread, _open, opened, prepared, path, state_bytes)
            remaining = exported_bytes(size)
            while (piece := await loop.run_in_executor(thread, next, pieces, None)) is not None:
                remaining = max(0, remaining - len(piece))
                yield rpc_pb2.SnapshotResponse(remaining_bytes=remaining, blob=piece, version=ETCD_STORAGE_VERSION)
            self._node.flight.backed_up(size)  # Note the backup in the node's record of recent events.
        except CopyAbortedError as error:
            raise Unavailable(f"raftkv: {error}; try again", outcome=Outcome.NOT_APPLIED) from None
        finally:
            # Close the copy of the state on the thread that reads it. If the thread is still reading a piece of the
            # snapshot, it finishes this read before it closes the copy.
            loop.run_in_executor(thread, opened.close).add_done_callback(self._ended)
            thread.shutdown(wait=False)

    async def _catch_up(self) -> bool:
        """Wait until this node has applied the latest writes. Without a leader, return False after `CATCH_UP_S`.

        Raises:
            Unavailable: this node is far behind the leader. A new member, for example, has no data at first.
        """
        for timeout_s in (CATCH_UP_S, PREPARE_S):
            try:
                await self._node.read(lambda _: None, timeout_s=timeout_s)
                return True
            except Unavailable:
                return False
            except DeadlineExceeded:
                if self._node.raft.leader == NO_NODE:
                    return False
        raise Unavailable(FAR_BEHIND, outcome=Outcome.NOT_APPLIED)

    def _ended(self, _closed: asyncio.Future[None]) -> None:
        self._streams -= 1


def _open(opened: ExitStack, prepared: PreparedSnapshot, path: Path, state_bytes: int) -> tuple[Iterator[bytes], int]:
    """Return the pieces of a snapshot and its size, or the largest possible size if the disk has no room for a copy.

    The copy is deleted while it is open, so that its space is freed when `opened` is closed or the process ends.
    """
    if free_bytes(path.parent) < state_bytes + FREE_BYTES_MIN:
        return exported(opened.enter_context(closing(prepared.stream(is_slow=True)))), prepared.bytes_max
    try:
        prepared(path)
        file = opened.enter_context(path.open("rb"))
    except DiskFullError:
        raise no_room(state_bytes, path.parent) from None
    finally:
        path.unlink(missing_ok=True)
    size = os.fstat(file.fileno()).st_size
    return export_chunks(file, size), size


def no_room(state_bytes: int, directory: Path) -> ResourceExhausted:
    """Return the error for a copy of the state that does not fit on the disk."""
    sizes = f"it has {state_bytes / 1e6:,.1f} MB, and {free_bytes(directory) / 1e6:,.1f} MB are free"
    return ResourceExhausted(f"etcdserver: not enough room on this node's disk for a copy of its state: {sizes}")
