"""Connects to peers, accepts their connections, checks their identity, and reconnects after a failure.

A peer's `claim` is the summary of its log, which shows whether it has the same *history* (`raftkv.lineage`). Its
`profile` has its limits, flags and clock, and its `run_id` identifies its process. `peer.proto` describes all fields of
a `Frame`. A *clone* is a second process with a member's data (`clones`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from functools import partial
from typing import Any, Final, NoReturn

from google.protobuf.message import DecodeError

from raftkv import wire
from raftkv.errors import PeerDataError, PeerDiverged, PeerError
from raftkv.net.hindrance import ErrorWithKind, FailureKind
from raftkv.net.listeners.served import Port
from raftkv.pb import peer_pb2
from raftkv.raft.messages import Message
from raftkv.raft.types import NodeId
from raftkv.system.log_once import LogOnce
from raftkv.transport.clones import CloneCheck
from raftkv.transport.dead_path import watch_path
from raftkv.transport.dialing import DIAL_WAIT_S, ClientContext, dial
from raftkv.transport.events import (
    DataRefused,
    PeerCondition,
    PeerConnected,
    PeerDead,
    PeerLoad,
    PeerLost,
    Received,
    TooOld,
    TransportEvent,
)
from raftkv.transport.failure_detection import has_died
from raftkv.transport.handshake import Handshake, UnsupportedRelease
from raftkv.transport.link import FrameAssembler, PeerLink
from raftkv.transport.link_monitor import LinkMonitor
from raftkv.transport.packed import packed_in, unpack
from raftkv.transport.peer_stream import CLOSED, NotConnected, PeerStream, StreamRefused

log = logging.getLogger("raftkv.transport")

DIALS_APART_S: Final = 0.05
"""Minimum delay between two attempts to connect to the same peer."""
REDIAL_S: Final = 0.05
REDIAL_MAX_S: Final = 0.5
REFUSED_REDIAL_S: Final = 1.0
"""Delay after a peer has refused this node. It is long, because the reason rarely changes soon."""
HELLO_WAIT_S: Final = 2.0
KEEPALIVE_S: Final = 2.0
"""A peer that is silent for this long gets a ping. If it stays silent for as long again, its connection is closed. TCP
alone would notice a dead connection only after minutes.
"""


class Streams:
    """Opens and accepts the streams between this node and its peers.

    Args:
        links: the link to each peer, by member ID. Peers can be added and removed at any time.
        removed: returns the IDs of the members that were removed from the cluster.
        log_once: limits log lines about refused peers.
        report: called with every event.
        on_dead: called when the process of a peer has ended.
        start: starts a background task.
        dial_wait_s: timeout for opening a connection.
        profile: returns this member's profile, which is sent with each log summary.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        links: Mapping[NodeId, PeerLink],
        removed: Callable[[], Collection[NodeId]],
        handshake: Handshake,
        log_once: LogOnce,
        report: Callable[[TransportEvent], None],
        on_dead: Callable[[PeerLink], None],
        start: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]],
        tls: ClientContext | None = None,
        dial_wait_s: float = DIAL_WAIT_S,
        profile: Callable[[], peer_pb2.Profile | None] = lambda: None,
    ) -> None:
        self._node_id = node_id
        self._links = links
        self._removed = removed
        self._handshake = handshake
        self._histories = handshake.histories
        self._clones = CloneCheck(handshake.histories, tls)
        self._calling_back: set[NodeId] = set()
        self._log_once = log_once
        self._report = report
        self._on_dead = on_dead
        self._start = start
        self._tls = tls
        self._profile = profile
        self._dial_wait_s = dial_wait_s
        self._redial_signal: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Resolved by `redial_now`."""

    # Connecting -------------------------------------------------------------------------------------------------------

    async def keep_dialing(self, link: PeerLink) -> None:
        """Keep a stream to a peer open until `link` is removed or replaced."""
        wait_s = REDIAL_S
        said = ""
        while self._links.get(link.node) is link:
            if link.stream is not None:  # The peer has opened it.
                await asyncio.wait([link.stream.ended])
            redial = self._redial_signal
            try:
                await self._dial(link)
                wait_s, said = REDIAL_S, ""
                continue
            except PeerError as error:
                reason = str(error)
                hindrance = error.hindrance if isinstance(error, ErrorWithKind) else FailureKind.REJECTED
                wait_s = min(2 * wait_s, REDIAL_MAX_S) if isinstance(error, NotConnected) else REFUSED_REDIAL_S
                if isinstance(error, UnsupportedRelease):
                    self._log_once(log, f"refused {link.name} at {link.address}", reason)
                elif isinstance(error, StreamRefused) and reason != said:
                    log.warning("%s at %s refuses us: %s", link.name, link.address, reason)
                    said = reason
            if not link.is_connected:
                link.error, link.hindrance = reason, hindrance
                link.try_other_address()
            await asyncio.sleep(min(wait_s, DIALS_APART_S))
            await asyncio.wait([redial], timeout=max(0.0, wait_s - DIALS_APART_S))

    def redial_now(self) -> None:
        """Retry all unreachable peers at once, because a member has sent a request and might have just started."""
        redial, self._redial_signal = self._redial_signal, asyncio.get_running_loop().create_future()
        redial.set_result(None)

    async def _dial(self, link: PeerLink) -> None:
        """Open a single stream to the peer, and return when the stream has ended."""
        stream = await dial(link.address, tls=self._tls, wait_s=self._dial_wait_s)
        try:
            stream.send(peer_pb2.Frame(hello=self._handshake.hello(link.node)).SerializeToString())
            # `asyncio.wait_for` is not used here, because it can ignore a cancellation in Python 3.11.
            async with asyncio.timeout(stream.extended(HELLO_WAIT_S)):
                first = _frame_of(await stream.receive())
            if first.data_refused or first.removed or first.diverged:
                self._report_refusal(link, first)
            self._handshake.check(first.hello, known=self._links, expected=link.node)
            try:
                await self._handshake.record_identity(first.hello)
            except (PeerDataError, PeerDiverged) as error:
                self._log_once(log, f"refused {link.name} at {link.address}", str(error))
                stream.send(self._handshake.refusal(error))
                if isinstance(error, PeerDiverged) and link.is_verified:
                    self._histories.diverged(link.node, first.hello.claim, str(error))
                # Wait a moment before the connection is closed, so that the peer can receive the refusal.
                await asyncio.wait([stream.ended], timeout=HELLO_WAIT_S)
                raise
            if self._node_id < link.node or not link.is_connected:  # Of two streams, that of the smaller ID stays.
                await self._run(link, stream, first.hello)
        except TimeoutError:
            raise NotConnected("no Hello was received").because(FailureKind.SILENCE) from None
        finally:
            stream.close()

    # Accepting --------------------------------------------------------------------------------------------------------

    def accept(self, port: Port, number: int) -> PeerStream:
        """Accept a stream from a peer."""
        port.write_at_once()
        stream = PeerStream(port.connection, number, is_incoming=True)
        stream.socket, stream.abort_connection = port.socket, port.abort
        stream.task = self._start(self._check_and_run(stream, port.name), f"raftkv-peer-{port.name}")
        return stream

    async def _check_and_run(self, stream: PeerStream, caller: str) -> None:
        try:
            async with asyncio.timeout(stream.extended(HELLO_WAIT_S)):
                first = _frame_of(await stream.receive())
        except TimeoutError:
            stream.refuse("no Hello was received")
            return
        except PeerError as error:
            log.debug("%s sent an unreadable first message: %s", caller, error)
            stream.refuse(str(error))
            return
        try:
            await self.check_caller(first.hello, is_stream=True)
        except PeerError as error:
            if isinstance(error, PeerDataError | PeerDiverged):
                stream.send(self._handshake.refusal(error))
                if isinstance(error, PeerDiverged):
                    self._verify_divergence(first.hello, str(error))
            elif self._handshake.is_of_cluster(first.hello) and first.hello.sender in self._removed():
                stream.send(peer_pb2.Frame(removed=True, claim=self._histories.summary()).SerializeToString())
            if not self._is_late_call_back(first.hello):
                self._log_once(log, f"refused a peer from {caller}", str(error))
            stream.refuse(str(error))
            return
        if stream.ended.done():  # The caller has timed out, and might have opened another stream.
            return
        link = self._links[first.hello.sender]
        stream.send(peer_pb2.Frame(hello=self._handshake.hello(link.node)).SerializeToString())
        await self._run(link, stream, first.hello)

    def _is_late_call_back(self, hello: peer_pb2.Hello) -> bool:
        """Whether the caller's stream has crossed the one that this node opened to the same process."""
        link = self._links.get(hello.sender)
        return link is not None and link.node > self._node_id and link.is_connected and hello.run_id == link.run_id

    async def check_caller(self, hello: peer_pb2.Hello, *, is_stream: bool = False) -> None:
        """Check a caller, and record its data. Raises PeerError if it is refused."""
        self._handshake.check(hello, known=self._links)
        link = self._links[hello.sender]
        replaces_call_back = link.node < self._node_id and link.stream is not None and not link.stream.is_incoming
        await self._clones.check(link, hello, is_stream=is_stream and not replaces_call_back)
        await self._handshake.record_identity(hello)
        # Check the peer again, because members might have been added or removed since the first check.
        self._handshake.check(hello, known=self._links)

    def _verify_divergence(self, hello: peer_pb2.Hello, why: str) -> None:
        """Handle a caller that has another history. If it is certainly the member that it claims to be, report the
        divergence. Otherwise, repeat the handshake at that member's address, because anybody could have used the
        member's ID to stop this node.
        """
        link = self._links.get(hello.sender)
        if link is None or not link.is_verified:
            return
        if self._histories.is_known(hello):
            self._histories.diverged(link.node, hello.claim, why)
        else:
            self.call_back(link, 0.0)

    def call_back(self, link: PeerLink, after_s: float) -> None:
        """Open a stream to a peer with a smaller ID, unless that peer opens one within `after_s`."""
        if self._node_id > link.node and not link.is_connected and link.node not in self._calling_back:
            self._calling_back.add(link.node)
            self._start(self._call_back(link, after_s), f"raftkv-call-back-{link.name}")

    async def _call_back(self, link: PeerLink, after_s: float) -> None:
        try:
            await asyncio.sleep(after_s)
            if not link.is_connected and self._links.get(link.node) is link:
                await self._dial(link)
        except PeerError as error:
            log.debug("%s was called back: %s", link.name, error)
        finally:
            self._calling_back.discard(link.node)

    # Both sides -------------------------------------------------------------------------------------------------------

    async def _run(self, link: PeerLink, stream: PeerStream, hello: peer_pb2.Hello) -> None:
        """Send and receive messages until the stream ends, and then report an event to the node."""
        reason = CLOSED
        monitor = LinkMonitor(link.node, stream, self._report)
        link.attach(stream, monitor)
        has_restarted = bool(link.run_id) and link.run_id != hello.run_id
        link.run_id = hello.run_id
        link.version_known = hello.cluster_version_highest
        link.json_urls = hello.json_urls
        link.zone = hello.zone
        link.summary = hello.claim
        self.announce([link])  # The logs might have changed during the handshake.
        self._report(PeerConnected(link.node, has_restarted))
        log.debug("connected with %s", link.name)
        try:
            monitor.start()
            watch_path(stream)
            stream.start_receiving(
                partial(self._receive, link, stream, monitor, FrameAssembler()), link.flush, monitor.arriving
            )
            while not stream.ended.done():
                await self._watch(link, stream, KEEPALIVE_S + 2 * monitor.round_trip_s)
            reason = stream.ended.result()
        finally:
            monitor.stop()
            if link.detach(stream, reason):
                self._report_loss(link, reason, monitor.round_trip_s)

    def announce(self, links: Iterable[PeerLink]) -> None:
        """Send this member's log summary to these peers. If a peer's last log summary conflicts with
        this member's log, close its stream instead.
        """
        frame = peer_pb2.Frame(
            claim=self._histories.summary(is_short=True), profile=self._profile()
        ).SerializeToString()
        for link in links:
            if link.stream is not None and self._compare(link, link.stream):
                link.stream.send(frame)

    def _compare(self, link: PeerLink, stream: PeerStream) -> bool:
        """Compare the peer's last log summary with this member's log, and return whether they are compatible.

        If they are, report this to `Histories`. If not, close the stream. The next handshake then compares the complete
        lineages, and decides which member must stop.
        """
        assert link.summary is not None, f"{link.name} is connected without a handshake"
        if why := self._histories.conflict(link.summary):
            log.warning("closing the stream with %s: %s", link.name, why)
            stream.close(why)
            return False
        self._histories.accepted(link.node, link.summary)
        return True

    async def _watch(self, link: PeerLink, stream: PeerStream, silence_s: float) -> None:
        """Ping the peer if it is silent for `silence_s`, and close the stream if it does not respond."""
        signs = stream.connection.signs_of_life
        await asyncio.wait([stream.ended], timeout=silence_s)
        if stream.ended.done() or stream.connection.signs_of_life != signs:
            return
        stream.ping()
        await asyncio.wait([stream.ended], timeout=silence_s)
        if not stream.ended.done() and stream.connection.signs_of_life == signs:
            log.debug("%s does not respond to a ping", link.name)
            stream.close("no response to a ping")

    def _receive(
        self, link: PeerLink, stream: PeerStream, monitor: LinkMonitor, pieces: FrameAssembler, data: bytes
    ) -> None:
        try:
            if packed := packed_in(data):
                messages = [unpack(packed, link.node, self._node_id)]
            else:
                frame = _frame_of(data)
                if piece := frame.piece:
                    frame = _frame_of(pieces.add(piece, is_last=frame.is_last_piece) or b"")
                monitor.receive(frame)
                messages = self._decode(link, stream, frame)
        except PeerError as error:
            log.warning("closing the stream with %s: %s", link.name, error)
            stream.close(str(error))
            return
        if pieces.size_bytes:
            monitor.arriving()
        else:
            monitor.arrived()
        if messages:
            self._report(Received(messages))

    def _decode(self, link: PeerLink, stream: PeerStream, frame: peer_pb2.Frame) -> list[Message]:
        """Decode the messages in a protobuf frame. Raises PeerError."""
        if frame.data_refused or frame.removed or frame.diverged:
            self._report_refusal(link, frame)
        if frame.HasField("claim"):
            link.summary = frame.claim
            if not self._compare(link, stream):
                return []
        if frame.HasField("profile"):
            link.profile, link.profile_at = frame.profile, asyncio.get_running_loop().time()
        if frame.HasField("condition"):
            its = frame.condition
            self._report(
                PeerCondition(link.node, its.term, its.commit_index, its.wait_s, its.objects, its.speed, its.is_chosen)
            )
        if frame.HasField("load"):
            load = frame.load
            backlog_s, applying_s = load.backlog_ms / 1000, load.applying_ms / 1000
            strain = load.strain_percent / 100
            self._report(PeerLoad(link.node, backlog_s, strain, load.member, applying_s, load.is_handing_over))
        messages = []
        for pb in frame.messages:
            message = wire.decode_message(pb)
            if message.sender != link.node or message.receiver != self._node_id:
                raise PeerError(f"a message from {message.sender:x} to {message.receiver:x} does not belong here")
            messages.append(message)
        if packed := frame.packed:
            messages.append(unpack(packed, link.node, self._node_id))
        return messages

    def _report_refusal(self, link: PeerLink, frame: peer_pb2.Frame) -> NoReturn:
        """Report that the peer refuses this node, and raise PeerError."""
        if not link.is_verified:
            raise PeerError("an unverified peer refuses this member")
        if frame.diverged:
            self._histories.diverged(link.node, frame.claim, frame.diverged)
            raise PeerDiverged(frame.diverged)
        if frame.data_refused:
            why = f"{link.name} refuses this member: {frame.data_refused}"
            if frame.too_old or self._histories.refused(link.node, why):
                self._report(TooOld(why) if frame.too_old else DataRefused(why))
            raise PeerError(frame.data_refused)
        if (removed := self._histories.removal(link.name, frame.claim)) is not None:
            self._report(removed)
        raise PeerError("this member was removed from the cluster")

    def _report_loss(self, link: PeerLink, reason: str, round_trip_s: float) -> None:
        log.debug("lost %s: %s", link.name, reason)
        self._report(PeerLost(link.node, reason))
        # If the link was removed, this node is stopping or the peer has left the cluster, so the peer is not checked.
        if self._links.get(link.node) is link:
            self._start(self._check_if_dead(link, round_trip_s), f"raftkv-evidence-{link.name}")

    async def _check_if_dead(self, link: PeerLink, round_trip_s: float) -> None:
        """Report `PeerDead` if the peer refuses new connections."""
        if await has_died(
            lambda: ({link.address, *link.peer.dials}, link.peer.clients), lambda: link.is_connected, round_trip_s
        ):
            log.info("%s is dead: its stream broke and it refuses connections", link.name)
            self._report(PeerDead(link.node, "it refuses connections"))
            self._on_dead(link)


def _frame_of(data: bytes) -> peer_pb2.Frame:
    """Parse a frame. Raises PeerError."""
    try:
        return peer_pb2.Frame.FromString(data)
    except DecodeError:
        raise PeerError("malformed frame") from None
