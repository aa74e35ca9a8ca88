"""A node that is about to close refuses batches, so that none is in transit when it does."""

from __future__ import annotations

import asyncio
import time
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftkv.errors import Outcome, Unavailable
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services import batches as store_service
from raftkv.server.services.batches import SEND_AWAY_MAX_S, StoreService
from tests.server.gates import anonymous_context

STOPPING = cast(Node, SimpleNamespace(serving=SimpleNamespace(is_stopping=True)))
LIMITS = WriteChecks(request_bytes_max=1024, txn_ops_max=1)
EMPTY = store_pb2.BatchRequest().SerializeToString()


@pytest.mark.long
async def test_a_batch_refused_by_a_closing_node_is_reported_as_not_applied() -> None:
    """gRPC cancels calls that a closing server has not started, and then the client cannot know whether a write was
    applied.
    """
    store = StoreService(STOPPING, LIMITS, LongReadLimit())
    going = asyncio.create_task(store.send_away())
    await asyncio.sleep(0)

    with pytest.raises(Unavailable) as refused:
        await store.batch(EMPTY, anonymous_context(1.0))

    assert refused.value.outcome is Outcome.NOT_APPLIED
    await going


@pytest.mark.long
async def test_a_closing_node_waits_a_limited_time_for_its_clients_to_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store_service, "QUIET_S", 0.9 * SEND_AWAY_MAX_S)  # Longer than a pause of a busy host.
    store = StoreService(STOPPING, LIMITS, LongReadLimit())
    began = time.monotonic()
    going = asyncio.create_task(store.send_away())

    async def stubborn_client() -> None:
        while not going.done():
            await asyncio.gather(_asks(store), return_exceptions=True)

    await asyncio.gather(going, stubborn_client())

    assert time.monotonic() - began >= SEND_AWAY_MAX_S


async def _asks(store: StoreService) -> Any:
    await asyncio.sleep(0.005)
    return await store.batch(EMPTY, anonymous_context(1.0))
