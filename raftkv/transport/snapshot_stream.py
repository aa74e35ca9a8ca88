"""Sends and receives a snapshot as a stream: a header, chunks of data, and a digest. The receiver keeps the file only
if it is complete.

Files are accessed on worker threads, so that a slow disk does not stall the event loop.
"""

from __future__ import annotations

import asyncio
import errno
import hashlib
import os
import shutil
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import BinaryIO, TypeVar

from google.protobuf.message import DecodeError

from raftkv import wire
from raftkv.errors import Code, PeerError, ResourceExhausted
from raftkv.net.tcp_info import tcp_info
from raftkv.pb import peer_pb2
from raftkv.raft.messages import InstallSnapshot
from raftkv.raft.types import NodeId
from raftkv.transport.dialing import DIAL_WAIT_S, PEER, ClientContext, dial
from raftkv.transport.peer_stream import PeerStream
from raftkv.transport.thread_file import ThreadFile

T = TypeVar("T")

SNAPSHOT_PATH = PEER["InstallSnapshot"].path
CHUNK_BYTES = 512 * 1024
INCOMING_PREFIX = "incoming-"
CHUNK_TIMEOUT_S = 30.0
"""If the receiver takes no byte for this long, its disk is assumed to hang. TCP does not end such a connection, because
the receiver's host still responds.
"""
SLOW_BYTES_PER_S = 2_000_000
SLOW_POLL_INTERVAL_S = 0.1
RESULT_TIMEOUT_S = 60.0
STORED_BYTES_PER_S = 10_000_000
"""Speed of the slowest supported disk. It extends the timeout for the result, because the receiver syncs and verifies
the whole file after the last chunk.
"""


@dataclass(frozen=True, slots=True)
class Streamed:
    """A snapshot without a file. `read` blocks like the method of a file, and `size_bytes` is an estimate."""

    read: Callable[[int], bytes]
    size_bytes: int


SnapshotSource = Path | Streamed


async def send_snapshot(
    address: str,
    hello: peer_pb2.Hello,
    message: InstallSnapshot,
    source: SnapshotSource,
    *,
    chunk_timeout_s: float = CHUNK_TIMEOUT_S,
    result_timeout_s: float = RESULT_TIMEOUT_S,
    tls: ClientContext | None = None,
    dial_wait_s: float = DIAL_WAIT_S,
    small_packets: bool = False,
    on_slow: Callable[[], None] = lambda: None,
) -> int:
    """Send a snapshot to a member. Returns the index up to which both logs then match.

    After the last chunk, the result may take `result_timeout_s`, plus a second per `STORED_BYTES_PER_S` bytes.
    `small_packets` is that of `dial`. `on_slow` is called every `SLOW_POLL_INTERVAL_S` while data waits, and the member
    takes less than `SLOW_BYTES_PER_S`.

    Raises:
        PeerError: the peer refused the snapshot or stopped reading, or the stream broke.
        ResourceExhausted: the peer could not store the snapshot.
        OSError, StorageError: the snapshot could not be read.
    """
    size_bytes, disk_bytes = await asyncio.to_thread(_sizes, source)
    result_timeout_s += size_bytes / STORED_BYTES_PER_S
    header = peer_pb2.SnapshotChunk(hello=hello, message=wire.encode_message(message), disk_bytes=disk_bytes)
    stream = await dial(address, SNAPSHOT_PATH, tls=tls, wait_s=dial_wait_s, small_packets=small_packets)
    _watch_speed(stream, on_slow)
    try:
        async with aclosing(_chunks_of(header, source)) as chunks:
            async for chunk in chunks:
                if stream.ended.done():  # The receiver has ended the stream, and `receive` below raises the reason.
                    break
                stream.send(chunk.SerializeToString())
                await _while_progressing(stream, stream.wait_until_writable, chunk_timeout_s)
        stream.finish()
        result = peer_pb2.SnapshotResult.FromString(await _while_progressing(stream, stream.receive, result_timeout_s))
    except PeerError:
        if stream.status is not None and stream.status[0] == Code.RESOURCE_EXHAUSTED:
            raise ResourceExhausted(stream.status[1]) from None
        raise
    except DecodeError:
        raise PeerError("malformed response") from None
    finally:
        stream.close()
    return result.match_index


def _watch_speed(stream: PeerStream, on_slow: Callable[[], None], due_bytes: float = 0.0) -> None:
    if stream.ended.done():
        return
    acked_bytes = tcp_info(stream.socket).acked_bytes
    if 0 < acked_bytes < due_bytes:
        on_slow()
    due_bytes = min(stream.sent_bytes, acked_bytes + SLOW_BYTES_PER_S * SLOW_POLL_INTERVAL_S)
    asyncio.get_running_loop().call_later(SLOW_POLL_INTERVAL_S, _watch_speed, stream, on_slow, due_bytes)


def _sizes(source: SnapshotSource) -> tuple[int, int]:
    """Return the size of a snapshot, and the space that it takes, which is less on a file system with compression."""
    if isinstance(source, Streamed):
        return source.size_bytes, source.size_bytes
    stat = source.stat()
    return stat.st_size, min(stat.st_size, 512 * stat.st_blocks)


async def _while_progressing(stream: PeerStream, wait: Callable[[], Awaitable[T]], silence_s: float) -> T:
    """Return the result of `wait`. Raises PeerError if the receiver acknowledges no byte for `silence_s` before."""
    while True:
        acked_bytes = tcp_info(stream.socket).acked_bytes
        try:
            async with asyncio.timeout(silence_s):
                return await wait()
        except TimeoutError:
            if tcp_info(stream.socket).acked_bytes == acked_bytes:
                raise PeerError(f"no progress for {silence_s:g} s") from None


async def _chunks_of(
    header: peer_pb2.SnapshotChunk, source: SnapshotSource
) -> AsyncGenerator[peer_pb2.SnapshotChunk, None]:
    """Yield the header, the data in chunks, and the digest of the data."""
    yield header
    digest = hashlib.sha256()
    async with aclosing(_data_of(source)) as pieces:
        async for data in pieces:
            digest.update(data)
            yield peer_pb2.SnapshotChunk(data=data)
    yield peer_pb2.SnapshotChunk(sha256=digest.digest())


async def _data_of(source: SnapshotSource) -> AsyncGenerator[bytes, None]:
    if isinstance(source, Streamed):
        while data := await asyncio.to_thread(source.read, CHUNK_BYTES):
            yield data
        return
    file = ThreadFile(lambda: source.open("rb"))
    try:
        while data := await file.use(lambda opened: opened.read(CHUNK_BYTES)):
            yield data
    finally:
        await file.close()


async def receive_snapshot(
    chunks: AsyncIterator[peer_pb2.SnapshotChunk],
    directory: Path,
    check_hello: Callable[[peer_pb2.Hello], Awaitable[NodeId]],
    verify: Callable[[Path], object],
) -> tuple[InstallSnapshot, Path]:
    """Write a received snapshot to a new file in `directory`, check its digest, sync it, and verify it.

    Raises:
        PeerError: the sender is unknown, or the stream is malformed or incomplete.
        CorruptionError: the sender's data is damaged.
        OSError: the file could not be written, or would not fit on the disk.
    """
    first = await anext(chunks, None)
    if first is None:
        raise PeerError("a snapshot stream without a first chunk")
    message = await _check_header(first, check_hello)
    file = ThreadFile(partial(_new_file, directory, first.disk_bytes))
    try:
        await _receive_data(chunks, file)
        path = await file.use(_sync_and_close)
        await asyncio.to_thread(verify, path)
    except (Exception, asyncio.CancelledError):
        await file.close(delete=True)
        raise
    return message, path


async def _check_header(
    first: peer_pb2.SnapshotChunk, check_hello: Callable[[peer_pb2.Hello], Awaitable[NodeId]]
) -> InstallSnapshot:
    sender = await check_hello(first.hello)
    message = wire.decode_message(first.message)
    is_ours = (message.sender, message.receiver) == (sender, first.hello.receiver)
    if not isinstance(message, InstallSnapshot) or not is_ours:
        raise PeerError("a snapshot stream must begin with its sender's InstallSnapshot")
    return message


async def _receive_data(chunks: AsyncIterator[peer_pb2.SnapshotChunk], file: ThreadFile) -> None:
    digest = hashlib.sha256()
    async for chunk in chunks:
        if chunk.sha256:
            if chunk.sha256 != digest.digest():
                raise PeerError("a snapshot arrived with a wrong digest")
            return
        digest.update(chunk.data)
        await file.use(partial(_write, chunk.data))
    raise PeerError("a snapshot stream ended before its digest")


def _new_file(directory: Path, disk_bytes: int) -> BinaryIO:
    """Create the file only if it will fit, because a node whose disk is full cannot write its log, and stops."""
    free = shutil.disk_usage(directory).free
    if free < disk_bytes:
        raise OSError(errno.ENOSPC, f"the snapshot has {disk_bytes:,} bytes, and {free:,} are free on the disk")
    handle, name = tempfile.mkstemp(prefix=INCOMING_PREFIX, dir=directory)
    os.close(handle)
    return Path(name).open("wb")


def _write(data: bytes, file: BinaryIO) -> None:
    file.write(data)


def _sync_and_close(file: BinaryIO) -> Path:
    with file:
        file.flush()
        os.fsync(file.fileno())
    return Path(file.name)
