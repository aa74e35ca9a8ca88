"""A load balancer, such as a service of Kubernetes."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, closing, suppress


@asynccontextmanager
async def load_balancer(choose):
    """Yield the address of a load balancer that leads each connection to `choose()`."""
    tasks = []

    async def carry(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def serve(reader, writer):
        with closing(writer):
            far_reader, far_writer = await asyncio.open_connection(*choose().split(":"))
            with closing(far_writer):
                await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer))

    server = await asyncio.start_server(lambda *ends: tasks.append(asyncio.create_task(serve(*ends))), "127.0.0.1", 0)
    with closing(server):
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
