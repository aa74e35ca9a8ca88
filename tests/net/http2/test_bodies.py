"""Bodies of any size are complete in both directions, with all sizes of windows, frames and reads, tested with the
library h2.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass

import h2.config
import h2.connection
import h2.events
import pytest
from h2.settings import SettingCodes
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.net.http2 import Connection, Limits
from raftkv.net.http2.frames import Envelope
from raftkv.net.http2.hpack import Fields
from tests.net.http2.serving import HEADERS, TRAILERS, Request, Server

REQUEST = [(":method", "POST"), (":path", "/"), (":scheme", "http"), (":authority", "x")]
TURNS_MAX = 100_000


@dataclass(frozen=True)
class Terms:
    """The settings of both sides."""

    sizes: list[int]
    client_window: int
    client_frame: int
    server_window: int
    piece: int
    is_streamed: bool
    pauses: list[bool]


TERMS = st.builds(
    Terms,
    sizes=st.lists(st.integers(0, 3_000) | st.integers(0, 200_000), min_size=1, max_size=5),
    client_window=st.integers(1_000, 100_000),
    client_frame=st.integers(16_384, 70_000),
    server_window=st.integers(2_000, 200_000),
    piece=st.sampled_from([61, 1_000, 9_999, 100_000]),
    is_streamed=st.booleans(),
    pauses=st.lists(st.booleans(), min_size=1, max_size=7),
)


class Echo(Request):
    """Responds with the request's body: each piece at once, or all of it at the end."""

    is_streamed = False

    def __init__(self, connection: Connection, number: int, fields: Fields) -> None:
        super().__init__(connection, number, fields)
        if self.is_streamed:
            connection.begin(self, HEADERS)

    def received(self, piece: bytes, is_last: bool) -> None:
        super().received(piece, is_last)
        self.taken(len(piece))
        if self.is_streamed:
            self.connection.send(self, piece)
            if is_last:
                self.connection.end(self, TRAILERS)
        elif is_last:
            self.connection.send_response(self, Envelope(HEADERS, TRAILERS), self.body)


class Streamed(Echo):
    is_streamed = True


class Client:
    """Sends bodies as fast as allowed."""

    def __init__(self, terms: Terms) -> None:
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self.h2.initiate_connection()
        self.h2.update_settings(
            {SettingCodes.INITIAL_WINDOW_SIZE: terms.client_window, SettingCodes.MAX_FRAME_SIZE: terms.client_frame}
        )
        self.unsent = {2 * number + 1: body_of(size) for number, size in enumerate(terms.sizes)}
        self.answers: dict[int, bytearray] = defaultdict(bytearray)
        self.ended: set[int] = set()

    def begin(self) -> None:
        for number in self.unsent:
            self.h2.send_headers(number, REQUEST)

    def send(self) -> bytes:
        for number, body in list(self.unsent.items()):
            room = min(self.h2.local_flow_control_window(number), self.h2.max_outbound_frame_size)
            piece, rest = body[:room], body[room:]
            if piece or not rest:
                self.h2.send_data(number, piece, end_stream=not rest)
                self.unsent[number] = rest
                if not rest:
                    del self.unsent[number]
        return self.h2.data_to_send()

    def receive(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            match event:
                case h2.events.DataReceived():
                    self.answers[event.stream_id] += event.data
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                case h2.events.StreamEnded():
                    self.ended.add(event.stream_id)
                case h2.events.StreamReset() | h2.events.ConnectionTerminated():
                    raise AssertionError(event)


def body_of(size: int) -> bytes:
    return (b"%07d " % size + bytes(range(256)) * (size // 256 + 1))[:size]


@pytest.mark.long
@settings(deadline=None, max_examples=150)
@given(TERMS)
def test_http2_bodies_are_complete_in_both_directions(terms: Terms) -> None:
    limits = Limits(stream_window_bytes=terms.server_window, window_bytes=100_000)
    server, client = Server(limits, Streamed if terms.is_streamed else Echo), Client(terms)
    server.connection.receive(client.h2.data_to_send())
    client.receive(server.take())  # Until both have exchanged their settings, the defaults apply.
    client.begin()
    turn = 0
    while len(client.ended) < len(terms.sizes):
        assert turn < TURNS_MAX, "they wait for each other"
        if terms.pauses[turn % len(terms.pauses)]:
            server.connection.pause()
        else:
            server.connection.resume()
        sent = client.send()
        for start in range(0, len(sent), terms.piece):
            server.connection.receive(sent[start : start + terms.piece])
        said = server.take()
        for start in range(0, len(said), terms.piece):
            client.receive(said[start : start + terms.piece])
        turn += 1
        if all(terms.pauses):
            server.connection.resume()

    expected = [body_of(size) for size in terms.sizes]
    assert [request.body for request in server.requests.values()] == expected
    assert [bytes(client.answers[number]) for number in server.requests] == expected
    assert not server.connection.streams
