"""Any RPC, many times at once: the answers, and the memory that the node used."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field

import grpc
from google.protobuf.message import Message

from tests.rigs.gauges import heap_bytes

CONNECTIONS = 8
POLL_INTERVAL_S = 0.02
OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # Otherwise all channels share one connection.
)


@dataclass
class Burst:
    """The result of one burst."""

    answers: Counter[str] = field(default_factory=Counter)
    """The number of answers by status."""
    peak_bytes: int = 0
    """The most memory that the node used during the burst."""


async def burst(
    endpoint: str, process: int, path: str, requests: Sequence[Message], *, count: int, timeout_s: float
) -> Burst:
    """Send `count` calls at once, with the requests in turn, and return when each has been answered or has timed out.

    Args:
        endpoint: address of the node.
        process: the node's process id.
        path: any method, streaming or not: a client that sends a single request begins all of them alike.
    """
    found = Burst()
    raws = [request.SerializeToString() for request in requests]
    async with AsyncExitStack() as stack:
        channels = [
            await stack.enter_async_context(grpc.aio.insecure_channel(endpoint, options=OPTIONS))
            for _ in range(CONNECTIONS)
        ]
        async with _watched(process, found):
            calls = (
                _answer(channels[number % CONNECTIONS], path, raws[number % len(raws)], timeout_s)
                for number in range(count)
            )
            found.answers.update(await asyncio.gather(*calls))
    return found


async def _answer(channel: grpc.aio.Channel, path: str, raw: bytes, timeout_s: float) -> str:
    """Read all responses, and return the final status."""
    try:
        async for _ in channel.unary_stream(path)(raw, timeout=timeout_s, wait_for_ready=True):
            pass
    except grpc.aio.AioRpcError as error:
        return error.code().name
    return "OK"


@asynccontextmanager
async def _watched(process: int, found: Burst) -> AsyncIterator[None]:
    async def look() -> None:
        while True:
            found.peak_bytes = max(found.peak_bytes, heap_bytes(process))
            await asyncio.sleep(POLL_INTERVAL_S)

    looking = asyncio.create_task(look())
    try:
        yield
    finally:
        looking.cancel()
