"""Peers over real gRPC on loopback: who may connect, what arrives, what a broken connection reports.

An incarnation is the number of a node's start. `OneHistory` replaces the comparison of the members' histories.
"""

from __future__ import annotations

import asyncio
import hashlib
import shutil
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.config import REQUEST_BYTES_MAX
from raftkv.errors import ListenError, PeerDataError, PeerError, ResourceExhausted
from raftkv.net.grpc_messages import TRAILERS_OK, prefix
from raftkv.net.http2.frames import DATA, END_HEADERS, HEADERS, PREFACE, frame, settings
from raftkv.net.http2.hpack import encode
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.messages import AppendRequest, HeartbeatRequest, InstallSnapshot, Message
from raftkv.raft.types import Entry, EntryKind, Membership, SnapshotMeta
from raftkv.transport import PeerTransport, streams
from raftkv.transport.dialing import STREAM_PATH
from raftkv.transport.events import (
    DataRefused,
    PeerDead,
    PeerLoad,
    PeerLost,
    PeerProgress,
    Received,
    RoundTripMeasured,
    SnapshotReceived,
    TooOld,
    TransportEvent,
    TransportFailed,
)
from raftkv.transport.handshake import Handshake
from raftkv.transport.link import FRAME_BYTES_MAX
from raftkv.transport.snapshot_stream import SNAPSHOT_PATH, send_snapshot
from raftkv.version import CLUSTER_VERSION, CLUSTER_VERSION_MIN, OLDEST_RELEASE
from tests.support import WAIT_S, eventually, free_port
from tests.transport.histories import OneHistory


def hello_of(sender: int, receiver: int, **fields: Any) -> peer_pb2.Hello:
    """The `Hello` of a member of the oldest supported release."""
    versions = {"protocol_version": 1, "protocol_highest": 5, "cluster_version_highest": CLUSTER_VERSION_MIN}
    return peer_pb2.Hello(cluster_id=7, sender=sender, receiver=receiver, data_id=sender, **versions | fields)


@dataclass
class Peer:
    node: int
    port: int
    directory: Path
    cluster_id: int = 7
    received: list[Message] = field(default_factory=list)
    snapshots: list[tuple[InstallSnapshot, Path]] = field(default_factory=list)
    loads: list[PeerLoad] = field(default_factory=list)
    lost: list[int] = field(default_factory=list)
    progress: list[int] = field(default_factory=list)
    round_trips_s: list[float] = field(default_factory=list)
    dead: list[int] = field(default_factory=list)
    disowned: list[str] = field(default_factory=list)
    failed: list[BaseException] = field(default_factory=list)
    met: list[tuple[int, int, int, int]] = field(default_factory=list)
    refuses: bool = False
    before_meeting: Callable[[], object] = lambda: None
    cluster_version: int = 1
    run_id: int = 9
    place: peer_pb2.Place | None = None
    histories: OneHistory = field(default_factory=OneHistory)

    def __post_init__(self) -> None:
        place = peer_pb2.Place(peer_urls=[self.url]) if self.place is None else self.place
        self.transport = PeerTransport(
            node_id=self.node,
            cluster_id=self.cluster_id,
            snapshot_dir=self.directory,
            dial_overrides={},
            report=self.hear,
            own_hello=peer_pb2.Hello(data_id=self.node, incarnation=3, run_id=self.run_id, place=place),
            identities=self,
            histories=self.histories,
            verify_snapshot=lambda _: None,
            cluster_version=lambda: self.cluster_version,
        )

    def hear(self, event: TransportEvent) -> None:
        match event:
            case Received(messages):
                self.received.extend(messages)
            case SnapshotReceived(message, path):
                self.snapshots.append((message, path))
            case PeerLoad():
                self.loads.append(event)
            case PeerLost(node):
                self.lost.append(node)
            case PeerProgress(node):
                self.progress.append(node)
            case RoundTripMeasured(_, round_trip_s):
                self.round_trips_s.append(round_trip_s)
            case PeerDead(node):
                self.dead.append(node)
            case DataRefused(why) | TooOld(why):
                self.disowned.append(why)
            case TransportFailed(error):
                self.failed.append(error)

    def record_identity(self, hello: peer_pb2.Hello) -> None:
        self.before_meeting()
        if self.refuses:
            raise PeerDataError("it has lost its data")
        self.met.append((hello.sender, hello.data_id, hello.incarnation, hello.run_id))

    def forget(self, members: Collection[int]) -> None:
        """Nobody is removed here."""

    def member(self) -> rpc_pb2.Member:
        return rpc_pb2.Member(ID=self.node, name=f"n{self.node}", peerURLs=[self.url])

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


@asynccontextmanager
async def peers(directory: Path, **overrides: int) -> AsyncIterator[tuple[Peer, Peer]]:
    """Nodes 1 and 2, listening, each told of the other; node 2 may claim another cluster."""
    one = Peer(1, free_port(), directory)
    two = Peer(2, free_port(), directory, **overrides)
    for peer in (one, two):
        await peer.transport.listen([peer.url])
    one.transport.set_peers([two.member()])
    two.transport.set_peers([one.member()])
    try:
        yield one, two
    finally:
        await one.transport.close()
        await two.transport.close()


FRAMES = {
    "request_deserializer": peer_pb2.Frame.FromString,
    "response_serializer": peer_pb2.Frame.SerializeToString,
}


@asynccontextmanager
async def served(handlers: dict[str, grpc.RpcMethodHandler[Any, Any]], port: int) -> AsyncIterator[None]:
    """A peer that answers as a test says."""
    server = grpc.aio.server()
    server.add_registered_method_handlers(
        "raftkv.peer.Peer", {path.rpartition("/")[2]: handler for path, handler in handlers.items()}
    )
    server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    try:
        yield
    finally:
        await server.stop(None)


def heartbeat(sender: int, receiver: int, commit_index: int) -> HeartbeatRequest:
    return HeartbeatRequest(sender=sender, receiver=receiver, term=1, commit_index=commit_index)


async def connected(*both: Peer) -> None:
    await eventually(lambda: not any(peer.transport.unreachable() for peer in both))


async def test_a_repeated_message_arrives_as_often_as_it_was_sent(tmp_path: Path) -> None:
    """Frames that are the same as the last one are neither encoded nor decoded again."""
    sent = [heartbeat(1, 2, index) for index in (5, 5, 5, 6, 5)]
    async with peers(tmp_path) as (one, two):
        await connected(one, two)
        for message in sent:
            one.transport.send([message])
        await eventually(lambda: len(two.received) == len(sent))

    assert two.received == sent


@pytest.mark.parametrize("side", [0, 1], ids=["the one who dials", "the one who is dialed"])
async def test_after_a_reset_both_peers_connect_again(tmp_path: Path, side: int) -> None:
    async with peers(tmp_path) as both:
        await connected(*both)

        both[side].transport.reset(both[1 - side].node, "its queue is full")

        await eventually(lambda: all(peer.lost for peer in both))
        await connected(*both)
        assert not any(peer.dead or peer.failed for peer in both)


async def test_a_load_reaches_the_peers(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)
        one.transport.send_load(PeerLoad(1, backlog_s=0.25, strain=1e12))
        await eventually(lambda: two.loads)

    assert two.loads == [PeerLoad(1, backlog_s=0.25, strain=(2**32 - 1) / 100)]


async def test_a_handshake_exchanges_the_identity_of_the_data(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        assert one.met == [(2, 2, 3, 9)]
        assert two.met == [(1, 1, 3, 9)]


@pytest.mark.long
@pytest.mark.parametrize("refusing", [0, 1], ids=["the one who dials refuses", "the one who is dialed refuses"])
async def test_a_peer_that_has_lost_its_data_is_refused(tmp_path: Path, refusing: int) -> None:
    """It has forgotten its votes and entries. If it took part again, acknowledged writes could be lost."""
    async with peers(tmp_path) as both:
        refuser, refused = both[refusing], both[1 - refusing]
        await connected(*both)
        refuser.refuses = True
        refused.received.clear()
        for peer in both:  # As after a restart: both must introduce themselves again.
            peer.transport.set_peers([])
        await eventually(lambda: refused.lost or refuser.lost)
        for peer, other in zip(both, reversed(both), strict=True):
            peer.transport.set_peers([other.member()])

        await eventually(lambda: refused.disowned)

        assert refused.disowned[0] == f"n{refuser.node} refuses this member: it has lost its data"
        assert not refuser.disowned


@pytest.mark.long
@pytest.mark.parametrize("refusing", [0, 1])
async def test_a_peer_that_does_not_support_the_cluster_version_is_refused(tmp_path: Path, refusing: int) -> None:
    async with peers(tmp_path) as both:
        refuser, refused = both[refusing], both[1 - refusing]
        await connected(*both)
        assert refuser.transport.versions_known() == {refused.node: CLUSTER_VERSION}
        refuser.cluster_version = CLUSTER_VERSION + 1
        for peer in both:
            peer.transport.set_peers([])
        await eventually(lambda: refused.lost or refuser.lost)
        for peer, other in zip(both, reversed(both), strict=True):
            peer.transport.set_peers([other.member()])

        await eventually(lambda: refused.disowned)

        assert refused.disowned[0].startswith(f"n{refuser.node} refuses this member: the cluster is at version ")
        assert refused.disowned[0].endswith(f"supports only version {CLUSTER_VERSION}: upgrade raftkv")
        assert not refuser.disowned
        refused.transport.send([heartbeat(refused.node, refuser.node, 1)])
        assert not refuser.received


@pytest.mark.parametrize("old", [0, 1], ids=["it dials", "it is dialed"])
async def test_a_peer_of_an_unsupported_release_is_not_told_to_stop(tmp_path, monkeypatch, caplog, old):
    hello = Handshake.hello

    def hello_of_both(handshake, receiver):
        sent = hello(handshake, receiver)
        sent.cluster_version_highest = CLUSTER_VERSION_MIN - (sent.sender == old + 1)
        return sent

    monkeypatch.setattr(Handshake, "hello", hello_of_both)
    async with peers(tmp_path) as both:
        await eventually(lambda: f"upgrade all members to {OLDEST_RELEASE} first" in caplog.text)

        assert not both[1 - old].transport.versions_known()
        assert not any(peer.disowned for peer in both)


@pytest.mark.long
async def test_a_refused_peer_may_disconnect_early(tmp_path: Path) -> None:
    """The node that refuses reads a file after the peer's Hello. Writing to the stream that has ended meanwhile must
    not stop the node.
    """
    is_gone, dials = threading.Event(), 0

    async def hello_and_goodbye(_requests: object, context: Any) -> None:
        nonlocal dials
        dials += 1
        await context.read()
        hello = hello_of(2, 1)
        await context.write(peer_pb2.Frame(hello=hello))

    one, two = Peer(1, free_port(), tmp_path), Peer(2, free_port(), tmp_path)
    one.refuses, one.before_meeting = True, lambda: is_gone.wait(WAIT_S)
    async with served({STREAM_PATH: grpc.stream_stream_rpc_method_handler(hello_and_goodbye, **FRAMES)}, two.port):
        one.transport.set_peers([two.member()])
        await eventually(lambda: dials and not any(awaits_its_status(task) for task in asyncio.all_tasks()))
        is_gone.set()

        await eventually(lambda: dials == 2 or one.failed)

    assert one.failed == []
    await one.transport.close()


def awaits_its_status(task: asyncio.Task[Any]) -> bool:
    """Whether it is the one that gRPC keeps for each call whose end it has not heard of."""
    return "_handle_status_once_received" in repr(task)


async def test_messages_arrive_in_order_in_both_directions_over_one_stream(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        one.transport.send([heartbeat(1, 2, index) for index in range(500)])
        two.transport.send([heartbeat(2, 1, index) for index in range(500)])

        await eventually(lambda: len(one.received) == len(two.received) == 500)
        assert [message.commit_index for message in two.received] == list(range(500))
        assert [message.commit_index for message in one.received] == list(range(500))


def append(index: int, size: int) -> AppendRequest:
    entry = Entry(index, 1, EntryKind.COMMANDS, bytes(size))
    return AppendRequest(
        sender=1,
        receiver=2,
        term=1,
        prev_index=index - 1,
        prev_term=min(index - 1, 1),
        commit_index=0,
        entries=(entry,),
    )


@pytest.mark.long
async def test_an_entry_with_the_largest_request_arrives_behind_others(tmp_path: Path) -> None:
    """An entry that followers refuse would never be committed, and neither would any later one."""
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        one.transport.send([append(1, FRAME_BYTES_MAX - 1), append(2, REQUEST_BYTES_MAX + 100)])

        await eventually(lambda: len(two.received) == 2 or two.lost)
        assert not two.lost


async def test_a_broken_stream_is_reported_and_reopened(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        await two.transport.close()
        await eventually(lambda: one.lost == [2])
        await eventually(lambda: one.dead == [2])
        assert "n2" in next(iter(one.transport.unreachable()))

        again = Peer(2, two.port, tmp_path)
        again.transport.set_peers([one.member()])
        await again.transport.listen([again.url])
        await connected(one, again)
        one.transport.send([heartbeat(1, 2, 1)])
        await eventually(lambda: again.received)
        await again.transport.close()


async def test_a_restarted_peer_is_connected_to_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next leader may need it for its majority before it would be dialed again by itself."""
    monkeypatch.setattr(streams, "REDIAL_S", 3600.0)
    monkeypatch.setattr(streams, "REDIAL_MAX_S", 3600.0)
    one, two = Peer(1, free_port(), tmp_path), Peer(2, free_port(), tmp_path)
    try:
        await one.transport.listen([one.url])
        one.transport.set_peers([two.member()])
        await eventually(lambda: one.transport.links()[2] != "not connected yet")

        await two.transport.listen([two.url])
        two.transport.set_peers([one.member()])

        await connected(one, two)
    finally:
        await one.transport.close()
        await two.transport.close()


@pytest.mark.parametrize("mute", [0, 1], ids=["the one who dials", "the one who is dialed"])
async def test_a_stream_with_an_encoding_error_is_closed(tmp_path: Path, mute: int) -> None:
    """If only its sending half ended, the peer would look connected although nothing can be sent to it."""
    async with peers(tmp_path) as both:
        sender, receiver = both[mute], both[1 - mute]
        await connected(*both)

        sender.transport.send([Unspeakable(receiver.node)])
        await eventually(lambda: sender.lost == [receiver.node])

        await connected(*both)
        sender.transport.send([heartbeat(sender.node, receiver.node, 1)])
        await eventually(lambda: receiver.received)


@dataclass
class Unspeakable:
    """There is no form for it on the wire."""

    receiver: int


async def test_a_handshake_works_while_all_worker_threads_are_busy(tmp_path: Path) -> None:
    busy, is_done = ThreadPoolExecutor(1), threading.Event()
    asyncio.get_running_loop().set_default_executor(busy)
    busy.submit(is_done.wait)
    try:
        async with peers(tmp_path) as (one, two):
            await connected(one, two)
    finally:
        is_done.set()


async def test_messages_without_a_stream_are_dropped(tmp_path: Path) -> None:
    one = Peer(1, free_port(), tmp_path)
    one.transport.set_peers([Peer(2, free_port(), tmp_path).member()])

    one.transport.send([heartbeat(1, 2, index) for index in range(100_000)])

    assert one.transport.unreachable()
    await one.transport.close()


@pytest.mark.long
@pytest.mark.parametrize("forgetful", [0, 1], ids=["who dials", "who is dialed"])
async def test_a_member_that_was_removed_and_added_again_reconnects(tmp_path: Path, forgetful: int) -> None:
    async with peers(tmp_path) as both:
        await connected(*both)
        one, other = both[forgetful], both[1 - forgetful]

        one.transport.set_peers([])
        await eventually(lambda: not one.transport.links())
        await eventually(lambda: other.transport.links()[one.node] is not None)
        one.transport.set_peers([other.member()])

        await connected(*both)


@pytest.mark.parametrize("host", ["db3..example.com", "n" * 64])
async def test_a_member_with_an_invalid_host_name_does_no_harm(tmp_path: Path, host: str) -> None:
    """A typo in `member add` is in the log for good, and every node dials it."""
    one = Peer(1, free_port(), tmp_path)
    one.transport.set_peers([rpc_pb2.Member(ID=2, name="n2", peerURLs=[f"http://{host}:2380"])])

    await eventually(lambda: "not a valid host name" in str(one.transport.links()[2]))

    assert not one.failed
    await one.transport.close()


async def test_a_peer_of_another_cluster_is_refused(tmp_path: Path) -> None:
    async with peers(tmp_path, cluster_id=8) as (one, two):
        await eventually(lambda: "cluster id 7" in str(one.transport.unreachable()))

        assert not two.received


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (peer_pb2.Hello(protocol_version=99, cluster_id=7, sender=1, receiver=2), "protocol version 99"),
        (peer_pb2.Hello(protocol_version=1, cluster_id=7, sender=1, receiver=3), "expects member 3"),
        (peer_pb2.Hello(protocol_version=1, cluster_id=7, sender=9, receiver=2), "member 9 is not in this cluster"),
        (peer_pb2.Hello(protocol_version=1, cluster_id=7, sender=1, receiver=2), "sent no data ID"),
        (peer_pb2.Hello(), "protocol version 0"),
        (hello_of(1, 2, protocol_lowest=6, protocol_highest=7), "supports protocols 6 to 7"),
        (
            hello_of(1, 2, cluster_version_highest=CLUSTER_VERSION_MIN - 1),
            f"upgrade all members to {OLDEST_RELEASE} first",
        ),
    ],
)
async def test_an_unknown_peer_is_refused_with_the_reason(tmp_path: Path, hello: peer_pb2.Hello, reason: str) -> None:
    async with peers(tmp_path) as (_, two), grpc.aio.insecure_channel(f"127.0.0.1:{two.port}") as channel:
        call = channel.stream_stream(
            STREAM_PATH,
            request_serializer=peer_pb2.Frame.SerializeToString,
            response_deserializer=peer_pb2.Frame.FromString,
        )()
        await call.write(peer_pb2.Frame(hello=hello))

        assert await call.code() is grpc.StatusCode.FAILED_PRECONDITION
        assert reason in await call.details()


@pytest.mark.long
async def test_a_caller_without_a_hello_is_refused(tmp_path: Path) -> None:
    async with peers(tmp_path) as (_, two), grpc.aio.insecure_channel(f"127.0.0.1:{two.port}") as channel:
        call = channel.stream_stream(STREAM_PATH)()

        async with asyncio.timeout(WAIT_S):
            assert "no Hello was received" in await call.details()


async def test_a_first_message_that_is_too_large_is_refused(tmp_path: Path) -> None:
    """Nobody knows him, and he may fill the memory."""
    async with peers(tmp_path) as (_, two):
        reader, writer = await asyncio.open_connection("127.0.0.1", two.port)
        writer.write(PREFACE + settings({}))
        fields = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", STREAM_PATH.encode()),
            (b"content-type", b"application/grpc"),
        ]
        writer.write(frame(HEADERS, END_HEADERS, 1, encode(fields)) + frame(DATA, 0, 1, prefix.pack(0, 1 << 20)))

        async with asyncio.timeout(WAIT_S):
            await reader.readuntil(TRAILERS_OK)
        writer.close()


async def test_random_bytes_on_the_peer_port_do_no_harm(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)
        reader, writer = await asyncio.open_connection("127.0.0.1", two.port)
        writer.write(bytes(range(256)) * 64)
        await writer.drain()
        await reader.read()
        writer.close()

        one.transport.send([heartbeat(1, 2, 5)])

        await eventually(lambda: two.received)


async def test_a_message_with_a_wrong_sender_closes_the_stream(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two), grpc.aio.insecure_channel(f"127.0.0.1:{two.port}") as channel:
        await one.transport.close()  # Otherwise it dials anew, and its stream takes the place of ours.
        await eventually(two.transport.unreachable)
        call = channel.stream_stream(
            STREAM_PATH,
            request_serializer=peer_pb2.Frame.SerializeToString,
            response_deserializer=peer_pb2.Frame.FromString,
        )()
        hello = hello_of(1, 2, place={"peer_urls": [one.url]})
        await call.write(peer_pb2.Frame(hello=hello))
        await call.read()
        forged = peer_pb2.Message(sender=3, receiver=2, term=1, timeout_now=peer_pb2.TimeoutNow())
        await call.write(peer_pb2.Frame(messages=[forged]))

        while (frame := await call.read()) is not grpc.aio.EOF:
            assert not frame.messages  # Only claims and pings precede the end.
        assert not two.received


async def test_a_port_in_use_is_one_clear_error(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, _):
        intruder = Peer(3, one.port, tmp_path)

        with pytest.raises(ListenError, match="--listen-peer-urls: cannot listen on"):
            await intruder.transport.listen([intruder.url])
        await intruder.transport.close()


def install(index: int) -> InstallSnapshot:
    meta = SnapshotMeta(index, 1, Membership(frozenset({1, 2})))
    return InstallSnapshot(sender=1, receiver=2, term=1, snapshot=meta)


async def test_a_snapshot_is_received_as_a_file(tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.write_bytes(bytes(range(256)) * 8192)
    async with peers(tmp_path) as (one, two):
        match_index = await one.transport.send_snapshot(install(42), source)

        assert match_index == 42
        ((message, path),) = two.snapshots
        assert message == install(42)
        assert path.read_bytes() == source.read_bytes()


async def test_a_snapshot_that_does_not_fit_on_the_disk_is_refused_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = tmp_path / "source"
    source.write_bytes(hashlib.shake_128().digest(2 << 20))
    usage = shutil.disk_usage(tmp_path)._replace(free=100)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    async with peers(tmp_path) as (one, _):
        with pytest.raises(ResourceExhausted, match="100 are free on the disk"):
            await one.transport.send_snapshot(install(42), source)

        assert list(tmp_path.iterdir()) == [source]


def chunks(*middle: peer_pb2.SnapshotChunk, receiver: int = 2) -> Sequence[peer_pb2.SnapshotChunk]:
    from raftkv import wire

    hello = hello_of(1, 2, run_id=9)
    message = wire.encode_message(replace(install(5), receiver=receiver))
    return [peer_pb2.SnapshotChunk(hello=hello, message=message), *middle]


@pytest.mark.parametrize(
    ("stream", "reason"),
    [
        (chunks(peer_pb2.SnapshotChunk(data=b"abc"), peer_pb2.SnapshotChunk(sha256=b"x" * 32)), "wrong digest"),
        (chunks(peer_pb2.SnapshotChunk(data=b"abc")), "ended before its digest"),
        ([peer_pb2.SnapshotChunk(sha256=hashlib.sha256().digest())], "protocol version 0"),
        ([], "without a first chunk"),
        (chunks(peer_pb2.SnapshotChunk(sha256=hashlib.sha256().digest()), receiver=3), "must begin with"),
    ],
)
async def test_a_damaged_snapshot_is_refused_and_leaves_no_file(
    tmp_path: Path, stream: Sequence[peer_pb2.SnapshotChunk], reason: str
) -> None:
    async with peers(tmp_path) as (_, two), grpc.aio.insecure_channel(f"127.0.0.1:{two.port}") as channel:
        rpc: Callable[..., Awaitable[object]] = channel.stream_unary(
            SNAPSHOT_PATH,
            request_serializer=peer_pb2.SnapshotChunk.SerializeToString,
            response_deserializer=peer_pb2.SnapshotResult.FromString,
        )

        with pytest.raises(grpc.aio.AioRpcError, match=reason):
            await rpc(iter(stream))

        assert not two.snapshots
        assert not list(tmp_path.iterdir())


async def test_a_snapshot_to_an_unreachable_peer_fails_with_its_name(tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.write_bytes(b"data")
    one = Peer(1, free_port(), tmp_path)
    one.transport.set_peers([Peer(2, free_port(), tmp_path).member()])

    with pytest.raises(PeerError, match="n2 at"):
        await one.transport.send_snapshot(install(1), source)
    await one.transport.close()


async def takes_nothing_after_the_first_chunk(chunks: AsyncIterator[peer_pb2.SnapshotChunk], _: object) -> None:
    await anext(chunks)
    await asyncio.get_running_loop().create_future()


async def takes_all_and_never_answers(chunks: AsyncIterator[peer_pb2.SnapshotChunk], _: object) -> None:
    async for _chunk in chunks:
        pass
    await asyncio.get_running_loop().create_future()


@pytest.mark.long
@pytest.mark.parametrize(
    ("receive", "limits"),
    [
        (takes_nothing_after_the_first_chunk, {"chunk_timeout_s": 0.1, "result_timeout_s": WAIT_S}),
        (takes_all_and_never_answers, {"chunk_timeout_s": WAIT_S, "result_timeout_s": 0.1}),
    ],
)
async def test_a_transfer_to_a_hanging_disk_fails(
    tmp_path: Path, receive: Callable[..., Awaitable[object]], limits: dict[str, float]
) -> None:
    """gRPC answers keepalives for a receiver whose disk hangs. Without a timeout it would block all snapshots and keep
    the leader's log from being compacted.
    """
    source = tmp_path / "source"
    with source.open("wb") as file:
        file.truncate(8 << 20)
    port = free_port()
    handler = grpc.stream_unary_rpc_method_handler(
        receive,
        request_deserializer=peer_pb2.SnapshotChunk.FromString,
        response_serializer=peer_pb2.SnapshotResult.SerializeToString,
    )
    async with served({SNAPSHOT_PATH: handler}, port):
        with pytest.raises(PeerError, match="no progress"):
            await send_snapshot(f"127.0.0.1:{port}", peer_pb2.Hello(), install(1), source, **limits)


async def test_an_unreadable_snapshot_file_is_reported(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        with pytest.raises(IsADirectoryError):
            await one.transport.send_snapshot(install(1), tmp_path)

        assert not two.snapshots


async def test_a_snapshot_that_its_receiver_does_not_take_is_reported_as_slow(tmp_path: Path) -> None:
    (path := tmp_path / "snapshot").write_bytes(bytes(1 << 20))
    message = InstallSnapshot(sender=1, receiver=2, term=1, snapshot=SnapshotMeta(5, 1, Membership(frozenset({1, 2}))))
    slow = asyncio.Event()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        sending = asyncio.create_task(send_snapshot(address, peer_pb2.Hello(), message, path, on_slow=slow.set))

        await eventually(slow.is_set)

    with pytest.raises(PeerError):
        await sending
