"""Every method, with a large request and large responses, is left open. The memory that stays must be counted.

A `Target` is the member under test, with the token for its calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import grpc
import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from raftkv.pb.varint import varint
from tests.guards.installation import KEY, LEASE
from tests.guards.requests import harmless_fields
from tests.guards.routes import METHODS
from tests.rigs.gauges import heap_bytes
from tests.rigs.memory_loads import OPTIONS, Target, enable_users
from tests.support import eventually

pytestmark = [pytest.mark.long, pytest.mark.real_starts]

LARGE = bytes(1_100_000)
"""The C library returns such a block to the kernel when it is freed."""
UNKNOWN_FIELD = varint(999 << 3 | 2) + varint(len(LARGE)) + LARGE
CALLS = 40
SLACK_BYTES = 20 << 20
PATIENCE_S = 0.2
"""A call that lasts longer is repeated. Repeating a slow one that ends does no harm."""
RECEIVED = "etcd_network_client_grpc_received_bytes_total"


@pytest.fixture(scope="module", params=["user", "stranger"])
def member(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Target, int]]:
    with LocalCluster.temporary(nodes=1, proxy=False, parent=tmp_path_factory.mktemp("open")) as cluster:
        cluster.up()
        target = Target(cluster.endpoint("n1"))
        with target.caller() as caller:
            caller.call(paths.LEASE_GRANT, ID=LEASE, TTL=3600)
            caller.call(paths.PUT, key=KEY, value=LARGE, lease=LEASE)
        if request.param == "stranger":
            enable_users(target)
        yield target, cluster.pid("n1") or 0


def requests_of(path: str) -> list[bytes]:
    """A request that is large, and a small one whose response is large if the method returns values."""
    fields = harmless_fields().get(path, {})
    if path in (paths.LOCK, paths.CAMPAIGN):
        fields = {"name": b"taken"}  # Each call gets its own lease, and waits behind the first one.
    request = METHODS[path].request_type(**fields).SerializeToString()
    return [request + UNKNOWN_FIELD, request]


async def call(channel: grpc.aio.Channel, path: str, request: bytes, is_settled: asyncio.Event) -> None:
    """Send one request, leave the call open if the method allows it, and read all responses."""
    is_stream = METHODS[path].client_streaming
    responses = channel.stream_stream(path)() if is_stream else channel.unary_stream(path)(request)
    try:
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            if is_stream:
                await responses.write(request)
            while await responses.read() is not grpc.aio.EOF:
                is_settled.set()
    finally:
        is_settled.set()
        responses.cancel()


async def leave_open(channel: grpc.aio.Channel, path: str, request: bytes) -> list[asyncio.Task[None]]:
    """Return the open calls, which have begun one after the other. There are none if the method ends them."""
    tasks: list[asyncio.Task[None]] = []
    for number in range(CALLS):
        is_settled = asyncio.Event()
        tasks.append(asyncio.create_task(call(channel, path, request, is_settled)))
        if number < 2:
            await asyncio.wait(tasks[-1:], timeout=PATIENCE_S)
            responds = is_settled.is_set()
        elif responds:
            await is_settled.wait()
        if number and tasks[-1].done():
            break
    return [task for task in tasks if not task.done()]


@pytest.mark.parametrize("path", METHODS)
async def test_an_open_call_keeps_no_message_that_is_not_counted(member: tuple[Target, int], path: str) -> None:
    target, pid = member
    for request in requests_of(path):
        before, received = heap_bytes(pid), target.metric(RECEIVED)
        async with grpc.aio.insecure_channel(target.endpoint, options=OPTIONS) as channel:
            tasks = await leave_open(channel, path, request)

            def is_counted(before: int = before, sent: float = received + len(tasks) * len(request)) -> bool:
                uncounted_bytes = heap_bytes(pid) - before - target.metric("raftkv_client_memory_bytes")
                return target.metric(RECEIVED) >= sent and uncounted_bytes < SLACK_BYTES

            try:
                await eventually(is_counted)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
