"""Tries the endpoints to which a client could move, for `leader_search.py` and `near_search.py`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftkv.client.operation import STATUS, Kind
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.interface import HEALTH_CHECK
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.transport.pool import Pool
from raftkv.pb import rpc_pb2

STEP_S: Final = 1.0
"""Time limit for each connection and request."""
HEALTH: Final = Kind(name="health", path=HEALTH_CHECK, parse=bytes, reads=True, otherwise=STATUS)
"""Its response time shows the network distance of a member. A status request would also wait for the state machine."""


@contextmanager
def trying(pool: Pool, current: Connection) -> Iterator[list[Connection]]:
    """Yield an unconnected `Connection` for each other endpoint. Afterwards, close those that the pool does not use."""
    others = [pool.open(address) for address in pool.addresses if address != current.address]
    try:
        yield others
    finally:
        for other in others:
            if other is not pool.current:
                pool.retire(other)


async def status_of(connection: Connection, cluster_id: int) -> rpc_pb2.StatusResponse | None:
    """Connect, and return the server's status if it is a member of this serving cluster, and has a leader."""
    with suppress(CallFailed, TimeoutError):
        async with asyncio.timeout(STEP_S):
            is_connected = await connection.connect()
        if is_connected:
            status: rpc_pb2.StatusResponse = await connection.call_unary(STATUS, b"", STEP_S)
            if status.header.cluster_id != cluster_id:
                # Another cluster that runs beside the client's is a *neighbour*, and no restore of it.
                connection.access.cluster.note_neighbour(connection.address, status.header.cluster_id)
            elif status.leader:
                return status
    return None


async def open_batches(connection: Connection) -> None:
    """Open the stream of batches (`batch_stream.py`). Raises CallFailed if there is none, as behind some proxies."""
    await connection.call_batch(b"", STEP_S)
    connection.batches = True


async def time_of(connection: Connection, kind: Kind, request: bytes = b"") -> float:
    """Return the seconds that a call takes. Raises CallFailed."""
    began = time.perf_counter()
    await connection.call_unary(kind, request, STEP_S)
    return time.perf_counter() - began
