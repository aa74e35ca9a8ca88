"""The clients that work during a hiccup: callers, and waiters that hold a watch, a lease, or a place in a queue.

A call returns None or its error. A waiter sets `is_waiting`, and returns None after it has been released, or the
reason for which it has ended.
"""

from __future__ import annotations

import asyncio
import base64
import json
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from typing import Final

import raftkv
from benchmarks.failover.client import EtcdClient
from benchmarks.failover.go_client import end
from benchmarks.hiccups.balancer import connect
from raftkv.aio import AsyncClient
from raftkv.errors import RequestError

DEADLINE_S: Final = 10.0
TTL_S: Final = 10
KEY: Final = b"hiccups"


def describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"


# Calls. Those with odd numbers are puts, and the others are linearizable gets.


async def go_call(client: EtcdClient, number: int) -> str | None:
    return await (client.put(KEY, b"", timeout_s=DEADLINE_S) if number % 2 else client.get(KEY, timeout_s=DEADLINE_S))


async def json_call(endpoints: Sequence[str], number: int) -> str | None:
    """Use the endpoints in turn, with a new connection for each call. Nothing is sent twice."""
    first, body = number // 2 % len(endpoints), json.dumps({"key": base64.b64encode(KEY).decode()})
    head = f"POST /v3/kv/{'put' if number % 2 else 'range'} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
    try:
        async with asyncio.timeout(DEADLINE_S):
            reader, writer = await connect([*endpoints[first:], *endpoints[:first]])
            with closing(writer):
                writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
                answer = (await reader.read()).decode()
    except OSError as error:
        return describe(error)
    return None if answer.startswith("HTTP/1.1 200") else answer.partition("\r\n\r\n")[2] or "connection closed"


async def asyncio_call(client: AsyncClient, number: int) -> str | None:
    try:
        await (client.put(KEY, "") if number % 2 else client.get(KEY))
    except RequestError as error:
        return describe(error)
    return None


async def blocking_call(client: raftkv.Client, number: int) -> str | None:
    try:
        await asyncio.to_thread(lambda: client.put(KEY, "") if number % 2 else client.get(KEY))
    except RequestError as error:
        return describe(error)
    return None


# Waiters


@dataclass
class Wait:
    """The keys and events of one waiter.

    Attributes:
        name: of its lock or election.
        blocker: the key of their holder. To release the waiter, it is deleted and `is_released` is set.
        revision: at which that key was written.
    """

    endpoints: Sequence[str]
    client: AsyncClient
    name: str
    blocker: str
    revision: int
    is_waiting: asyncio.Event = field(default_factory=asyncio.Event)
    is_released: asyncio.Event = field(default_factory=asyncio.Event)

    @classmethod
    async def blocked(cls, endpoints: Sequence[str], client: AsyncClient, name: str, lease: int) -> Wait:
        blocker = f"{name}/{lease:x}"
        return cls(endpoints, client, name, blocker, (await client.put(blocker, "", lease=lease)).revision)

    async def queued(self) -> None:
        """Set `is_waiting` when a key stands behind the blocker."""
        async with self.client.watch(prefix=f"{self.name}/", revision=self.revision + 1) as events:
            await events.next()
        self.is_waiting.set()


class _Etcdctl:
    def __init__(self, output: asyncio.StreamReader) -> None:
        self._output = output

    async def prints(self, text: str) -> str | None:
        """Wait for a line with this text. Returns the last line if the program ends first."""
        last = ""
        async for line in self._output:
            if not line.startswith(b'{"level"') and text in (last := line.decode().strip()):
                return None
        return f"etcdctl has ended: {last}"


@asynccontextmanager
async def _etcdctl(wait: Wait, *words: str) -> AsyncIterator[_Etcdctl]:
    flags = ["--endpoints", ",".join(wait.endpoints), f"--dial-timeout={DEADLINE_S:g}s"]
    process = await asyncio.create_subprocess_exec(
        "etcdctl", *flags, *words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    assert process.stdout is not None
    try:
        yield _Etcdctl(process.stdout)
    finally:
        await end(process)


async def go_watch(wait: Wait) -> str | None:
    async with _etcdctl(wait, "watch", wait.blocker, f"--rev={wait.revision}") as program:
        error = await program.prints("PUT")
        wait.is_waiting.set()
        return error or await program.prints("DELETE")


async def go_lease(wait: Wait) -> str | None:
    """The lease has survived if it is renewed once more."""
    lease = await wait.client.lease(TTL_S, renew=False)
    async with _etcdctl(wait, "lease", "keep-alive", f"{lease.id:x}") as program:
        while (error := await program.prints("keepalived")) is None and not wait.is_released.is_set():
            wait.is_waiting.set()
        return error


async def go_lock(wait: Wait) -> str | None:
    async with _etcdctl(wait, "lock", f"--ttl={TTL_S}", wait.name) as program:
        await wait.queued()
        return await program.prints(wait.name)


async def go_campaign(wait: Wait) -> str | None:
    async with _etcdctl(wait, "elect", wait.name, "candidate") as program:
        await wait.queued()
        return await program.prints(wait.name)


async def python_watch(wait: Wait) -> None:
    async with wait.client.watch(wait.blocker, only="delete") as events:
        wait.is_waiting.set()
        await events.next()


async def python_held_lock(wait: Wait) -> None:
    """The lock has a lease of its own."""
    async with wait.client.lock(f"held/{wait.name}", ttl=TTL_S) as lock:
        wait.is_waiting.set()
        await wait.is_released.wait()
        lock.require()


async def python_lock(wait: Wait) -> None:
    await asyncio.gather(wait.client.lock(wait.name, ttl=TTL_S).acquire(), wait.queued())


WAITERS: Final = (go_watch, go_lease, go_lock, go_campaign, python_watch, python_held_lock, python_lock)
