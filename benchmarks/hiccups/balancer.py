"""One address for a whole cluster, like a Service of Kubernetes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress

from benchmarks.hiccups.rows import Deployment
from raftkv.lab.cluster.ports import LOOPBACK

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


@asynccontextmanager
async def balancer(deployment: Deployment, first: int) -> AsyncIterator[str]:
    """Yield an address that prefers the member at position `first`. A restarting member gets no new connections."""

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        members = deployment.members[first:] + deployment.members[:first]
        with closing(writer), suppress(ConnectionError, asyncio.CancelledError):  # asyncio would log the cancellation.
            there, back = await connect([one.endpoint for one in members if one is not deployment.restarting])
            await asyncio.gather(_copy(reader, back), _copy(there, writer))

    with closing(await asyncio.start_server(accept, LOOPBACK, 0)) as server:
        yield f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}"
