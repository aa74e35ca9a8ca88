"""Choosing one of several endpoints."""

from __future__ import annotations

import asyncio

import pytest

from raftkv import Limits
from raftkv.client.transport import pool as pool_module
from raftkv.client.transport.access import Access
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.pool import Pool
from tests.support import WAIT_S


async def test_the_first_of_several_endpoints_that_connect_together_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    """This happens if the client had no processor time while the connections were established."""
    under_way: list[Connection] = []
    all_at_once = asyncio.Event()

    async def connect(connection: Connection) -> bool:
        under_way.append(connection)
        if len(under_way) == len(addresses):
            all_at_once.set()
        return await all_at_once.wait()

    monkeypatch.setattr(Connection, "connect", connect)
    monkeypatch.setattr(pool_module, "STAGGER_S", 0.001)
    addresses = [f"127.0.0.1:{port}" for port in range(1, 21)]
    pool = Pool(Access(tuple(addresses)), Limits(connect_timeout_s=WAIT_S))

    connection = await pool.connect()

    assert connection is not None
    assert connection.address == addresses[0]
    await pool.close()
