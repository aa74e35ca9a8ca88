"""Accepts the connections of clients on one TCP socket without TLS.

With uvloop, `loop.create_server` accepts only one connection in each iteration of the event loop. On a busy member, that is
about a hundred a second, so a health check would wait for many seconds behind a burst of other clients.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Final

from raftkv.net.listeners.ports import NO_FILES_PAUSE_S
from raftkv.system.log_once import LogOnce

log = logging.getLogger("raftkv.server")

ACCEPTS_PER_ITERATION: Final = 128
"""Other connections wait in the kernel's queue."""
BEYOND_LIMIT_MAX: Final = 64
"""So many connections at a time are accepted beyond the limit, to be refused. They use the reserve of open files."""


class PlainServer:
    """Accepts connections on a listening socket, and gives each a protocol from `make_protocol`.

    `free_count` returns how many further connections the listener allows.
    """

    def __init__(
        self, bound: socket.socket, make_protocol: Callable[[], asyncio.Protocol], free_count: Callable[[], int]
    ) -> None:
        self._free_count = free_count
        bound.setblocking(False)
        self._socket = bound
        self._make_protocol = make_protocol
        self._loop = asyncio.get_running_loop()
        self._log_once = LogOnce()
        self._starting: set[asyncio.Task[None]] = set()
        self._pause: asyncio.TimerHandle | None = None
        self._listen()

    def close(self) -> None:
        """Accept no more connections. `until_started` must follow."""
        if self._pause is not None:
            self._pause.cancel()
        if self._socket.fileno() >= 0:
            self._loop.remove_reader(self._socket.fileno())
            self._socket.close()

    async def until_started(self) -> None:
        """Wait until each accepted connection has its protocol."""
        await asyncio.gather(*self._starting)

    def _listen(self) -> None:
        self._loop.add_reader(self._socket.fileno(), self._accept)

    def _accept(self) -> None:
        for _ in range(min(ACCEPTS_PER_ITERATION, self._free_count() + BEYOND_LIMIT_MAX - len(self._starting))):
            try:
                connection, _address = self._socket.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                self._log_once(log, "cannot accept a connection", str(error))
                self._loop.remove_reader(self._socket.fileno())
                self._pause = self._loop.call_later(NO_FILES_PAUSE_S, self._listen)
                return
            task = self._loop.create_task(self._start(connection))
            self._starting.add(task)
            task.add_done_callback(self._starting.discard)

    async def _start(self, connection: socket.socket) -> None:
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(self._make_protocol, connection)
        except OSError:  # The client has left already.
            connection.close()
