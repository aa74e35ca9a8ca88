"""Requests that arrive slowly or never completely, and the memory that they hold."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

import grpc
import pytest

from raftkv.net.grpc_messages import framed
from raftkv.net.listeners import uploads
from raftkv.net.listeners.call import Call
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import MethodCounts, Rpc
from raftkv.net.listeners.uploads import ClientMemory, Upload
from raftkv.pb import paths
from raftkv.pb.services import methods
from raftkv.server.gateway.routes import api_answer
from raftkv.server.gateway.rpc import Rpcs
from raftkv.system.memory_budget import MemoryBudget, Room, Use
from tests.rigs.memory_loads import Target, as_json
from tests.support import eventually, free_port

REQUEST = bytes(60_000)
SIZE_BYTES = 20 * len(REQUEST)
WAIT_S = 20.0


async def ignore(_request: bytes, _call: Call) -> bytes:
    return b""


async def read_all(requests: AsyncIterator[bytes], _call: Call) -> None:
    async for _ in requests:
        pass


@asynccontextmanager
async def served() -> AsyncIterator[tuple[str, MemoryBudget]]:
    """A port with a small budget. Each token is the name of its user."""
    budget = MemoryBudget(lambda _: Room(0, SIZE_BYTES))
    memory = ClientMemory(budget, lambda sender: next((str(value) for _, value in sender.metadata), None))
    rpcs = {
        paths.PUT: Rpc(method=methods()["etcdserverpb.KV"]["Put"], counts=MethodCounts(), unary=ignore),
        paths.WATCH: Rpc(method=methods()["etcdserverpb.Watch"]["Watch"], counts=MethodCounts(), streaming=read_all),
    }
    address, answer = f"127.0.0.1:{free_port()}", api_answer(Rpcs(rpcs, request_bytes_max=1 << 20, memory=memory), {})
    port = Listener([f"http://{address}"], flag="", rpcs=rpcs, answer=answer, message_bytes_max=1 << 20, memory=memory)
    port.bind()
    await port.open()
    yield address, budget
    await port.close(0.0)


def stall(target: Target, stack: ExitStack, route: str) -> None:
    if route == "json":
        target.post_without_reading(stack, "/v3/kv/put", as_json(value=REQUEST[:45_000]), missing_bytes=50_000)
    else:
        target.call_without_reading(stack, route, framed(REQUEST)[:10_000], is_whole=False)


@pytest.mark.parametrize("route", [paths.PUT, paths.WATCH, "json"])
async def test_a_stalled_upload_ends_and_releases_its_memory(route: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "CHECK_S", 0.01)
    monkeypatch.setattr(uploads, "SILENT_CHECKS_MAX", 10**9)
    async with served() as (address, budget):
        with ExitStack() as stack:
            stall(Target(address, "ann"), stack, route)
            await eventually(lambda: budget.used[Use.UPLOADS] >= len(REQUEST))

            monkeypatch.setattr(uploads, "SILENT_CHECKS_MAX", 1)

            await eventually(lambda: budget.used_bytes == 0)


@pytest.mark.parametrize("route", [paths.PUT, paths.WATCH, "json"])
async def test_uploads_without_a_login_leave_the_memory_to_users(route: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "CHECK_S", 3600.0)
    async with served() as (address, budget), grpc.aio.insecure_channel(address) as channel:
        with ExitStack() as stack:
            for _ in range(30):
                stall(Target(address), stack, route)
            await eventually(lambda: budget.refusals[Use.STRANGERS] == 29)

            await channel.unary_unary(paths.PUT)(REQUEST, metadata=[("token", "ann")], timeout=WAIT_S)
            await channel.unary_unary(paths.PUT)(b"a login", timeout=WAIT_S)

        await eventually(lambda: budget.used_bytes == 0)


@pytest.mark.parametrize(("arrived_bytes", "is_ended"), [(1, True), (uploads.STEADY_BYTES, False)])
async def test_only_a_steady_upload_continues_while_memory_is_short(
    arrived_bytes: int, is_ended: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uploads, "CHECK_S", 0.001)
    memory, errors = ClientMemory(), []
    upload = Upload(memory, None, errors.append)

    for _ in range(20):
        memory.budget.share(Use.READS).refusal(1)
        upload.expect_more(20 * arrived_bytes)
        await asyncio.sleep(0)
        time.sleep(0.001)  # noqa: ASYNC251 - at most one check is due in each turn

    upload.close()
    assert bool(errors) == is_ended
