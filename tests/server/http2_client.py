"""A low-level HTTP/2 client that can do what gRPC clients never do, such as not reading."""

from __future__ import annotations

import socket
import struct
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import h2.config
import h2.connection
import h2.events
import h2.settings

from raftkv.net.http2.frames import WINDOW_LIMIT

READ_BYTES = 1 << 20
WAIT_S = 20.0


class Http2Client:
    """One connection, which reads only on request."""

    def __init__(self, endpoint: str, *, window_bytes: int = WINDOW_LIMIT) -> None:
        host, _, port = endpoint.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=WAIT_S)
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self.h2.initiate_connection()
        self.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: window_bytes})
        if window_bytes > 65_535:
            self.h2.increment_flow_control_window(window_bytes - 65_535)
        self._authority = endpoint
        self.bodies: dict[int, bytearray] = defaultdict(bytearray)
        self.statuses: dict[int, str] = {}
        """The `grpc-status` of the calls that have ended."""
        self.resets: dict[int, int] = {}
        """The error codes of the streams that the server has reset."""
        self.pongs = 0
        self.flush()
        self.read()  # Reads the server's settings.

    def ask_often(self, path: str, message: bytes, count: int, *headers: tuple[str, str]) -> None:
        """Begin this many gRPC calls with one message each."""
        fields = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", self._authority)]
        for _ in range(count):
            number = self.h2.get_next_available_stream_id()
            self.h2.send_headers(number, [*fields, ("te", "trailers"), ("content-type", "application/grpc"), *headers])
            self.h2.send_data(number, struct.pack(">BI", 0, len(message)) + message, end_stream=True)
        self.flush()

    def first_status(self, request: tuple[str, str], *headers: tuple[str, str]) -> int:
        """The HTTP status in response to the headers of a plain request, whose body is not sent."""
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Or the headers wait 40 ms for an ACK.
        method, path = request
        fields = [(":method", method), (":scheme", "http"), (":path", path), (":authority", self._authority)]
        self.h2.send_headers(self.h2.get_next_available_stream_id(), [*fields, *headers])
        self.flush()
        while True:
            for event in self.h2.receive_data(self.socket.recv(READ_BYTES)):
                if isinstance(event, h2.events.InformationalResponseReceived | h2.events.ResponseReceived):
                    return int(dict(event.headers)[":status"])

    def flush(self) -> None:
        self.socket.sendall(self.h2.data_to_send())

    def read(self) -> None:
        """Read the available bytes, or wait for the next ones.

        Raises:
            ConnectionError: the server has closed the connection.
        """
        data = self.socket.recv(READ_BYTES)
        if not data:
            raise ConnectionError("closed by the server")
        for event in self.h2.receive_data(data):
            match event:
                case h2.events.DataReceived():
                    self.bodies[event.stream_id] += event.data
                    if event.flow_controlled_length:
                        self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                case h2.events.TrailersReceived() | h2.events.ResponseReceived():
                    fields = dict(event.headers)
                    if "grpc-status" in fields:
                        self.statuses[event.stream_id] = fields["grpc-status"]
                case h2.events.StreamReset():
                    self.resets[event.stream_id] = event.error_code
                case h2.events.PingAckReceived():
                    self.pongs += 1
        self.flush()

    def read_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            self.read()


@contextmanager
def speaking_http2(endpoint: str, **options: int) -> Iterator[Http2Client]:
    client = Http2Client(endpoint, **options)
    try:
        yield client
    finally:
        client.socket.close()
