"""etcd's Go client without a Go compiler: `etcd grpc-proxy` passes each call to one such client, and returns its error."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from benchmarks.failover.client import EtcdClient
from raftkv.lab.cluster.ports import LOOPBACK

START_S = 30.0


@asynccontextmanager
async def go_client(endpoints: Sequence[str], port: int = 23790) -> AsyncIterator[EtcdClient]:
    """The proxy listens at `port`, so the caller needs a network namespace of its own."""
    address = f"{LOOPBACK}:{port}"
    flags = ["--endpoints", ",".join(endpoints), "--listen-addr", address, "--advertise-client-url", address]
    proxy = await asyncio.create_subprocess_exec("etcd", "grpc-proxy", "start", *flags, stderr=subprocess.DEVNULL)
    client = EtcdClient([address])
    try:
        await client.connect(START_S)
        yield client
    finally:
        await end(proxy)
        await client.close()


async def end(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()
