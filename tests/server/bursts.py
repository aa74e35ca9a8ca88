"""Any RPC, many times at once: the answers, and the memory that the node used."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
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
    endpoint: str,
    process: int,
    path: str,
    requests: Sequence[Message],
    *,
    count: int,
    timeout_s: float,
    meanwhile: Callable[[], None],
) -> Burst:
    """Send `count` calls at once, with the requests in turn, and return when each has been answered or has timed out.

    Args:
        endpoint: address of the node.
        process: the node's process id.
        path: any method, streaming or not: a client that sends a single request begins all of them alike.
        meanwhile: runs on a thread, from the end of the first call on. Until it returns, each caller calls once more.
    """
    found = Burst()
    raws = [request.SerializeToString() for request in requests]
    has_begun, is_over = asyncio.Event(), asyncio.Event()

    async def call_twice(channel: grpc.aio.Channel, raw: bytes) -> None:
        found.answers.update([await _answer(channel, path, raw, timeout_s)])
        has_begun.set()
        if not is_over.is_set():
            found.answers.update([await _answer(channel, path, raw, timeout_s)])

    async with AsyncExitStack() as stack:
        channels = [
            await stack.enter_async_context(grpc.aio.insecure_channel(endpoint, options=OPTIONS))
            for _ in range(CONNECTIONS)
        ]
        async with _watched(process, found), asyncio.TaskGroup() as group:
            for number in range(count):
                group.create_task(call_twice(channels[number % CONNECTIONS], raws[number % len(raws)]))
            await has_begun.wait()
            await asyncio.to_thread(meanwhile)
            is_over.set()
    return found


def first_status(endpoint: str, path: str, request: Message, timeout_s: float) -> str:
    """Make one call on a new connection. Returns "OK" at its first response, or else its status."""
    with grpc.insecure_channel(endpoint, options=OPTIONS) as channel:
        try:
            next(channel.unary_stream(path)(request.SerializeToString(), timeout=timeout_s), None)
        except grpc.RpcError as error:
            return error.code().name
    return "OK"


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
