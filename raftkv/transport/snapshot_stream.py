"""Sends and receives a snapshot as a stream: a header, chunks of data, and a digest. The receiver keeps the file only
if it is complete.

Files are accessed on worker threads, so that a slow disk does not stall the event loop.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import BinaryIO

from google.protobuf.message import DecodeError

from raftkv import wire
from raftkv.errors import PeerError
from raftkv.pb import peer_pb2
from raftkv.raft.messages import InstallSnapshot
from raftkv.raft.types import NodeId
from raftkv.transport.dialing import PEER, ClientContext, dial
from raftkv.transport.thread_file import ThreadFile

SNAPSHOT_PATH = PEER["InstallSnapshot"].path
CHUNK_BYTES = 512 * 1024
INCOMING_PREFIX = "incoming-"
CHUNK_TIMEOUT_S = 30.0
"""If the receiver reads no chunk for this long, its disk is assumed to hang. TCP cannot detect that, because the
receiver's host still responds.
"""
RESULT_TIMEOUT_S = 60.0
STORED_BYTES_PER_S = 10_000_000
"""Speed of the slowest supported disk. It extends the timeout for the result, because the receiver syncs and verifies
the whole file after the last chunk.
"""


async def send_snapshot(
    address: str,
    hello: peer_pb2.Hello,
    message: InstallSnapshot,
    path: Path,
    *,
    chunk_timeout_s: float = CHUNK_TIMEOUT_S,
    result_timeout_s: float = RESULT_TIMEOUT_S,
    tls: ClientContext | None = None,
) -> int:
    """Send the snapshot file at `path` to a member. Returns the index up to which both logs then match.

    After the last chunk, the result may take `result_timeout_s`, plus a second per `STORED_BYTES_PER_S` bytes.

    Raises:
        PeerError: the peer refused the snapshot or is too slow, or the stream broke.
        OSError: the file could not be read.
    """
    result_timeout_s += (await asyncio.to_thread(path.stat)).st_size / STORED_BYTES_PER_S
    stream = await dial(address, SNAPSHOT_PATH, tls=tls)
    limit_s = chunk_timeout_s
    try:
        async with aclosing(_chunks_of(hello, message, path)) as chunks:
            async for chunk in chunks:
                if stream.ended.done():  # The receiver has ended the stream, and `receive` below raises the reason.
                    break
                stream.send(chunk.SerializeToString())
                async with asyncio.timeout(chunk_timeout_s):
                    await stream.room()
        stream.finish()
        limit_s = result_timeout_s
        async with asyncio.timeout(result_timeout_s):
            result = peer_pb2.SnapshotResult.FromString(await stream.receive())
    except TimeoutError:
        raise PeerError(f"no progress for {limit_s:g} s") from None
    except DecodeError:
        raise PeerError("malformed response") from None
    finally:
        stream.close()
    return result.match_index


async def _chunks_of(
    hello: peer_pb2.Hello, message: InstallSnapshot, path: Path
) -> AsyncGenerator[peer_pb2.SnapshotChunk, None]:
    """Yield the header, the data of the file in chunks, and the digest of the data."""
    yield peer_pb2.SnapshotChunk(hello=hello, message=wire.encode_message(message))
    digest = hashlib.sha256()
    file = ThreadFile(lambda: path.open("rb"))
    try:
        while data := await file.use(lambda opened: opened.read(CHUNK_BYTES)):
            digest.update(data)
            yield peer_pb2.SnapshotChunk(data=data)
    finally:
        await file.close()
    yield peer_pb2.SnapshotChunk(sha256=digest.digest())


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
        OSError: the file could not be written.
    """
    message = await _check_header(await anext(chunks, None), check_hello)
    file = ThreadFile(partial(_new_file, directory))
    try:
        await _receive_data(chunks, file)
        path = await file.use(_sync_and_close)
        await asyncio.to_thread(verify, path)
    except (Exception, asyncio.CancelledError):
        await file.close(delete=True)
        raise
    return message, path


async def _check_header(
    first: peer_pb2.SnapshotChunk | None, check_hello: Callable[[peer_pb2.Hello], Awaitable[NodeId]]
) -> InstallSnapshot:
    if first is None:
        raise PeerError("a snapshot stream without a first chunk")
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


def _new_file(directory: Path) -> BinaryIO:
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
