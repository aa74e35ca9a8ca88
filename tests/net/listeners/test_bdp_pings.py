"""The replies to the PINGs with which gRPC for Go measures its link."""

from __future__ import annotations

import pytest

from raftkv.net.http2 import frames
from raftkv.net.listeners import bdp_pings
from raftkv.net.listeners.bdp_pings import PAYLOAD, TRANSFER_BYTES
from raftkv.net.listeners.http2_protocol import Http2Protocol
from tests.net.listeners.test_http2_protocol import Wire, port, run_pending_callbacks
from tests.support import eventually


@pytest.fixture(autouse=True)
def endless_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bdp_pings, "PAUSE_S", 3600.0)


async def after_pings(count: int, payload: bytes = PAYLOAD) -> tuple[Http2Protocol, Wire]:
    wire = Wire()
    protocol = port(wire)
    protocol.data_received(frames.frame(frames.PING, 0, 0, payload) * count)
    await run_pending_callbacks()
    return protocol, wire


def replies(wire: Wire, payload: bytes = PAYLOAD) -> int:
    return wire.said.count(frames.frame(frames.PING, frames.ACK, 0, payload))


@pytest.mark.parametrize(("count", "answered"), [(1, 1), (2, 1), (5, 4)])
async def test_the_first_bdp_ping_is_answered_at_once_and_at_most_one_waits(count: int, answered: int) -> None:
    _, wire = await after_pings(count)

    assert replies(wire) == answered


@pytest.mark.parametrize("payload", [bytes(8), b"anybody?", (1234).to_bytes(8)], ids=["keepalive", "raftkv", "other"])
async def test_other_pings_are_answered_at_once_while_a_reply_waits(payload: bytes) -> None:
    protocol, wire = await after_pings(2)

    protocol.data_received(frames.frame(frames.PING, 0, 0, payload) * 2)
    await run_pending_callbacks()

    assert (replies(wire, payload), replies(wire)) == (2, 1)


async def test_a_waiting_reply_is_sent_after_the_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bdp_pings, "PAUSE_S", 0.02)

    _, wire = await after_pings(2)

    await eventually(lambda: replies(wire) == 2)


async def test_a_transfer_gets_its_replies_at_once_but_not_within_a_frame() -> None:
    protocol, wire = await after_pings(2)

    protocol.connection.write(bytes(TRANSFER_BYTES))
    protocol.flush()
    protocol.connection.write(b"rest of the frame")
    await run_pending_callbacks()
    assert wire.said.endswith(b"rest of the frame" + frames.frame(frames.PING, frames.ACK, 0, PAYLOAD))

    protocol.connection.write_last(bytes(TRANSFER_BYTES))
    protocol.data_received(frames.frame(frames.PING, 0, 0, PAYLOAD))
    await run_pending_callbacks()
    assert replies(wire) == 3


async def test_no_reply_waits_while_the_client_does_not_read() -> None:
    protocol, wire = await after_pings(1)

    protocol.pause_writing()
    protocol.data_received(frames.frame(frames.PING, 0, 0, PAYLOAD))
    await run_pending_callbacks()

    assert replies(wire) == 2
