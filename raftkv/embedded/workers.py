"""Counts the processes of the application (workers) that use the member, and sends them the state of the member.

Each worker keeps one connection to the member open. The kernel closes this connection when the worker ends, even if the
worker was killed. The member sends lines of JSON:

    {"state": "starting", "text": "waits for 10.0.0.3:2380"}
    {"state": "ready", "name": "app@10.0.0.1", "version": "1.2.0"}
    {"state": "replaced", "version": "1.2.0"}     it stops, because a worker has sent `replace`
    {"state": "failed", "text": "--listen-peer-urls: cannot listen on …"}
    {"state": "stays"}       to a worker that leaves: the member runs on

The lines "starting" and "ready" also have the field "settings", with the settings that the member was started with,
and "pid", with its process ID. With a backup, the last line is sent again whenever its field "backup" changes. This is
null until the backup has tried its archive, and then the backup's latest problem, or empty.

The last line is also repeated as a heartbeat; see `hanging.py`.
"""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path
from typing import Final, cast

from raftkv.embedded.directory import Settings
from raftkv.embedded.hanging import HEARTBEAT_S
from raftkv.net.listeners.ports import bound_sockets

FIRST_WORKER_S: Final = 30.0
"""A new member stops if no worker connects within this time. The worker that started it might have been killed."""


class WorkerServer:
    """The socket to which the workers of this host connect.

    Args:
        path: path of the socket.
        settings: settings of the member.
    """

    def __init__(self, path: Path, settings: Settings) -> None:
        self._path = path
        self._settings = settings
        self._linger_s = settings.linger_s
        self._line = b""
        self._state: dict[str, object] = {}
        self._backup: dict[str, str | None] = {"backup": None} if settings.backup else {}
        self._workers: set[_Worker] = set()
        self.leaving: set[_Worker] = set()
        """Workers that have left, and wait for the member's end."""
        self._changed = asyncio.Event()
        self.replacing = asyncio.Event()
        """Set when a worker with a newer version of raftkv wants to replace this member."""
        self._server: asyncio.Server | None = None
        self.tell("starting", text="starts")

    async def open(self) -> None:
        """Accept workers.

        Raises:
            ListenError: the socket cannot be created.
        """
        (bound,) = bound_sockets(f"unix://{self._path}", flag="the socket for workers")
        self._server = await asyncio.get_running_loop().create_unix_server(lambda: _Worker(self), sock=bound)

    async def close(self) -> None:
        """Disconnect all workers."""
        if self._server is not None:
            self._server.close()
        for worker in list(self._workers):
            worker.transport.close()
        await asyncio.sleep(0)

    def tell(self, state: str, **details: str) -> None:
        """Send the member's state to all workers, and to each worker that connects later."""
        own = {"settings": self._settings.as_json(), "pid": os.getpid()} if state in ("starting", "ready") else {}
        self._state = {"state": state, **details, **own}
        self._send()

    def tell_backup(self, problem: str) -> None:
        """Add the problem of the backup to the member's state; empty if the backup works."""
        self._backup = {"backup": problem}
        self._send()

    def _send(self) -> None:
        line = json.dumps(self._state | self._backup).encode() + b"\n"
        if line != self._line:
            self._line = line
            for worker in self._workers | self.leaving:
                worker.transport.write(line)

    async def send_heartbeats(self) -> None:
        """Repeat the last line to the workers, except to those that have stopped reading."""
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            for worker in self._workers:
                if not worker.transport.get_write_buffer_size():
                    worker.transport.write(self._line)

    async def wait_for_worker(self) -> None:
        """Wait until a worker is connected."""
        while not self._workers:
            self._changed.clear()
            await self._changed.wait()

    async def wait_for_no_workers(self) -> None:
        """Wait until no worker is connected."""
        while self._workers:
            self._changed.clear()
            await self._changed.wait()

    async def wait_until_unused(self) -> None:
        """Wait until no worker has been connected for `linger_s` seconds."""
        if not self._workers:
            await self._arrival(FIRST_WORKER_S)
        while True:
            await self.wait_for_no_workers()
            if not await self._arrival(self._linger_s):
                return

    async def _arrival(self, within_s: float) -> bool:
        try:
            async with asyncio.timeout(within_s):
                await self.wait_for_worker()
        except TimeoutError:
            return bool(self._workers)
        return True

    def arrived(self, worker: _Worker) -> None:
        self._workers.add(worker)
        worker.transport.write(self._line)
        self._changed.set()

    def left(self, worker: _Worker) -> None:
        self._workers.discard(worker)
        self._changed.set()

    @property
    def ends_now(self) -> bool:
        """Whether the member stops at once, without waiting for another worker to connect."""
        return not self._workers and not self._linger_s


class _Worker(asyncio.Protocol):
    """The connection to one worker, whose only message is `replace`."""

    def __init__(self, worker_server: WorkerServer) -> None:
        self._worker_server = worker_server

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._worker_server.arrived(self)

    def data_received(self, data: bytes) -> None:
        if data == b"replace\n":
            self._worker_server.replacing.set()

    def eof_received(self) -> bool:
        """Handle a worker that leaves. If the member now stops, keep the connection open, so that the worker can wait
        for the member's end.
        """
        self._worker_server.left(self)
        if self._worker_server.ends_now:
            self._worker_server.leaving.add(self)
        else:
            self.transport.write(b'{"state": "stays"}\n')
        return self._worker_server.ends_now

    def connection_lost(self, _error: Exception | None) -> None:
        self._worker_server.leaving.discard(self)
        self._worker_server.left(self)
