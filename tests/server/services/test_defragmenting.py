"""Defragmentation blocks a node, so simultaneous requests share one run, whether their callers still wait or not.

The members run in this process. While `is_held` is set, a member's log or applier (its state machine) is paused.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.errors import DiskFullError, ResourceExhausted
from raftkv.pb import rpc_pb2 as rpc
from raftkv.server.services.maintenance import MaintenanceService
from tests.node.support import TIMEOUT_S, Member, member
from tests.server.gates import anonymous_context
from tests.support import eventually

REQUEST = rpc.DefragmentRequest()


@pytest.fixture
async def busy(tmp_path: Path) -> AsyncIterator[Member]:
    """A node whose state machine does nothing until it is released."""
    async with member(tmp_path) as this:
        this.applier.is_held = True
        yield this


@pytest.fixture
def done(busy: Member, monkeypatch: pytest.MonkeyPatch) -> list[None]:
    """One entry for each copy of the state."""
    times: list[None] = []
    defragment = busy.machine.defragment
    monkeypatch.setattr(busy.machine, "defragment", lambda: times.append(defragment()))
    return times


async def test_abandoned_defragmentation_requests_run_once(busy: Member, done: list[None], tmp_path: Path) -> None:
    """Each defragmentation blocks the node. Sixty calls whose callers have given up would block it for 20 seconds."""
    service = MaintenanceService(busy.node, tmp_path)
    for _ in range(60):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await service.defragment(REQUEST, anonymous_context(TIMEOUT_S))
    last = asyncio.create_task(service.defragment(REQUEST, anonymous_context(TIMEOUT_S)))
    await asyncio.sleep(0)

    busy.applier.release()

    assert await last == rpc.DefragmentResponse()
    assert len(done) == 1


async def test_a_request_after_a_defragmentation_starts_another(busy: Member, done: list[None], tmp_path: Path) -> None:
    busy.applier.release()
    service = MaintenanceService(busy.node, tmp_path)

    await service.defragment(REQUEST, anonymous_context(TIMEOUT_S))
    await service.defragment(REQUEST, anonymous_context(TIMEOUT_S))

    assert len(done) == 2


async def test_a_failed_defragmentation_is_reported_to_all_waiting_callers(
    busy: Member, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    service = MaintenanceService(busy.node, tmp_path)

    def without_room() -> None:
        raise DiskFullError("no room")

    with monkeypatch.context() as patched:
        patched.setattr(busy.machine, "defragment", without_room)
        both = [asyncio.create_task(service.defragment(REQUEST, anonymous_context(TIMEOUT_S))) for _ in range(2)]
        await asyncio.sleep(0)
        busy.applier.release()
        results = await asyncio.gather(*both, return_exceptions=True)

    assert [type(result) for result in results] == [ResourceExhausted] * 2
    assert await service.defragment(REQUEST, anonymous_context(TIMEOUT_S)) == rpc.DefragmentResponse()


async def test_a_failed_defragmentation_without_callers_does_not_stop_the_node(
    busy: Member, done: list[None], tmp_path: Path
) -> None:
    complaints: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: complaints.append(context))
    service = MaintenanceService(busy.node, tmp_path)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await service.defragment(REQUEST, anonymous_context(TIMEOUT_S))

    busy.node.stop()
    await eventually(lambda: not [task for task in asyncio.all_tasks() if task.get_name() == "raftkv-defragment"])

    assert complaints == []
    assert done == []


async def test_a_defragmentation_that_would_fill_the_disk_is_not_begun(
    busy: Member, done: list[None], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """While the copy fills the disk, the node cannot write its log, and stops."""
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_bavail=0, f_frsize=4096))
    busy.applier.release()

    with pytest.raises(ResourceExhausted, match="not enough room"):
        await MaintenanceService(busy.node, tmp_path).defragment(REQUEST, anonymous_context(TIMEOUT_S))

    assert done == []
