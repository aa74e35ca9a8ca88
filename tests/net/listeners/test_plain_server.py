"""Accepting connections without TLS, on the event loop that members use."""

from __future__ import annotations

import asyncio
import errno
import socket
from contextlib import ExitStack

import pytest
import uvloop

from raftkv.net.listeners import plain_server
from raftkv.net.listeners.plain_server import ACCEPTS_PER_ITERATION, PlainServer
from tests.support import eventually


class Arrivals(asyncio.Protocol):
    def __init__(self) -> None:
        self.count = 0

    def connection_made(self, transport) -> None:
        self.count += 1
        transport.abort()


def test_a_burst_of_connections_is_accepted_in_few_turns_of_the_event_loop() -> None:
    async def iterations_for(count: int) -> int:
        arrivals, turns = Arrivals(), 0
        with ExitStack() as stack:
            bound = socket.create_server(("127.0.0.1", 0), backlog=count)
            for _ in range(count):
                stack.enter_context(socket.create_connection(bound.getsockname()))
            server = PlainServer(bound, lambda: arrivals, lambda: count)
            while arrivals.count < count:
                turns += 1
                await asyncio.sleep(0)
            server.close()
            await server.until_started()
        return turns

    assert uvloop.run(iterations_for(ACCEPTS_PER_ITERATION)) < 20


async def test_accepting_continues_after_a_lack_of_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain_server, "NO_FILES_PAUSE_S", 0.01)
    errors, arrivals = [OSError(errno.EMFILE, "Too many open files")], Arrivals()

    class Failing(socket.socket):
        def accept(self):
            if errors:
                raise errors.pop()
            return super().accept()

    bound = Failing(fileno=socket.create_server(("127.0.0.1", 0)).detach())
    server = PlainServer(bound, lambda: arrivals, lambda: 0)

    with socket.create_connection(bound.getsockname()):
        await eventually(lambda: arrivals.count == 1)

    server.close()
    await server.until_started()
