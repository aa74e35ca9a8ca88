"""Reads the member list for a client with `discover=True`. `raftkv.net.discovery` decides which endpoints it learns."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from raftkv.client.operation import MEMBERS, Operation
from raftkv.client.transport.access import Access
from raftkv.client.transport.pool import Pool, log
from raftkv.errors import RequestError
from raftkv.net.discovery import REFRESH_S
from raftkv.pb import rpc_pb2

Perform = Callable[[Operation[Any], float], Awaitable[Any]]
"""`Engine.perform`. With it, even an idle client leaves a member that is gone."""
_ANSWER_S: Final = 5.0


async def follow_members(access: Access, pool: Pool, perform: Perform) -> None:
    """Read the list after each new connection, and at intervals from the first one on."""
    await pool.has_connected.wait()
    while True:
        pool.has_connected.clear()
        await _refresh(access, pool, perform)
        with suppress(TimeoutError):
            async with asyncio.timeout(REFRESH_S):
                await pool.has_connected.wait()


async def _refresh(access: Access, pool: Pool, perform: Perform) -> None:
    own = access.cluster
    request = own.discovery.request().SerializeToString()
    try:
        found: rpc_pb2.MemberListResponse = await perform(Operation(MEMBERS, request, lambda found: found), _ANSWER_S)
    except RequestError as error:
        log.debug("the member list was not read: %s", error)
        return
    if own.id and found.header.cluster_id == own.id and own.discovery.update(found.members, access.endpoints):
        log.info("the endpoints are now %s", ", ".join(access.all_endpoints))
        pool.update_addresses()
