"""Which clients count as reading a response, on a connection with several of them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftkv.net.http2 import Connection, Limits, Stream, frames
from raftkv.net.listeners.served import Progress


class Link:
    """A server's connection with three large responses, on a link that delivers only on request."""

    def __init__(self, stream_window_bytes: int) -> None:
        self.port = SimpleNamespace(written_bytes=0, delivered_bytes=0)
        self.connection = Connection(self._write, None, Limits(), on_done=lambda: None)
        self.connection.receive(frames.settings({frames.Setting.INITIAL_WINDOW_SIZE: stream_window_bytes}))
        self.streams = [self.connection.send_request(Stream, b"") for _ in range(3)]
        for stream in self.streams:
            self.connection.send(stream, bytes(1 << 20))
        self.last = Progress(self.streams[-1], self.port)

    def _write(self, data: bytes) -> None:
        self.port.written_bytes += len(data)

    def deliver_all(self) -> None:
        self.port.delivered_bytes = self.port.written_bytes


def test_a_response_that_waits_for_its_turn_makes_progress_with_the_others() -> None:
    link = Link(stream_window_bytes=1 << 30)
    link.deliver_all()
    before, unsent_bytes = link.last(), len(link.streams[-1].unsent)

    link.connection.receive(frames.window_update(0, 1000))

    assert len(link.streams[-1].unsent) == unsent_bytes
    assert link.last() != before


@pytest.mark.parametrize("stream_window_bytes", [1000, 1 << 30])
def test_a_response_makes_progress_while_the_link_delivers_earlier_data(stream_window_bytes: int) -> None:
    link = Link(stream_window_bytes)
    before = link.last()
    assert link.last() == before

    link.port.delivered_bytes += 100

    assert link.last() != before


def test_other_traffic_is_no_progress_for_a_response_that_its_client_does_not_read() -> None:
    link = Link(stream_window_bytes=1000)
    link.deliver_all()
    before = link.last()

    link.connection.receive(frames.window_update(link.streams[0].number, 1000))
    link.deliver_all()

    assert link.last() == before


def test_pings_are_no_progress() -> None:
    link = Link(stream_window_bytes=1 << 30)
    link.deliver_all()
    before = link.last()

    link.connection.receive(frames.frame(frames.PING, 0, 0, bytes(8)))
    link.deliver_all()

    assert link.last() == before
