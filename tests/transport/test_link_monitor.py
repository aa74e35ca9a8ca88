"""Large messages: they travel in pieces, heartbeats overtake them, and both nodes learn of their progress.

A link is *short* if its round trip is small.
"""

from __future__ import annotations

from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.errors import PeerError
from raftkv.pb import peer_pb2
from raftkv.transport import link, link_monitor
from raftkv.transport.events import RoundTripMeasured
from raftkv.transport.link import FrameAssembler
from raftkv.transport.link_monitor import SLOW_AFTER_REPORTS, SLOW_ROUND_TRIP_S, LinkMonitor
from tests.support import eventually
from tests.transport.test_transport import append, connected, heartbeat, peers


class SteppedLoop:
    """A clock and timers that the test advances."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.scheduled = []

    def time(self) -> float:
        return self.now_s

    def call_later(self, _delay_s, callback) -> None:
        self.scheduled.append(callback)


async def test_a_heartbeat_overtakes_a_large_entry_that_is_being_sent(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        one.transport.send([append(1, 4 << 20)])
        one.transport.send([heartbeat(1, 2, 7)])

        await eventually(lambda: len(two.received) == 2)
        assert two.received == [heartbeat(1, 2, 7), append(1, 4 << 20)]


async def test_both_nodes_learn_that_a_message_arrives_slowly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link_monitor, "PROGRESS_EVERY_S", 0.0)
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        one.transport.send([append(1, (SLOW_AFTER_REPORTS + 2) * link.PIECE_BYTES)])

        await eventually(lambda: one.progress and two.progress)
        await eventually(lambda: all(max(peer.round_trips_s, default=0) >= SLOW_ROUND_TRIP_S for peer in (one, two)))


@pytest.mark.parametrize(
    ("pings_ms", "is_short"),
    [([], False), ([0.3], True), ([4, 0.3, *[3] * 8], True), ([2.2] * 9, False), ([0.3, *[20] * 8], False)],
    ids=["unmeasured", "fast", "busy peer", "other zone", "new route"],
)
def test_a_link_is_short_after_a_fast_ping_unless_later_ones_stay_slow(monkeypatch, pings_ms, is_short) -> None:
    loop, events = SteppedLoop(), [RoundTripMeasured(2, 0.0)]
    monkeypatch.setattr(link_monitor.asyncio, "get_running_loop", lambda: loop)
    monitor = LinkMonitor(2, SimpleNamespace(socket=None, ended=Future(), send=lambda _: None), events.append)
    monitor.start()

    for ping_ms in pings_ms:
        loop.now_s += ping_ms / 1000
        monitor.receive(peer_pb2.Frame(pong=True))
        loop.scheduled.pop()()

    assert events[-1].is_short == is_short


def test_pieces_beyond_the_size_of_a_message_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "MESSAGE_BYTES_MAX", 10)
    pieces = FrameAssembler()
    pieces.add(bytes(10), is_last=False)

    with pytest.raises(PeerError, match="more than 10 bytes"):
        pieces.add(b"x", is_last=False)
