"""Streams between peers: with nodes that run on gRPC's library, with peers that do not read, and with such as give no sign of life.

A `Hello` is the first message of the handshake.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv import wire
from raftkv.errors import PeerError
from raftkv.net.listeners.listener import Listener
from raftkv.pb import peer_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.raft.messages import AppendRequest
from raftkv.transport import streams
from raftkv.transport.dialing import STREAM_PATH, dial
from raftkv.transport.packed import pack, unpack
from raftkv.transport.peer_stream import NotConnected, PeerStream, StreamRefused
from tests.support import eventually, free_port
from tests.transport.test_transport import Peer, connected, heartbeat, hello_of, peers, served

SIZES = [0, 1, 16_383, 16_384, 16_385, 70_000, 3_000_000, 5]


async def echo(_requests: object, context: Any) -> None:
    while (message := await context.read()) is not grpc.aio.EOF:
        await context.write(message)


@asynccontextmanager
async def dialed(handler: Any) -> AsyncIterator[PeerStream]:
    """A stream to a peer that runs on gRPC's library, and does what a test says."""
    port = free_port()
    async with served({STREAM_PATH: grpc.stream_stream_rpc_method_handler(handler)}, port):
        stream = await dial(f"127.0.0.1:{port}")
        yield stream
        stream.close()
        await asyncio.wait([stream.ended])


async def test_messages_of_any_size_are_exchanged_with_a_grpc_server() -> None:
    async with dialed(echo) as stream:
        for number, size in enumerate(SIZES):
            stream.send(bytes([number]) * size)

        assert [await stream.receive() for _ in SIZES] == [bytes([number]) * size for number, size in enumerate(SIZES)]


async def test_a_peer_that_uses_grpcs_library_can_connect(tmp_path: Path) -> None:
    """Its streams run on gRPC's library."""
    two = Peer(2, free_port(), tmp_path)
    await two.transport.listen([two.url])
    one = Peer(1, free_port(), tmp_path)
    two.transport.set_peers([one.member()])
    async with grpc.aio.insecure_channel(f"127.0.0.1:{two.port}") as channel:
        call = channel.stream_stream(
            STREAM_PATH,
            request_serializer=peer_pb2.Frame.SerializeToString,
            response_deserializer=peer_pb2.Frame.FromString,
        )()
        hello = hello_of(1, 2, place={"peer_urls": [one.url]})
        await call.write(peer_pb2.Frame(hello=hello))
        assert (await call.read()).hello.sender == 2
        sent = peer_pb2.Message(sender=1, receiver=2, term=1, heartbeat_request=peer_pb2.HeartbeatRequest())
        await call.write(peer_pb2.Frame(messages=[sent]))
        await eventually(lambda: two.received)

        two.transport.send([heartbeat(2, 1, index) for index in range(5)])

        heard = []
        while len(heard) < 5:
            frame = await call.read()
            heard += map(wire.decode_message, frame.messages)
            heard += [unpack(frame.packed, 2, 1)] if frame.packed else []
        assert [message.commit_index for message in heard] == list(range(5))
    await two.transport.close()


@asynccontextmanager
async def stream_to_a_member(tmp_path: Path) -> AsyncIterator[tuple[Peer, PeerStream]]:
    """Member 2, and a stream to it after the handshake as member 1."""
    two = Peer(2, free_port(), tmp_path)
    await two.transport.listen([two.url])
    one = Peer(1, free_port(), tmp_path)
    two.transport.set_peers([one.member()])
    stream = await dial(f"127.0.0.1:{two.port}")
    try:
        hello = hello_of(1, 2, place={"peer_urls": [one.url]})
        stream.send(peer_pb2.Frame(hello=hello).SerializeToString())
        await stream.receive()
        yield two, stream
    finally:
        stream.close()
        await two.transport.close()


async def test_peers_exchange_packed_messages_in_protobuf_frames(tmp_path: Path) -> None:
    async with stream_to_a_member(tmp_path) as (two, stream):
        two.transport.send([heartbeat(2, 1, 5)])
        stream.send(peer_pb2.Frame(packed=pack(heartbeat(1, 2, 6))).SerializeToString())

        while not (packed := peer_pb2.Frame.FromString(await stream.receive()).packed):
            pass  # A claim or a ping.
        assert packed == pack(heartbeat(2, 1, 5))
        await eventually(lambda: two.received == [heartbeat(1, 2, 6)])


async def test_optional_fields_of_a_later_release_are_ignored(tmp_path: Path) -> None:
    unknown = b"\x78\x2a"  # Field 15 with the number 42.
    packed = peer_pb2.Frame(packed=pack(heartbeat(1, 2, 6))).SerializeToString()
    message = wire.encode_message(heartbeat(1, 2, 6))
    message.heartbeat_request.MergeFromString(unknown)
    async with stream_to_a_member(tmp_path) as (two, stream):
        for frame in (unknown, packed + unknown, unknown + packed):
            stream.send(frame)
        stream.send(peer_pb2.Frame(messages=[message]).SerializeToString())

        await eventually(lambda: two.received == 3 * [heartbeat(1, 2, 6)])


async def test_a_malformed_packed_message_closes_the_stream(tmp_path: Path) -> None:
    async with stream_to_a_member(tmp_path) as (two, stream):
        stream.send(peer_pb2.Frame(packed=pack(heartbeat(1, 2, 6))[:-1]).SerializeToString())

        await eventually(stream.ended.done)
        assert not two.received


async def refuses(_requests: object, context: Any) -> None:
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "100 % größer")


async def hangs_up(_requests: object, _context: Any) -> None:
    return


@pytest.mark.parametrize(
    ("handler", "error", "text"), [(refuses, StreamRefused, "100 % größer"), (hangs_up, NotConnected, "closed")]
)
async def test_the_reason_for_a_closed_stream_is_reported(handler: Any, error: type[PeerError], text: str) -> None:
    async with dialed(handler) as stream:
        with pytest.raises(error, match=text):
            await stream.receive()


async def test_a_refused_connection_has_a_clear_reason() -> None:
    with pytest.raises(NotConnected, match=r"^connection refused$"):
        await dial(f"127.0.0.1:{free_port()}")


def append(index: int) -> AppendRequest:
    entry = Entry(index, 1, EntryKind.COMMANDS, bytes(1 << 20))
    return AppendRequest(
        sender=1, receiver=2, term=1, prev_index=index - 1, prev_term=1, commit_index=0, entries=(entry,)
    )


@asynccontextmanager
async def silent_peer() -> AsyncIterator[tuple[int, asyncio.Event]]:
    """A port that takes a connection and reads no more than what comes first, until the event is set."""
    may_read = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await may_read.wait()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, limit=1 << 16)
    yield server.sockets[0].getsockname()[1], may_read
    may_read.set()
    server.close()


async def test_a_peer_that_does_not_read_uses_bounded_memory() -> None:
    async with silent_peer() as (port, _):
        stream = await dial(f"127.0.0.1:{port}")
        said = 0
        while stream.has_room and said < 100:
            stream.send(bytes(1 << 20))
            said += 1

        assert said <= 2, "HTTP/2's first window is 64 KiB"
        stream.close()


@pytest.fixture
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "KEEPALIVE_S", 0.5)


@pytest.mark.long
@pytest.mark.usefixtures("short_intervals")
async def test_a_stream_to_a_silent_peer_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)
        await asyncio.sleep(3 * streams.KEEPALIVE_S)
        assert (one.lost, two.lost) == ([], []), "silence alone is no reason: the other side answers when it is asked"

        monkeypatch.setattr(
            "raftkv.net.http2.connection.Connection.receive", lambda self, data: None
        )  # As through a silent cut.

        await eventually(lambda: one.lost and two.lost)


async def test_queued_messages_are_sent_when_the_peer_reads_again(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        one.transport.send([append(index) for index in range(2, 42)])
        one.transport.send([heartbeat(1, 2, 7)])

        await eventually(lambda: len(two.received) == 41)
        appends = [message for message in two.received if isinstance(message, AppendRequest)]
        assert [message.prev_index for message in appends] == list(range(1, 41))
        assert not isinstance(two.received[-1], type(heartbeat(1, 2, 7))), "a heartbeat overtakes what waits"


@pytest.mark.long
@pytest.mark.parametrize(
    ("status", "body", "reason"),
    [(502, b"<html>", "status: 502"), (503, b"", "status: 503"), (200, b"<html>", "text/html")],
)
async def test_the_web_page_of_a_proxy_is_not_taken_for_a_message(status, body, reason, monkeypatch):
    async def proxy(exchange):
        await exchange.respond(status, [("content-type", "text/html")], body)

    monkeypatch.setattr("raftkv.net.listeners.http2_protocol.is_grpc", lambda _: False)
    monkeypatch.setattr("raftkv.net.listeners.http2_protocol.GRPC_TYPE", b"none")
    port = free_port()
    listener = Listener([f"http://127.0.0.1:{port}"], flag="--listen-peer-urls", answer=proxy)
    listener.bind()
    await listener.open()
    stream = await dial(f"127.0.0.1:{port}")
    stream.send(b"hello")

    with pytest.raises(NotConnected, match=reason):
        await stream.receive()
    await listener.close(0.0)
