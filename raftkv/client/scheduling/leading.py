"""Context managers that run a block of code while this process is the leader.

`finished` runs a coroutine that never suspends on the calling thread, and `settled` awaits a result only if it is
awaitable (`threads/forwarding.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AsyncContextDecorator, AsyncExitStack, contextmanager
from typing import Any

from raftkv.client.calls import Value
from raftkv.client.coordination.asyncio_wrappers import AsyncElection
from raftkv.client.coordination.electing import Election
from raftkv.client.coordination.ownership import Ownership
from raftkv.client.coordination.signatures import this_process as this_process
from raftkv.client.scheduling.attempts import log
from raftkv.client.threads.forwarding import finished, settled
from raftkv.durations import Duration
from raftkv.errors import DeadlineExceeded, LeaseLost, Unavailable


async def _elected(election: Election | AsyncElection, value: Value | None, timeout: Duration | None) -> None:
    """Wait until elected. Without a time limit, the candidate also keeps waiting while no server can be reached."""
    is_told = False
    while True:
        try:
            await settled(election.campaign(this_process() if value is None else value, timeout=timeout))
            return
        except (LeaseLost, Unavailable, DeadlineExceeded) as error:
            if timeout is not None:
                raise
            if not is_told:
                log.warning("%r still waits to lead: %s", election, error)
                is_told = True


@contextmanager
def leading(election: Election, value: Value | None, timeout: Duration | None) -> Iterator[Election]:
    """Run a block as the leader; see `AsyncClient.leading`."""
    with election:
        finished(_elected(election, value, timeout))
        yield election


class AsyncLeading(AsyncContextDecorator):
    """Runs a block as the leader, and cancels it when the leadership is lost; see `AsyncClient.leading`.

    It is not a generator, because asyncio would close that one and an abandoned generator around it at the same time.
    """

    def __init__(self, election: AsyncElection, value: Value | None, timeout: Duration | None) -> None:
        self._election = election
        self._value = value
        self._timeout = timeout

    def _recreate_cm(self) -> AsyncLeading:
        """Give each call of a decorated function its own block."""
        return AsyncLeading(self._election, self._value, self._timeout)

    async def __aenter__(self) -> AsyncElection:
        async with AsyncExitStack() as stack:
            election = await stack.enter_async_context(self._election)
            await _elected(election, self._value, self._timeout)
            await stack.enter_async_context(CancelledWhenLost(election._inner.ownership))
            self._stack = stack.pop_all()
        return election

    async def __aexit__(self, *exception: Any) -> None:
        await self._stack.__aexit__(*exception)


class CancelledWhenLost:
    """Cancels its block when a lock or the leadership is lost, and then raises LeaseLost."""

    def __init__(self, ownership: Ownership) -> None:
        self._ownership = ownership
        self._scope = asyncio.timeout(None)

    def _cancel(self) -> None:
        if not self._scope.expired():
            self._scope.reschedule(0)

    async def __aenter__(self) -> None:
        await self._scope.__aenter__()
        self._ownership.listen(self._cancel)

    async def __aexit__(self, *exception: Any) -> None:
        self._ownership.ignore(self._cancel)
        try:
            await self._scope.__aexit__(*exception)
        except TimeoutError:
            self._ownership.require()
            raise
