"""Keeps a client with its cluster, although an endpoint leads to another one after a typo, or at a reused address.

The first response names the client's cluster. Every later connection asks its server before it is used. A server of
another cluster is refused, and starts a *survey*, which asks all endpoints and open connections again and again:

    the own cluster answers, and has a leader ──► stay; the other one is a *neighbour*, and no restore
    the own cluster answers without a leader ───► stay; this might be the last member of a burnt cluster
    only the other one answers for `GONE_S` ────► follow it, as after a restore

A neighbour is followed only if all endpoints keep leading to it. If no connection is open either, there is nothing to
survey. A typo must be found before the own cluster has an outage, so the client also asks its `strangers` once.
An address that is only remembered (`raftkv.net.lookup`) is no evidence of a restore, because it might have a new owner.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any, Final

from raftkv.client.operation import MEMBERS, STATUS
from raftkv.client.transport.access import Access
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.transport.own_cluster import LINEARIZABLE, last_id_at, refusal_of, strangers
from raftkv.net.same_cluster import GONE_S

ROUNDS: Final = 10
"""`GONE_S` is counted in answers of the other cluster, so it does not pass while the client is paused or cut off."""
DIALS_FOUND: Final = 3
"""An endpoint leads to another cluster after so many dials. Its name or its load balancer can have several servers."""
STRANGERS_AFTER_S: Final = 2.0
"""Time before the client looks for `strangers`, so that short programs do not."""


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
        self._found: Counter[tuple[str, int]] = Counter()
        """Dials that have reached another cluster since the last one to the own, by endpoint and cluster ID."""
        self._surveys: dict[int, list[bool]] = {}
        """By the ID of the other cluster: for each answer of the own cluster so far, whether it had a leader."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._has_lost = False

    def lost(self) -> None:
        """Call this when a pool gives a connection up. Its server might have restarted, which can end the login."""
        self._has_lost = True

    def connected(self) -> None:
        """Call this when a pool begins to use a connection."""
        if self._timer is None and len(self._access.endpoints) > 1 and self._access.channels is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(STRANGERS_AFTER_S, lambda: self._spawn(self._ask_strangers()))

    async def admits(self, connection: Connection, timeout: float, *, must_answer: bool) -> bool:
        """Return whether a new connection may be used; if not, set its `refusal`. With `must_answer`, always make a call."""
        own = self._own
        expected = own.id or (last_id_at(connection.address) if connection.is_recalled else 0)
        if not expected:
            return not must_answer or await connection.probe(timeout)
        try:
            is_own = self._has_lost and await connection.cluster_without_login(timeout) == expected
            cluster_id, has_leader = (expected, False) if is_own else await connection.identify(timeout)
        except CallFailed as failed:
            connection.refusal = failed.failure.message
            return False
        if cluster_id == expected:
            own.is_hidden = False
            self._found.clear()
            self._own_has_answered(has_leader)
            return True
        if not (own.matches(cluster_id) or connection.is_recalled):
            self._consider(connection.address, cluster_id)
        if own.matches(cluster_id):
            return True
        connection.refusal = refusal_of(cluster_id, expected)
        return False

    async def close(self) -> None:
        self._in_use = tuple  # Break the reference cycle with the pools.
        if self._timer is not None:
            self._timer.cancel()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _ask_strangers(self) -> None:
        current = next(iter(self._in_use()), None)
        if current is None or not self._own.id:
            return
        try:
            if self._own.question is STATUS:
                await current.identify(GONE_S)  # If that is denied, it would cost the first failover a round trip.
            members = (await current.call_unary(MEMBERS, b"", GONE_S)).members
        except CallFailed:
            return  # A failover might still find them.
        for address in strangers(self._access.endpoints, [url for one in members for url in one.clientURLs]):
            self._spawn(self._ask_stranger(address))

    async def _ask_stranger(self, address: str) -> None:
        connection = Connection(address, self._access)
        try:
            with suppress(CallFailed, TimeoutError):
                async with asyncio.timeout(GONE_S):
                    if await connection.connect():
                        await connection.cluster_without_login(GONE_S)  # It drops a token that would get no answer.
                        cluster_id, _ = await connection.identify(GONE_S)
                        if not (self._own.matches(cluster_id) or connection.is_recalled):
                            self._consider(address, cluster_id)
                            self._own_has_answered(has_leader=False)  # It has just sent the members.
        finally:
            await connection.close()

    def _consider(self, address: str, other_id: int) -> None:
        self._found[address, other_id] += 1
        is_everywhere = all(self._found[one, other_id] >= DIALS_FOUND for one in self._access.endpoints)
        if is_everywhere and not any(one.is_ready for one in self._in_use()):
            self._follow(other_id)
        elif other_id not in self._surveys and (is_everywhere or other_id not in self._own.neighbours):
            self._surveys[other_id] = []
            self._spawn(self._survey(address, other_id))

    def _own_has_answered(self, has_leader: bool) -> None:
        for leaders in self._surveys.values():
            leaders.append(has_leader)

    def _follow(self, other_id: int) -> None:
        self._own.adopt(other_id, self._access.endpoints)
        if not self._own.is_hidden:
            for connection in self._in_use():
                connection.abandon()

    async def _survey(self, address: str, other_id: int) -> None:
        own_id, leaders = self._own.id, self._surveys[other_id]
        try:
            async with asyncio.TaskGroup() as group:
                others = (one for one in self._access.endpoints if one != address)
                asking = [group.create_task(self._keep_dialing(one)) for one in others]
                asking += [group.create_task(self._keep_asking(one)) for one in self._in_use()]
                has_lasted = await self._keeps_answering(address, other_id, until=lambda: any(leaders))
                for task in asking:
                    task.cancel()
        finally:
            del self._surveys[other_id]
        if self._own.id != own_id:
            return
        if any(leaders):
            self._own.note_neighbour(address, other_id)
        elif leaders:
            self._own.warn_of(address, other_id)
        elif has_lasted:
            self._follow(other_id)

    async def _keeps_answering(self, address: str, other_id: int, *, until: Callable[[], bool]) -> bool:
        """Return whether the other cluster answers for `GONE_S`, or until the condition holds."""
        connection = Connection(address, self._access)
        try:
            async with asyncio.timeout(GONE_S):
                await connection.connect()
            asked_at = time.monotonic()
            for _ in range(ROUNDS):
                await asyncio.sleep(asked_at + GONE_S / ROUNDS - time.monotonic())
                if until():
                    break
                asked_at = time.monotonic()
                if (await connection.identify(GONE_S))[0] != other_id:
                    return False
        except (CallFailed, TimeoutError):
            return False
        finally:
            await connection.close()
        return True

    async def _keep_dialing(self, address: str) -> None:
        while True:
            connection = Connection(address, self._access)
            try:
                await connection.connect()
                await self._keep_asking(connection)
            finally:
                await connection.close()
            await asyncio.sleep(GONE_S / ROUNDS)

    async def _keep_asking(self, connection: Connection) -> None:
        """Record the answers of the own cluster, until a call fails."""
        with suppress(CallFailed):
            while True:
                cluster_id, has_leader = await connection.identify(GONE_S)
                if cluster_id == self._own.id:
                    self._own_has_answered(has_leader)
                    if self._own.question is MEMBERS:  # Its response names no leader.
                        await connection.call_unary(MEMBERS, LINEARIZABLE, GONE_S)
                        self._own_has_answered(has_leader=True)
                await asyncio.sleep(GONE_S / ROUNDS)
