"""Limits, flow control and the end of a connection, as a client sees them. `test_rules.py` covers errors."""

from __future__ import annotations

import sys
from typing import Any

import hpack
import pytest
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, PingFrame, RstStreamFrame, SettingsFrame, WindowUpdateFrame

from raftkv.net.http2 import ErrorCode, Http2Error, Limits
from raftkv.net.http2.connection import REPLIES_UNREAD_MAX
from tests.net.http2.raw_frames import BLOCK, WHOLE, Peer, data, headers, raw

# Errors on one stream


def test_a_malformed_request_leaves_the_header_table_intact() -> None:
    """Its header fields must still enter the table, because later blocks refer to them."""
    peer, encoder = Peer(), hpack.Encoder()
    rest = [(":scheme", "http"), ("name", "remembered")]
    malformed, good = (encoder.encode([(":method", "GET"), (":path", path), *rest]) for path in ("none", "/"))

    (reset,) = peer.say(headers(1, WHOLE, malformed), headers(3, WHOLE, good))

    assert (type(reset), reset.stream_id, reset.error_code) == (RstStreamFrame, 1, ErrorCode.PROTOCOL_ERROR)
    assert (b"name", b"remembered") in peer.server.requests[3].fields


def test_http2_streams_over_the_limit_are_refused() -> None:
    peer = Peer()

    (reset,) = peer.say(*(headers(number) for number in range(1, 13, 2)))
    assert (type(reset), reset.stream_id, reset.error_code) == (RstStreamFrame, 11, ErrorCode.REFUSED_STREAM)

    peer.say(RstStreamFrame(1, 8), headers(13))
    assert list(peer.server.requests) == [1, 3, 5, 7, 9, 13]


def test_an_early_http2_response_stops_the_request_body() -> None:
    peer = Peer()
    peer.say(headers(1), data(1))

    peer.server.answer(1)

    *_, trailers, reset = peer.received()
    assert "END_STREAM" in trailers.flags
    assert (type(reset), reset.error_code) == (RstStreamFrame, ErrorCode.NO_ERROR)
    assert peer.say(data(1, 10)) == []


# Slow clients


def test_an_unread_http2_body_gets_no_larger_window() -> None:
    peer = Peer()

    received = peer.say(headers(1), data(1, 60_000), data(1, 10_000))
    assert [frame.stream_id for frame in received] == [0], "the others on the connection go on"

    peer.server.requests[1].taken(70_000)
    (more,) = peer.received()
    assert (more.stream_id, more.window_increment) == (1, 70_000)


@pytest.mark.long
def test_a_client_that_pings_and_never_reads_is_disconnected() -> None:
    peer = Peer()
    peer.server.connection.pause()

    for _ in range(REPLIES_UNREAD_MAX):
        peer.say(PingFrame(0, bytes(8)))
    with pytest.raises(Http2Error) as caught:
        peer.say(PingFrame(0, bytes(8)))

    assert caught.value.code == ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.long
def test_a_client_that_reads_may_ping_without_limit() -> None:
    peer = Peer()

    for _ in range(3):
        peer.server.connection.pause()
        for _ in range(REPLIES_UNREAD_MAX):
            assert len(peer.say(PingFrame(0, bytes(8)))) == 1
        peer.server.connection.resume()


def test_http2_responses_wait_until_the_socket_is_writable() -> None:
    """At most as many refusals can wait as there may be streams."""
    peer = Peer()
    server = peer.server
    server.connection.pause()

    for number in (1, 3, 5, 7, 9):
        peer.say(headers(number, WHOLE))
        server.connection.end(server.requests[number], BLOCK)
        server.connection.end(server.requests[number], b"another end")
    assert peer.received() == []
    assert [frame.error_code for frame in peer.say(headers(11, WHOLE))] == [ErrorCode.REFUSED_STREAM]

    server.connection.resume()
    assert [(frame.stream_id, frame.data) for frame in peer.received()] == [(n, BLOCK) for n in (1, 3, 5, 7, 9)]
    assert not server.connection.streams


def test_one_slow_http2_stream_does_not_block_the_others() -> None:
    peer = Peer()
    peer.say(SettingsFrame(0, {4: 10}), headers(1, WHOLE), headers(3, WHOLE), WindowUpdateFrame(3, 1_000))

    peer.server.answer(1, bytes(500))
    peer.server.answer(3, bytes(500))

    sent = {
        number: sum(len(f.data) for f in peer_data) for number, peer_data in data_by_stream(peer.received()).items()
    }
    assert sent == {1: 10, 3: 500}
    assert list(peer.server.connection.streams) == [1]


def test_a_window_update_before_an_invalid_frame_is_used() -> None:
    peer = Peer()
    peer.say(SettingsFrame(0, {4: 0}), headers(1, WHOLE))
    peer.server.answer(1, b"body")
    peer.received()

    with pytest.raises(Http2Error):
        peer.say(SettingsFrame(0, {4: 10}).serialize() + raw(6, 0, bytes(7)))

    _, body, trailers, goaway = peer.received()
    assert (body.data, trailers.stream_id) == (b"body", 1)
    assert isinstance(goaway, GoAwayFrame)


@pytest.mark.long
@pytest.mark.parametrize(
    "grant", [WindowUpdateFrame(0, 1), SettingsFrame(0, {4: 1}), SettingsFrame(0, {4: 0, 5: 1 << 14})]
)
def test_small_window_updates_do_not_visit_every_waiting_stream(grant: Frame) -> None:
    """Otherwise a client that opens its window byte by byte could block the event loop."""
    peer = Peer(Limits())
    peer.say(SettingsFrame(0, {4: 0}), b"".join(headers(2 * n + 1, WHOLE).serialize() for n in range(1_000)))
    for number in peer.server.requests:
        peer.server.answer(number, b"body")
    looked_at = 0

    def count(_frame: Any, event: str, _argument: Any) -> None:
        nonlocal looked_at
        looked_at += event == "call"

    sys.setprofile(count)
    try:
        peer.server.connection.receive(grant.serialize() * 1_000)
    finally:
        sys.setprofile(None)

    assert looked_at < 50_000  # A few calls for each stream, and for each frame.


def data_by_stream(received: list[Any]) -> dict[int, list[DataFrame]]:
    found: dict[int, list[DataFrame]] = {}
    for frame in received:
        if isinstance(frame, DataFrame):
            found.setdefault(frame.stream_id, []).append(frame)
    return found


# The end


def test_a_graceful_http2_shutdown_loses_no_request() -> None:
    """Requests sent before the client received the GOAWAY are served. Later ones are refused and can safely be sent
    elsewhere.
    """
    peer = Peer()
    server = peer.server
    peer.say(headers(1, WHOLE))

    server.connection.send_goaway()
    first, ping = peer.received()
    assert (type(first), first.last_stream_id) == (GoAwayFrame, 2**31 - 1)
    peer.say(headers(3, WHOLE))
    (last,) = peer.say(PingFrame(0, ping.opaque_data, flags=["ACK"]))
    assert (last.last_stream_id, last.error_code) == (3, ErrorCode.NO_ERROR)
    (refused,) = peer.say(headers(5, WHOLE))
    assert (refused.stream_id, refused.error_code) == (5, ErrorCode.REFUSED_STREAM)

    server.answer(1)
    server.answer(3)
    *responses, last_ping = peer.received()
    assert {frame.stream_id for frame in responses} == {1, 3}
    assert not server.is_done
    peer.say(PingFrame(0, last_ping.opaque_data, flags=["ACK"]))
    assert server.is_done


def test_a_graceful_http2_shutdown_of_an_idle_connection_ends() -> None:
    peer = Peer()
    peer.server.connection.send_goaway()
    _, ping = peer.received()
    _, ping = peer.say(PingFrame(0, ping.opaque_data, flags=["ACK"]))
    assert not peer.server.is_done

    peer.say(PingFrame(0, ping.opaque_data, flags=["ACK"]))

    assert peer.server.is_done


@pytest.mark.long
def test_a_lost_http2_connection_ends_its_streams() -> None:
    peer = Peer()
    peer.say(headers(1), headers(3, WHOLE))

    peer.server.connection.lost()

    assert all(request.is_lost for request in peer.server.requests.values())
    peer.server.connection.send(peer.server.requests[1], b"to nobody")
    assert peer.received() == []
