"""Chooses the endpoint. The client keeps one until it fails, or until `leader_search.py` finds a better one.

    current ──lost / stalled / rejects──► retired ──its last call ends──► closed
       ▲
       └── the first attempt that connects

If an endpoint refuses the connection, or does not answer within `STAGGER_S`, the next one is tried, too. A single
endpoint that does not answer gets a second attempt, which a load balancer can lead to another member.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from typing import Final

from raftkv.client.limits import Limits
from raftkv.client.operation import Operation, T
from raftkv.client.transport.access import Access
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CLOSED, CallFailed, too_late
from raftkv.client.transport.silence import Silence
from raftkv.errors import Outcome, Unavailable

log = logging.getLogger("raftkv.client")
# Without this handler, Python prints warnings in programs that do not configure logging.
log.addHandler(logging.NullHandler())

STAGGER_S: Final = 0.15
"""If an endpoint has not answered after this time, the client tries the next endpoint in parallel."""


class Pool:
    """The endpoints of one client.

    Attributes:
        addresses: "HOST:PORT" or "https://HOST:PORT", in order of preference.
        current: the connection in use; None before `connect`, and after the connection was lost.
    """

    def __init__(self, access: Access, limits: Limits) -> None:
        self.addresses = access.endpoints
        self.current: Connection | None = None
        self.silence = Silence(limits.stall_s, len(self.addresses))
        self._limits = limits
        self._access = access
        self._refusals: dict[str, str] = {}
        self._next = 0
        self._open: set[Connection] = set()
        self._closing: set[asyncio.Task[None]] = set()
        self._is_closed = False

    @property
    def trouble(self) -> str:
        """The reason why there is no connection, if known."""
        return cannot_connect(self.addresses, self._refusals)

    def another(self) -> Pool:
        """Return a pool for the same endpoints with its own connections."""
        return Pool(self._access, self._limits)

    def drop(self, connection: Connection) -> None:
        """Retire a failed connection, and advance to the next endpoint. Further calls for it do not advance again."""
        if connection is self.current:
            log.warning("lost %s", connection.address)
            self.current = None
            self.silence.left()
            self._next = (self.addresses.index(connection.address) + 1) % len(self.addresses)
        connection.retired = True
        self.landed(connection)

    def move_to(self, leader: Connection) -> None:
        """Replace the current connection, which has not failed."""
        former, self.current = self.current, leader
        self.silence.moved_to_leader()
        log.info("moved to the leader at %s", leader.address)
        if former is not None:
            self.drop(former)

    def landed(self, connection: Connection) -> None:
        """Close a connection if it is retired and has no calls in flight."""
        if connection.retired and not connection.batches_in_flight and not connection.unary_calls_in_flight:
            self._close_later(connection)

    async def connect(self) -> Connection | None:
        """Connect to the first endpoint that answers; None if all refuse or do not answer in time."""
        addresses = self.addresses[self._next :] + self.addresses[: self._next]
        is_single, stagger_s = len(addresses) == 1, STAGGER_S
        if is_single and self._limits.stall_s < self._limits.connect_timeout_s:
            addresses, stagger_s = addresses * 2, self._limits.stall_s
        attempts: dict[asyncio.Task[bool], Connection] = {}
        try:
            for position, address in enumerate(addresses):
                connection = self.open(address)
                attempts[asyncio.create_task(connection.connect())] = connection
                last = position == len(addresses) - 1
                limit_s = self._limits.connect_timeout_s if last else stagger_s
                self.current = await self._first(attempts, limit_s, all_of=last)
                if self.current is not None:
                    log.info("connected to %s", self.current.address)
                    self._refusals.clear()
                    return self.current
                if is_single and not attempts:
                    break  # It has refused.
            self._refusals |= {connection.address: "no answer" for connection in attempts.values()}
            return None
        finally:
            await self._abandon(attempts)

    def open(self, address: str) -> Connection:
        """Create a connection for the caller to connect. It is closed with the pool, or when retired and idle.

        Raises:
            CallFailed: the pool is closed.
        """
        if self._is_closed:
            raise CallFailed(CLOSED)
        connection = Connection(address, self._access, self.silence)
        self._open.add(connection)
        return connection

    async def close(self) -> None:
        """Close every connection, and cancel its calls."""
        self.current, self._is_closed = None, True
        for connection in list(self._open):
            self._close_later(connection)
        await asyncio.gather(*self._closing)

    async def _first(
        self, attempts: dict[asyncio.Task[bool], Connection], limit_s: float, *, all_of: bool
    ) -> Connection | None:
        """Return the first connection that succeeds. Returns None after `limit_s`, or as soon as an endpoint refuses.
        With `all_of`, all endpoints must refuse.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + limit_s
        while attempts:
            done, _ = await asyncio.wait(attempts, timeout=end - loop.time(), return_when=asyncio.FIRST_COMPLETED)
            winners = [connection for task, connection in attempts.items() if task in done and task.result()]
            if winners:
                return winners[0]
            for task in done:
                refused = attempts.pop(task)
                self._refusals[refused.address] = refused.refusal
                self._close_later(refused)
            if not done or not all_of:
                return None
        return None

    async def _abandon(self, attempts: dict[asyncio.Task[bool], Connection]) -> None:
        for task, connection in attempts.items():
            if connection is not self.current:
                task.cancel()
                self._close_later(connection)
        await asyncio.gather(*attempts, return_exceptions=True)

    def _close_later(self, connection: Connection) -> None:
        if connection in self._open:
            self._open.discard(connection)
            task = asyncio.create_task(connection.close())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)


def cannot_connect(addresses: Sequence[str], refusals: Mapping[str, str]) -> str:
    """Return an error text that says for each endpoint why the client cannot connect to it."""
    told = (f"{address}: {refusals[address]}" if refusals.get(address) else address for address in addresses)
    return f"cannot connect to {', '.join(told)}"


async def ask_one(pool: Pool, operation: Operation[T], address: str, timeout: float) -> T:
    """Send a new operation to `address`, on its own connection and without retries. `timeout` includes connecting.

    Raises:
        RequestError: the request failed. Its `outcome` says whether a write might have been applied.
    """
    connection = pool.open(address)
    connection.unary_calls_in_flight += 1
    connection.retired = True  # Close the connection after this call.
    is_sent = False
    try:
        async with asyncio.timeout(timeout):
            if not await connection.connect():
                why = cannot_connect([address], {address: connection.refusal})
                raise Unavailable(why, outcome=Outcome.NOT_APPLIED)
            is_sent = True
            return operation.convert(await connection.call_unary(operation.kind, operation.request, timeout))
    except (TimeoutError, asyncio.CancelledError) as end:
        operation.in_doubt = is_sent and not operation.kind.reads
        if isinstance(end, asyncio.CancelledError):
            raise
        raise too_late(f"no answer from {address}", operation.outcome_unsent) from None
    except CallFailed as failed:
        raise failed.failure.error(operation) from failed
    finally:
        connection.unary_calls_in_flight -= 1
        pool.landed(connection)
