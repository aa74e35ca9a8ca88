"""Keeps a client with its cluster, although an endpoint leads to another one after a typo, or at a reused address.

The first response names the client's cluster. Every later connection asks its server before it is used. A server of
another cluster is refused, and starts a *survey*, which asks all endpoints and open connections again and again:

    the own cluster answers, and has a leader ──► stay; the other one is a *neighbour*, and no restore
    the own cluster answers without a leader ───► stay; this might be the last member of a burnt cluster
    only the other one answers for `GONE_S` ────► follow it, as after a restore

A neighbour is followed only if all endpoints lead to it. If no connection is open either, there is nothing to survey.
An address that is only remembered (`raftkv.net.lookup`) is no evidence of a restore, because it might have a new owner.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from raftkv.client.transport.access import Access
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.transport.own_cluster import last_id_at, refusal_of

GONE_S: Final = 3.0
"""Longer than a short disturbance, and shorter than the default timeout of a call."""
ROUNDS: Final = 10
"""That time is counted in answers of the other cluster, so it does not pass while the client is paused or cut off."""


class ClusterCheck:
    """The checks of one client. Its pools share this object.

    Args:
        access: holds the client's `OwnCluster`.
        in_use: returns the connections that the pools use.
    """

    def __init__(self, access: Access, in_use: Callable[[], Iterable[Connection]]) -> None:
        self._access = access
        self._own = access.cluster
        self._in_use = in_use
        self._found: dict[str, int] = {}
        """The other clusters that have answered since the last connection to the own one, by endpoint."""
        self._surveys: dict[int, asyncio.Task[None]] = {}
        """The surveys in progress, by the ID of the other cluster."""

    async def admits(self, connection: Connection, timeout: float, *, must_answer: bool) -> bool:
        """Return whether a new connection may be used; if not, set its `refusal`. With `must_answer`, always make a call."""
        own = self._own
        expected = own.id or (last_id_at(connection.address) if connection.is_recalled else 0)
        if not expected:
            return not must_answer or await connection.probe(timeout)
        try:
            cluster_id, _ = await connection.identify(timeout)
        except CallFailed as failed:
            connection.refusal = failed.failure.message
            return False
        if cluster_id == expected:
            own.is_hidden = False
            self._found.clear()
            return True
        if not (own.matches(cluster_id) or connection.is_recalled):
            self._consider(connection.address, cluster_id)
        if own.matches(cluster_id):
            return True
        connection.refusal = refusal_of(cluster_id, expected)
        return False

    async def close(self) -> None:
        self._in_use = tuple  # Break the reference cycle with the pools.
        surveys = list(self._surveys.values())
        for survey in surveys:
            survey.cancel()
        if surveys:
            await asyncio.wait(surveys)

    def _consider(self, address: str, other_id: int) -> None:
        self._found[address] = other_id
        is_everywhere = all(self._found.get(one) == other_id for one in self._access.endpoints)
        if is_everywhere and not any(one.is_ready for one in self._in_use()):
            self._follow(other_id)
        elif other_id not in self._surveys and (is_everywhere or other_id not in self._own.neighbours):
            self._surveys[other_id] = asyncio.create_task(self._survey(address, other_id))
            self._surveys[other_id].add_done_callback(lambda _: self._surveys.pop(other_id))

    def _follow(self, other_id: int) -> None:
        self._own.adopt(other_id, self._access.endpoints)
        if not self._own.is_hidden:
            for connection in self._in_use():
                connection.abandon()

    async def _survey(self, address: str, other_id: int) -> None:
        own_id = self._own.id
        leaders: list[bool] = []  # For each answer of the own cluster, whether it had a leader.
        async with asyncio.TaskGroup() as group:
            others = (one for one in self._access.endpoints if one != address)
            asking = [group.create_task(self._keep_dialing(one, leaders)) for one in others]
            asking += [group.create_task(self._keep_asking(one, leaders)) for one in self._in_use()]
            has_lasted = await self._keeps_answering(address, other_id, until=lambda: any(leaders))
            for task in asking:
                task.cancel()
        if self._own.id != own_id:
            return
        if any(leaders):
            self._own.note_neighbour(address, other_id)
        elif has_lasted and not leaders:
            self._follow(other_id)

    async def _keeps_answering(self, address: str, other_id: int, *, until: Callable[[], bool]) -> bool:
        """Return whether the other cluster answers for `GONE_S`, or until the condition holds."""
        connection = Connection(address, self._access)
        try:
            async with asyncio.timeout(GONE_S):
                await connection.connect()
            for _ in range(ROUNDS):
                await asyncio.sleep(GONE_S / ROUNDS)
                if until():
                    break
                if (await connection.identify(GONE_S))[0] != other_id:
                    return False
        except (CallFailed, TimeoutError):
            return False
        finally:
            await connection.close()
        return True

    async def _keep_dialing(self, address: str, leaders: list[bool]) -> None:
        while True:
            connection = Connection(address, self._access)
            try:
                await connection.connect()
                await self._keep_asking(connection, leaders)
            finally:
                await connection.close()
            await asyncio.sleep(GONE_S / ROUNDS)

    async def _keep_asking(self, connection: Connection, leaders: list[bool]) -> None:
        """Add the answers of the own cluster to `leaders`, until a call fails."""
        with suppress(CallFailed):
            while True:
                cluster_id, has_leader = await connection.identify(GONE_S)
                if cluster_id == self._own.id:
                    leaders.append(has_leader)
                await asyncio.sleep(GONE_S / ROUNDS)
