"""Addresses that each stand for a whole cluster, like a Service of Kubernetes.

They run in a process of their own. On the clients' event loop, each call would wait for several of its turns.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

LOOPBACK = "127.0.0.1"
CONNECT_S = 1.0


async def connect(endpoints: Sequence[str]) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to the first endpoint that accepts. Raises ConnectionError."""
    for endpoint in endpoints:
        with suppress(OSError):
            async with asyncio.timeout(CONNECT_S):
                return await asyncio.open_connection(*endpoint.split(":"))
    raise ConnectionError("no endpoint accepts")


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while (data := await reader.read(1 << 16)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()


def publish(path: Path, endpoints: Sequence[str | None]) -> None:
    """Set the endpoint of each member for new connections. A member with None gets none."""
    (draft := path.with_suffix(".new")).write_text(json.dumps(endpoints))
    draft.replace(path)


async def _accept(path: Path, first: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    endpoints = json.loads(path.read_text())
    with closing(writer), suppress(ConnectionError, asyncio.CancelledError):  # asyncio would log the cancellation.
        there, back = await connect([one for one in endpoints[first:] + endpoints[:first] if one])
        await asyncio.gather(_copy(reader, back), _copy(there, writer))


async def _serve(path: Path) -> None:
    """Print the addresses, and serve until standard input ends."""
    places = range(len(json.loads(path.read_text())))
    servers = [await asyncio.start_server(partial(_accept, path, first), LOOPBACK, 0) for first in places]
    print(*(f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}" for server in servers), flush=True)
    await asyncio.to_thread(sys.stdin.read)


@asynccontextmanager
async def balancers(path: Path) -> AsyncIterator[list[str]]:
    """Yield an address for each member that was published at `path`. It prefers that member."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", __name__, path, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    try:
        assert process.stdout is not None
        yield (await process.stdout.readline()).decode().split()
    finally:
        assert process.stdin is not None
        process.stdin.close()
        await process.wait()


if __name__ == "__main__":
    asyncio.run(_serve(Path(sys.argv[1])))
