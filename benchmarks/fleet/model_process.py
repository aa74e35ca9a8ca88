"""The process of the modelled clients. It answers lines of JSON on its standard input, and ends with that input."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import uvloop

from benchmarks.fleet.go_channel import GoChannel
from benchmarks.fleet.go_model import Service
from benchmarks.fleet.tls_connection import Dialer

ARRIVALS_AT_ONCE: Final = 12
_POLL_S: Final = 0.005
_STALL_TICK_S: Final = 0.05
_LINE_BYTES_MAX: Final = 1 << 26


class ModelClients:
    """The commands of the process."""

    def __init__(
        self,
        tasks: asyncio.TaskGroup,
        files: Mapping[str, str],
        addresses: Sequence[Sequence[int]],
        login: tuple[str, str] | None,
    ) -> None:
        self._tasks = tasks
        self._dialer = Dialer(files)
        self._addresses = addresses
        self._login = login
        self._token = b""
        self._services: list[Service] = []
        self._errors: Counter[str] = Counter()
        self._stall_s = 0.0
        tasks.create_task(self._measure_stalls())

    async def add(self, revisions: Sequence[int]) -> None:
        """Start clients as if they had arrived at these revisions: a few at a time, and with one login for all."""
        if self._login and not self._token:
            self._token = await self._first_token()
        for revision in revisions:
            channel = GoChannel(self._dialer, self._addresses, self._login)
            channel.token = self._token
            service = Service(len(self._services), channel, self._errors, revision)
            self._services.append(service)
            self._tasks.create_task(service.run())
            if len(self._services) >= ARRIVALS_AT_ONCE:
                await _all_up([self._services[-ARRIVALS_AT_ONCE]])
        await _all_up(self._services)

    async def _first_token(self) -> bytes:
        channel = GoChannel(self._dialer, self._addresses, self._login)
        connecting = self._tasks.create_task(channel.run())
        await channel.log_in()
        connecting.cancel()
        return channel.token

    async def count_behind(self, mark: int, since: float) -> int:
        """Return how many clients lack this mark, or a renewal after this time."""
        return sum(
            len(one.watch.sightings.times) <= mark or one.registration.renewed_at < since for one in self._services
        )

    async def report(self) -> dict[str, Any]:
        """Return totals since the start, and the longest stall of this process since the last report."""
        stall_s, self._stall_s = self._stall_s, 0.0
        return {
            "sightings": [one.watch.sightings.times for one in self._services],
            "losses": [one.registration.losses for one in self._services],
            "logins": sum(one.channel.logins for one in self._services),
            "errors": self._errors,
            "stall_s": stall_s,
        }

    async def _measure_stalls(self) -> None:
        while True:
            before = time.monotonic()
            await asyncio.sleep(_STALL_TICK_S)
            self._stall_s = max(self._stall_s, time.monotonic() - before - _STALL_TICK_S)


async def _all_up(services: Sequence[Service]) -> None:
    for service in services:
        while not service.is_up:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)


class ModelProcess:
    """The parent's handle of the process."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process
        self.pid = process.pid

    async def ask(self, command: str, *arguments: object) -> Any:
        """Call a method of `ModelClients`."""
        self._process.stdin.write(json.dumps([command, *arguments]).encode() + b"\n")
        line = await self._process.stdout.readline()
        assert line, "the process of the clients has failed: see its standard error"
        return json.loads(line)


@asynccontextmanager
async def model_process(
    files: Mapping[str, str], addresses: Sequence[Sequence[int]], login: tuple[str, str] | None
) -> AsyncIterator[ModelProcess]:
    command, pipe = [sys.executable, "-m", __name__, json.dumps([files, addresses, login])], asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, limit=_LINE_BYTES_MAX)
    try:
        yield ModelProcess(process)
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


class _Commands(asyncio.Protocol):
    """Reads the standard input. Its end ends the process at once, even in the middle of a command."""

    def __init__(self) -> None:
        self.lines = asyncio.StreamReader()

    def data_received(self, data: bytes) -> None:
        self.lines.feed_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        os._exit(0)


async def _serve(settings: list[Any]) -> None:
    _, commands = await asyncio.get_running_loop().connect_read_pipe(_Commands, sys.stdin)
    async with asyncio.TaskGroup() as tasks:
        clients = ModelClients(tasks, *settings)
        async for line in commands.lines:
            command, *arguments = json.loads(line)
            print(json.dumps(await getattr(clients, command)(*arguments)), flush=True)


if __name__ == "__main__":
    gc.disable()  # A collection would pause all clients at once.
    uvloop.run(_serve(json.loads(sys.argv[1])))
