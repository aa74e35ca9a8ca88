"""The rules of HTTP/2, one row each: the frames that break the rule, and the error that the RFC requires.

The keys begin with the section of RFC 9113, or of RFC 7541 for header compression.
"""

from __future__ import annotations

import hpack
import pytest
from hyperframe.frame import (
    ContinuationFrame,
    Frame,
    GoAwayFrame,
    PingFrame,
    PriorityFrame,
    PushPromiseFrame,
    RstStreamFrame,
    SettingsFrame,
    WindowUpdateFrame,
)

from raftkv.net.http2 import Http2Error
from raftkv.net.http2.connection import CONTINUATIONS_MAX
from raftkv.net.http2.errors import ErrorCode
from raftkv.net.http2.frames import PREFACE
from tests.net.http2.asking import ASK, Client, Question
from tests.net.http2.raw_frames import BLOCK, WHOLE, Peer, RawServer, block, data, frames_of, headers, raw, setting
from tests.net.http2.serving import Server

Case = tuple[list[Frame | bytes], ErrorCode]

SETTINGS = SettingsFrame(0).serialize()
REQUEST = {":method": "POST", ":scheme": "http", ":path": "/", ":authority": "x"}
ANSWER = headers(1, data=block((":status", "200")))
BOTH: dict[str, Case] = {
    "4.2 a frame above the size that was allowed": ([raw(0, 1, bytes((1 << 16) + 1))], ErrorCode.FRAME_SIZE_ERROR),
    "4.2 a frame above the size, of which only the beginning has arrived": (
        [raw(0, 1, bytes((1 << 16) + 1))[:100]],
        ErrorCode.FRAME_SIZE_ERROR,
    ),
    "4.3 a header block that cannot be decoded": ([headers(1, data=b"\x80")], ErrorCode.COMPRESSION_ERROR),
    "5.1 data on a stream that has not begun": ([data(7)], ErrorCode.PROTOCOL_ERROR),
    "5.1 data on a stream of a server": ([data(2)], ErrorCode.PROTOCOL_ERROR),
    "5.1 a reset of a stream that has not begun": ([RstStreamFrame(7, 8)], ErrorCode.PROTOCOL_ERROR),
    "5.1 a window update of a stream that has not begun": ([WindowUpdateFrame(7, 1)], ErrorCode.PROTOCOL_ERROR),
    "5.1 a window update of a stream of a server": ([WindowUpdateFrame(2, 1)], ErrorCode.PROTOCOL_ERROR),
    "5.1.1 headers on an even stream": ([headers(2)], ErrorCode.PROTOCOL_ERROR),
    "5.5 an unknown frame within a header block": ([headers(1, []), raw(77, 1)], ErrorCode.PROTOCOL_ERROR),
    "6.1 data without a stream": ([raw(0, 0, b"a")], ErrorCode.PROTOCOL_ERROR),
    "6.2 headers without a stream": ([raw(1, 0, BLOCK, 4)], ErrorCode.PROTOCOL_ERROR),
    "6.2 headers that are all padding": ([raw(1, 1, b"\xff" + BLOCK, 12)], ErrorCode.PROTOCOL_ERROR),
    "6.2 headers too short for their priority": ([raw(1, 1, bytes(4), 0x24)], ErrorCode.FRAME_SIZE_ERROR),
    "6.2 headers too short for the length of their padding": ([raw(1, 1, b"", 12)], ErrorCode.FRAME_SIZE_ERROR),
    "6.2 headers of another stream within a header block": ([headers(1, []), headers(3)], ErrorCode.PROTOCOL_ERROR),
    "6.2 PING within a header block": ([headers(1, []), PingFrame(0, bytes(8))], ErrorCode.PROTOCOL_ERROR),
    "6.3 PRIORITY without a stream": ([raw(2, 0, bytes(5))], ErrorCode.PROTOCOL_ERROR),
    "6.3 PRIORITY of 4 bytes for a stream that has not begun": ([raw(2, 7, bytes(4))], ErrorCode.FRAME_SIZE_ERROR),
    "6.4 a reset without a stream": ([raw(3, 0, bytes(4))], ErrorCode.PROTOCOL_ERROR),
    "6.4 a reset of 3 bytes": ([raw(3, 1, bytes(3))], ErrorCode.FRAME_SIZE_ERROR),
    "6.5 SETTINGS on a stream": ([raw(4, 1)], ErrorCode.PROTOCOL_ERROR),
    "6.5 SETTINGS of 5 bytes": ([raw(4, 0, bytes(5))], ErrorCode.FRAME_SIZE_ERROR),
    "6.5 an acknowledgement of SETTINGS with a payload": ([raw(4, 0, bytes(6), 1)], ErrorCode.FRAME_SIZE_ERROR),
    "6.5.2 ENABLE_PUSH above 1": ([setting(2, 2)], ErrorCode.PROTOCOL_ERROR),
    "6.5.2 INITIAL_WINDOW_SIZE above the limit": ([setting(4, 2**31)], ErrorCode.FLOW_CONTROL_ERROR),
    "6.5.2 MAX_FRAME_SIZE below the limit": ([setting(5, 16_383)], ErrorCode.PROTOCOL_ERROR),
    "6.5.2 MAX_FRAME_SIZE above the limit": ([setting(5, 2**24)], ErrorCode.PROTOCOL_ERROR),
    "6.6 PUSH_PROMISE though push is not enabled": (
        [PushPromiseFrame(1, 2, BLOCK, flags=["END_HEADERS"])],
        ErrorCode.PROTOCOL_ERROR,
    ),
    "6.7 PING on a stream": ([raw(6, 1, bytes(8))], ErrorCode.PROTOCOL_ERROR),
    "6.7 PING of 7 bytes": ([raw(6, 0, bytes(7))], ErrorCode.FRAME_SIZE_ERROR),
    "6.8 GOAWAY on a stream": ([raw(7, 1, bytes(8))], ErrorCode.PROTOCOL_ERROR),
    "6.8 GOAWAY of 7 bytes": ([raw(7, 0, bytes(7))], ErrorCode.FRAME_SIZE_ERROR),
    "6.9 a window update of 5 bytes": ([raw(8, 0, bytes(5))], ErrorCode.FRAME_SIZE_ERROR),
    "6.9 a window update of the connection by 0": ([raw(8, 0, bytes(4))], ErrorCode.PROTOCOL_ERROR),
    "6.9.1 a connection's window above the limit": (
        [WindowUpdateFrame(0, 2**31 - 1)],
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "6.10 CONTINUATION without HEADERS": ([ContinuationFrame(1, BLOCK)], ErrorCode.PROTOCOL_ERROR),
    "6.10 CONTINUATION on another stream": ([headers(1, []), ContinuationFrame(3, b"")], ErrorCode.PROTOCOL_ERROR),
    "10.5 a header block of endless empty frames": (
        [headers(1, []), *[ContinuationFrame(1, b"")] * CONTINUATIONS_MAX],
        ErrorCode.ENHANCE_YOUR_CALM,
    ),
    "10.5.1 a header block without end": (
        [headers(1, []), *[ContinuationFrame(1, bytes(1_000))] * 5],
        ErrorCode.ENHANCE_YOUR_CALM,
    ),
    "10.5.1 a header block that is too long": (
        [headers(1, data=BLOCK + b"\0\1n\x7f\x81\x1e" + bytes(4_000))],
        ErrorCode.ENHANCE_YOUR_CALM,
    ),
    "RFC 7541 2.3.3 an index beyond both tables": ([headers(1, data=b"\xff\x00")], ErrorCode.COMPRESSION_ERROR),
    "RFC 7541 5.2 a Huffman code with wrong padding": (
        [headers(1, data=b"\x04\x81\x1c")],
        ErrorCode.COMPRESSION_ERROR,
    ),
    "RFC 7541 6.3 a table above the size that was allowed": (
        [headers(1, data=b"\x3f\xe2\x1f" + BLOCK)],
        ErrorCode.COMPRESSION_ERROR,
    ),
}
"""Errors of a client or a server that end the connection."""

OF_CLIENTS: dict[str, Case] = {
    "5.1 headers after the end of a stream": (
        [headers(1, WHOLE), RstStreamFrame(1, 8), headers(1, WHOLE)],
        ErrorCode.STREAM_CLOSED,
    ),
    "5.1.1 a stream number that was passed over": ([headers(5), headers(3)], ErrorCode.PROTOCOL_ERROR),
    "6.9.2 INITIAL_WINDOW_SIZE that widens a stream's window beyond the limit": (
        [headers(1), WindowUpdateFrame(1, 2**31 - 1 - 65_535), SettingsFrame(0, {4: 65_536})],
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "6.9.1 more data than a stream's window": (
        [headers(1), data(1, 60_000), data(1, 60_000)],
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
}
OF_SERVERS: dict[str, Case] = {
    "5.1 an answer on a stream that has not begun": ([headers(3)], ErrorCode.PROTOCOL_ERROR),
    "6.5.2 ENABLE_PUSH from a server": ([SettingsFrame(0, {2: 1})], ErrorCode.PROTOCOL_ERROR),
}


@pytest.mark.parametrize("rule", {**BOTH, **OF_CLIENTS})
def test_an_invalid_frame_of_a_client_ends_the_http2_connection(rule: str) -> None:
    frames, code = {**BOTH, **OF_CLIENTS}[rule]
    peer = Peer()

    with pytest.raises(Http2Error) as caught:
        peer.say(*frames)

    last = peer.received()[-1]
    assert (type(last), last.error_code, caught.value.code) == (GoAwayFrame, code, code)


@pytest.mark.parametrize("rule", {**BOTH, **OF_SERVERS})
def test_an_invalid_frame_of_a_server_ends_the_http2_connection(rule: str) -> None:
    frames, code = {**BOTH, **OF_SERVERS}[rule]
    server = RawServer()

    with pytest.raises(Http2Error) as caught:
        server.say(*frames)

    last = server.received()[-1]
    assert (type(last), last.error_code, caught.value.code) == (GoAwayFrame, code, code)


@pytest.mark.parametrize(
    "beginning",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"PRI * HTTP/1",
        b"\0",
        PREFACE + PingFrame(0).serialize(),
        PREFACE + raw(4, 0, b"", 1),
    ],
    ids=["HTTP/1.1", "another PRI", "a zero", "PING first", "an acknowledgement first"],
)
def test_an_http2_connection_must_begin_with_preface_and_settings(beginning: bytes) -> None:
    """RFC 9113, section 3.4."""
    with pytest.raises(Http2Error):
        Server().connection.receive(beginning)


@pytest.mark.parametrize("beginning", [b"HTTP/1.1 400 Bad Request\r\n", PREFACE, PingFrame(0).serialize()])
def test_the_first_frame_of_an_http2_server_must_be_settings(beginning: bytes) -> None:
    with pytest.raises(Http2Error):
        Client().connection.receive(beginning)


# Mistakes in one stream


def request(**changes: str | None) -> bytes:
    """A request with these fields changed or removed."""
    fields = {**REQUEST, **{name.replace("__", ":").replace("_", "-"): value for name, value in changes.items()}}
    return block(*((name, value) for name, value in fields.items() if value is not None))


STREAM_MISTAKES: dict[str, Case] = {
    "5.1 data after the end of a stream": ([headers(1, WHOLE), data(1)], ErrorCode.STREAM_CLOSED),
    "5.1 trailers after the end of a stream": ([headers(1, WHOLE), headers(1, WHOLE)], ErrorCode.STREAM_CLOSED),
    "5.1 data after a reset": ([headers(1), RstStreamFrame(1, 8), data(1)], ErrorCode.STREAM_CLOSED),
    "5.1.2 more streams than allowed": ([headers(number) for number in range(1, 13, 2)], ErrorCode.REFUSED_STREAM),
    "6.3 PRIORITY of 4 bytes": ([headers(1), raw(2, 1, bytes(4))], ErrorCode.FRAME_SIZE_ERROR),
    "6.9 a window update of a stream by 0": ([headers(1), raw(8, 1, bytes(4))], ErrorCode.PROTOCOL_ERROR),
    "6.9.1 a stream's window above the limit": (
        [headers(1), WindowUpdateFrame(1, 2**31 - 1)],
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "8.1 trailers that do not end the stream": ([headers(1), headers(1)], ErrorCode.PROTOCOL_ERROR),
    "8.1 a pseudo-header field in trailers": (
        [headers(1), headers(1, WHOLE, block((":path", "/")))],
        ErrorCode.PROTOCOL_ERROR,
    ),
    "8.2.1 a line feed in trailers": (
        [headers(1), headers(1, WHOLE, block(("a", "b\nc")))],
        ErrorCode.PROTOCOL_ERROR,
    ),
    "8.1.1 a body longer than its content-length": (
        [headers(1, data=request(content_length="3")), data(1, 2), data(1, 2)],
        ErrorCode.PROTOCOL_ERROR,
    ),
    "8.1.1 a body shorter than its content-length": (
        [headers(1, data=request(content_length="3")), data(1, 2, ["END_STREAM"])],
        ErrorCode.PROTOCOL_ERROR,
    ),
    "8.1.1 trailers before the end of the body": (
        [headers(1, data=request(content_length="3")), data(1, 2), headers(1, WHOLE, block(("a", "b")))],
        ErrorCode.PROTOCOL_ERROR,
    ),
    "8.1.1 a content-length without a body": (
        [headers(1, WHOLE, request(content_length="3"))],
        ErrorCode.PROTOCOL_ERROR,
    ),
}
"""Errors of a client that reset its stream."""

MALFORMED_REQUESTS: dict[str, bytes] = {
    "8.1.1 a content-length that is no number": request(content_length="three"),
    "8.2 an upper-case letter in a name": request(Name="value"),
    "8.2.1 a space in a name": block(*REQUEST.items(), ("a b", "c")),
    "8.2.1 a colon in a name": block(*REQUEST.items(), ("a:b", "c")),
    "8.2.1 an empty name": block(*REQUEST.items(), ("", "c")),
    "8.2.1 a byte above 0x7f in a name": block(*REQUEST.items(), ("é", "c")),
    "8.2.1 NUL in a value": request(name="a\0b"),
    "8.2.1 a line feed in a value": request(name="a\nb"),
    "8.2.1 a carriage return in a value": request(name="a\rb"),
    "8.2.1 a line feed in the path": request(__path="/a\nb"),
    "8.2.1 a space before a value": request(name=" a"),
    "8.2.1 a tab after a value": request(name="a\t"),
    "8.2.2 connection": request(connection="close"),
    "8.2.2 proxy-connection": request(proxy_connection="keep-alive"),
    "8.2.2 keep-alive": request(keep_alive="timeout=5"),
    "8.2.2 transfer-encoding": request(transfer_encoding="chunked"),
    "8.2.2 upgrade": request(upgrade="h2c"),
    "8.2.2 te other than trailers": request(te="gzip"),
    "8.3 an unknown pseudo-header field": block(*REQUEST.items(), (":version", "2")),
    "8.3 a pseudo-header field of responses": block(*REQUEST.items(), (":status", "200")),
    "8.3 a pseudo-header field after other fields": block(("name", "value"), *REQUEST.items()),
    "8.3 a repeated pseudo-header field": block(*REQUEST.items(), (":path", "/")),
    "8.3.1 no method": request(__method=None),
    "8.3.1 no scheme": request(__scheme=None),
    "8.3.1 no path": request(__path=None),
    "8.3.1 an empty path": request(__path=""),
    "8.3.1 a path without a slash": request(__path="version"),
    "8.3.1 a user name in the authority": request(__authority="me@x"),
    "8.5 CONNECT with a path": request(__method="CONNECT"),
    "8.5 CONNECT without an authority": block((":method", "CONNECT")),
}


@pytest.mark.parametrize("rule", [*STREAM_MISTAKES, *MALFORMED_REQUESTS])
def test_an_invalid_frame_on_one_http2_stream_resets_only_that_stream(rule: str) -> None:
    malformed = MALFORMED_REQUESTS.get(rule)
    frames, code = ([headers(1, data=malformed)], ErrorCode.PROTOCOL_ERROR) if malformed else STREAM_MISTAKES[rule]
    peer = Peer()

    reset = peer.say(*frames)[-1]
    (pong,) = peer.say(PingFrame(0, bytes(8)))

    assert (type(reset), reset.error_code) == (RstStreamFrame, code)
    assert "ACK" in pong.flags


MALFORMED_ANSWERS: dict[str, list[Frame | bytes]] = {
    "8.1 data before the headers": [data(1)],
    "8.1 an interim answer that ends the stream": [headers(1, WHOLE, block((":status", "103")))],
    "8.1 headers after the final ones that do not end the stream": [ANSWER, ANSWER],
    "8.1 a pseudo-header field in trailers": [ANSWER, headers(1, WHOLE, block((":status", "200")))],
    "8.1.1 a body shorter than its content-length": [
        headers(1, data=block((":status", "200"), ("content-length", "2"))),
        data(1, 1, ["END_STREAM"]),
    ],
    "8.2.1 a line feed in a value": [headers(1, data=block((":status", "200"), ("a", "b\nc")))],
    "8.2.2 transfer-encoding": [headers(1, data=block((":status", "200"), ("transfer-encoding", "chunked")))],
    "8.2.2 te": [headers(1, data=block((":status", "200"), ("te", "trailers")))],
    "8.3 a pseudo-header field of requests": [headers(1, data=block((":status", "200"), (":path", "/")))],
    "8.3.2 no status": [headers(1, data=block(("a", "b")))],
    "8.3.2 a status that is no number": [headers(1, data=block((":status", "OK")))],
    "8.6 status 101": [headers(1, data=block((":status", "101")))],
}


@pytest.mark.parametrize("rule", MALFORMED_ANSWERS)
def test_a_malformed_http2_response_is_refused(rule: str) -> None:
    server = RawServer()

    reset = server.say(*MALFORMED_ANSWERS[rule])[-1]

    assert (type(reset), reset.error_code) == (RstStreamFrame, ErrorCode.PROTOCOL_ERROR)
    assert server.question.mistake


# Valid but unusual

half = len(BLOCK) // 2
UNUSUAL_REQUESTS: dict[str, list[Frame | bytes]] = {
    "4.1 the reserved bit is set": [raw(1, 1 | 2**31, BLOCK, 5)],
    "4.1 unused flags are set": [raw(1, 1, BLOCK, 5 | 0xD2)],
    "5.1.1 stream numbers that are passed over": [headers(1_001, WHOLE)],
    "5.5 an unknown frame, and an unknown setting": [raw(77, 1, b"?"), SettingsFrame(0, {99: 1}), headers(1, WHOLE)],
    "6.1 padded data": [headers(1), raw(0, 1, b"\x02a\0\0", 9)],
    "6.2 padding and a priority": [headers(1, [*WHOLE, "PADDED", "PRIORITY"])],
    "6.3 PRIORITY before the stream begins": [PriorityFrame(1, depends_on=3), headers(1, WHOLE)],
    "6.10 empty CONTINUATION frames": [
        headers(1, ["END_STREAM"], BLOCK[:half]),
        ContinuationFrame(1, b""),
        ContinuationFrame(1, BLOCK[half:]),
        ContinuationFrame(1, b"", flags=["END_HEADERS"]),
    ],
    "8.1 trailers": [headers(1), headers(1, WHOLE, block(("a", "b")))],
    "8.2.1 an empty value": [headers(1, WHOLE, request(name=""))],
    "8.2.2 te: trailers": [headers(1, WHOLE, request(te="trailers"))],
    "8.3.1 OPTIONS for the whole server": [headers(1, WHOLE, request(__method="OPTIONS", __path="*"))],
    "8.3.1 no authority": [headers(1, WHOLE, request(__authority=None))],
    "8.5 CONNECT": [headers(1, WHOLE, block((":method", "CONNECT"), (":authority", "x:1")))],
    "RFC 7541 4.2 two changes of the table's size": [headers(1, WHOLE, b"\x20\x3f\xe1\x1f" + BLOCK)],
}


@pytest.mark.parametrize("rule", UNUSUAL_REQUESTS)
def test_an_unusual_but_valid_http2_request_is_answered(rule: str) -> None:
    peer = Peer()

    peer.say(*UNUSUAL_REQUESTS[rule])
    ((number, request),) = peer.server.requests.items()
    peer.server.answer(number)

    assert request.is_whole
    assert {frame.stream_id for frame in peer.received()} == {number}


def test_frames_sent_before_the_peer_saw_the_end_of_a_stream_are_ignored() -> None:
    """RFC 9113, section 5.1, "closed"."""
    peer = Peer()
    peer.say(headers(1), headers(3, WHOLE))
    peer.server.answer(1)
    peer.server.answer(3)
    peer.received()

    late = [data(1), headers(1, WHOLE), WindowUpdateFrame(1, 10), RstStreamFrame(1, 8), WindowUpdateFrame(3, 1)]

    assert peer.say(*late, RstStreamFrame(3, 8), PriorityFrame(3)) == []


def test_interim_http2_responses_are_ignored() -> None:
    server = RawServer()

    server.say(*(headers(1, data=block((":status", status), ("link", "x"))) for status in ("103", "100", "103")))
    server.say(ANSWER, data(1), headers(1, WHOLE, block(("grpc-status", "0"))))

    assert server.question.headers == [((b":status", b"200"),), ((b"grpc-status", b"0"),)]
    assert (server.question.body, server.question.is_whole) == (b"\0", True)


# Settings of the peer


def test_a_servers_next_header_block_confirms_a_smaller_header_table() -> None:
    peer = Peer()
    for number in (1, 3):
        peer.say(headers(number, WHOLE))

    (acknowledgement,) = peer.say(SettingsFrame(0, {1: 0}))
    peer.server.answer(1)
    peer.server.answer(3)

    first, *others = [frame.data for frame in peer.received() if frame.type == 1]
    assert "ACK" in acknowledgement.flags
    assert first[:1] == b"\x20"
    assert not any(data.startswith(b"\x20") for data in others)
    decoder = hpack.Decoder()
    decoder.max_allowed_table_size = 0
    assert decoder.decode(first) == [(":status", "200")]


def test_a_clients_next_header_block_confirms_a_smaller_header_table() -> None:
    server = RawServer()

    sent = []
    for sizes in ([100], [50, 5_000]):
        server.say(*(SettingsFrame(0, {1: size}) for size in sizes))
        server.client.connection.send_request(Question, ASK)
        server.client.connection.send_request(Question, ASK)
        sent += [frame.data for frame in server.received()]

    assert [data.startswith(b"\x20") for data in sent] == [True, False, True, False]


@pytest.mark.long
@pytest.mark.parametrize("frame_bytes", [16_384, 30_000])
def test_a_long_header_block_is_split_into_allowed_frames(frame_bytes: int) -> None:
    fields = [("name", "x" * 40_000)]
    peer, server = Peer(), RawServer()
    peer.say(SettingsFrame(0, {5: frame_bytes}), headers(1, WHOLE), headers(3, WHOLE))
    server.say(SettingsFrame(0, {5: frame_bytes}))

    long = block(*fields)
    for number in (1, 3):
        peer.server.connection.begin(peer.server.requests[number], long)
        peer.server.connection.end(peer.server.requests[number], long)
    server.client.connection.send_request(Question, ASK + long)

    for frames, count in ((peer.received(), 4), (server.received(), 1)):
        blocks, pending = 0, b""
        for frame in frames:
            if frame.type in (1, 9):
                assert len(frame.data) <= frame_bytes
                pending += frame.data
                if "END_HEADERS" in frame.flags:
                    assert fields[0] in hpack.Decoder(max_header_list_size=1 << 20).decode(pending)
                    blocks, pending = blocks + 1, b""
        assert blocks == count


def test_an_http2_client_respects_the_servers_limit_of_streams() -> None:
    server = RawServer()

    server.say(SettingsFrame(0, {3: 2}))
    assert server.client.connection.may_send_request
    server.client.connection.send_request(Question, ASK)
    assert not server.client.connection.may_send_request

    server.say(ANSWER, headers(1, WHOLE, block(("grpc-status", "0"))))
    server.client.connection.settle(server.question, ErrorCode.CANCEL)
    assert server.client.connection.may_send_request


def test_an_http2_preface_may_arrive_byte_by_byte() -> None:
    server = Server()
    server.take()

    for byte in PREFACE + SETTINGS + headers(1, WHOLE).serialize():
        server.connection.receive(bytes((byte,)))

    assert server.requests[1].is_whole
    assert [frame.type for frame in frames_of(server.take())] == [4]
