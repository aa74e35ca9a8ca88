"""Large messages: they travel in pieces, heartbeats overtake them, and both nodes learn of their progress."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.errors import PeerError
from raftkv.transport import link, pace
from raftkv.transport.link import Pieces
from raftkv.transport.pace import SLOW_AFTER_REPORTS, SLOW_ROUND_TRIP_S
from tests.support import eventually
from tests.transport.test_transport import append, connected, heartbeat, peers


async def test_a_heartbeat_overtakes_a_large_entry_that_is_being_sent(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        one.transport.send([append(1, 4 << 20)])
        one.transport.send([heartbeat(1, 2, 7)])

        await eventually(lambda: len(two.received) == 2)
        assert two.received == [heartbeat(1, 2, 7), append(1, 4 << 20)]


async def test_both_nodes_learn_that_a_message_arrives_slowly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pace, "PROGRESS_EVERY_S", 0.0)
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        one.transport.send([append(1, (SLOW_AFTER_REPORTS + 2) * link.PIECE_BYTES)])

        await eventually(lambda: one.progress and two.progress)
        await eventually(lambda: all(max(peer.round_trips_s, default=0) >= SLOW_ROUND_TRIP_S for peer in (one, two)))


def test_pieces_beyond_the_size_of_a_message_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "MESSAGE_BYTES_MAX", 10)
    pieces = Pieces()
    pieces.add(bytes(10), is_last=False)

    with pytest.raises(PeerError, match="more than 10 bytes"):
        pieces.add(b"x", is_last=False)
