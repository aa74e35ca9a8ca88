"""Moves a client's connections to the new login in its file, while the old one still works.

A connection presents its login once, and a session belongs to that login. If the client waited until the connection
breaks, it could not repeat its unanswered writes with the new login. And no member could tell that the file has been
replaced, which the doctor must know before the old secret is retired.

As with any move, the client keeps its connection until the new one has answered. If the old login is revoked first,
`Connection.ends_for_new_login` leaves it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from raftkv.client.operation import STATUS
from raftkv.client.transport.candidates import STEP_S, status_of
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.transport.pool import Pool, log
from raftkv.net.client_tls import ClientTls
from raftkv.net.login_file import CHECK_INTERVAL_S

Move = Callable[[Connection, Connection], Awaitable[None]]
"""Replaces the first connection by the second."""


class LoginFollower:
    """Checks the login file at intervals, in tasks from `spawn`. Without such a file, it does nothing."""

    def __init__(self, tls: ClientTls | None, spawn: Callable[[Coroutine[Any, Any, None]], object]) -> None:
        self._moves: dict[Pool, Move] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._reported: bytes | None = None
        """The last login whose failure was logged."""
        self._begin_check: Callable[[], object] | None = None
        if tls is not None and tls.login_in_file is not None:
            self._begin_check = lambda: spawn(self._check(tls))
            self._schedule()

    def add(self, pool: Pool, move: Move) -> None:
        if self._begin_check is not None:
            self._moves[pool] = move

    def close(self) -> None:
        self._moves, self._begin_check = {}, None  # Break the reference cycles with the engine.
        if self._timer is not None:
            self._timer.cancel()

    def _schedule(self) -> None:
        """All clients of a process check at the same moment, so that they share one read of the file."""
        if self._begin_check is not None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(CHECK_INTERVAL_S - loop.time() % CHECK_INTERVAL_S, self._begin_check)

    async def _check(self, tls: ClientTls) -> None:
        await tls.read_again_async()
        for pool, move in list(self._moves.items()):
            current = pool.current
            if current is not None and current.is_ready and current.login_in_file != tls.login_in_file:
                with suppress(CallFailed, TimeoutError):  # The next check tries again.
                    await self._renew(pool, current, move)
        self._schedule()

    async def _renew(self, pool: Pool, current: Connection, move: Move) -> None:
        cluster_id = current.access.cluster.id or (await current.call_unary(STATUS, b"", STEP_S)).header.cluster_id
        renewed = pool.open(current.address)
        try:
            if await status_of(renewed, cluster_id) is not None:
                await move(current, renewed)
            elif self._reported != renewed.login_in_file:
                self._reported = renewed.login_in_file
                why = renewed.refusal or "it is revoked, or the member cannot serve"
                log.warning("the new login does not work at %s, so the old one stays in use: %s", current.address, why)
        finally:
            if renewed is not pool.current:
                pool.retire(renewed)
