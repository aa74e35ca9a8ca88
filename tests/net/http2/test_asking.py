"""The client's side of HTTP/2, tested with the library h2 and with raftkv's own server side."""

from __future__ import annotations

import h2.config
import h2.connection
import h2.events
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.net.http2 import Connection, Limits
from raftkv.net.http2.hpack import Fields
from tests.net.http2.asking import ASK, Client, Question
from tests.net.http2.serving import HEADERS, TRAILERS, Request, Server


class Echo(Request):
    """Sends back each piece as it arrives."""

    def __init__(self, connection: Connection, number: int, fields: Fields) -> None:
        super().__init__(connection, number, fields)
        connection.begin(self, HEADERS)

    def received(self, piece: bytes, is_last: bool) -> None:
        super().received(piece, is_last)
        self.taken(len(piece))
        self.connection.send(self, piece)


@pytest.mark.long
@given(
    sizes=st.lists(st.integers(0, 3_000) | st.integers(0, 200_000), min_size=1, max_size=6),
    window=st.integers(1_000, 200_000),
    frame_bytes=st.integers(16_384, 70_000),
    piece=st.sampled_from([61, 1_000, 9_999, 100_000]),
)
def test_http2_bodies_are_complete_with_any_window_size(
    sizes: list[int], window: int, frame_bytes: int, piece: int
) -> None:
    limits = Limits(stream_window_bytes=window, window_bytes=max(1 << 16, window), frame_bytes=frame_bytes)
    client, server = Client(limits), Server(limits, Echo)
    server.connection.receive(client.take())
    client.connection.receive(server.take())  # From here on the smaller window applies.
    asked = client.connection.send_request(Question, ASK)
    sent = b"".join(bytes([number]) * size for number, size in enumerate(sizes))
    for number, size in enumerate(sizes):
        client.connection.send(asked, bytes([number]) * size)

    while (there := client.take()) or server.said:
        for start in range(0, len(there), piece):
            server.connection.receive(there[start : start + piece])
        back = server.take()
        for start in range(0, len(back), piece):
            client.connection.receive(back[start : start + piece])

    assert server.requests[1].body == sent
    assert asked.body == sent


def test_http2_requests_interoperate_with_h2() -> None:
    client = Client()
    server = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
    server.initiate_connection()
    asked = client.connection.send_request(Question, ASK)
    client.connection.send(asked, b"question")

    events = server.receive_data(client.take())
    assert [dict(e.headers)[":path"] for e in events if isinstance(e, h2.events.RequestReceived)] == ["/p"]
    assert [e.data for e in events if isinstance(e, h2.events.DataReceived)] == [b"question"]
    server.send_headers(1, [(":status", "200")])
    server.send_data(1, b"answer")
    server.send_headers(1, [("grpc-status", "0")], end_stream=True)
    client.connection.receive(server.data_to_send())

    assert (asked.body, asked.is_whole) == (b"answer", True)
    assert asked.headers == [((b":status", b"200"),), ((b"grpc-status", b"0"),)]


def test_an_http2_request_fails_when_its_connection_is_lost() -> None:
    client, server = Client(), Server()
    client.connection.receive(server.take())
    asked = client.connection.send_request(Question, ASK)
    server.connection.receive(client.take())
    server.connection.end(server.requests[1], HEADERS + TRAILERS)
    client.connection.receive(server.take())
    assert asked.is_whole

    other = client.connection.send_request(Question, ASK)
    client.connection.lost()

    assert other.is_lost


@pytest.mark.long
def test_an_answered_ping_shows_that_the_server_is_alive() -> None:
    client, server = Client(), Server()
    server.connection.receive(client.take())
    client.connection.receive(server.take())
    signs = client.connection.signs_of_life

    client.connection.ping()
    server.connection.receive(client.take())
    client.connection.receive(server.take())

    assert client.connection.signs_of_life == signs + 1
