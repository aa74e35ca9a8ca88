"""Context managers that run a block of code while this process is the leader."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from raftkv.client.calls import Value
from raftkv.client.coordination.electing import AsyncElection, Election
from raftkv.client.coordination.ownership import Ownership
from raftkv.client.scheduling.attempts import log
from raftkv.client.threads.forwarding import finished, settled
from raftkv.errors import DeadlineExceeded, LeaseLost, Unavailable


def this_process() -> str:
    """Return the host name and the process ID, so that operators can identify this process."""
    return f"{socket.gethostname()}:{os.getpid()}"


async def _elected(election: Election | AsyncElection, value: Value | None, timeout: float | None) -> None:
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
def leading(election: Election, value: Value | None, timeout: float | None) -> Iterator[Election]:
    """Run a block as the leader; see `AsyncClient.leading`."""
    with election:
        finished(_elected(election, value, timeout))
        yield election


@asynccontextmanager
async def leading_async(
    election: AsyncElection, value: Value | None, timeout: float | None
) -> AsyncIterator[AsyncElection]:
    """Run a block as the leader, and cancel it when the leadership is lost; see `AsyncClient.leading`."""
    async with election:
        await _elected(election, value, timeout)
        async with cancelled_when_lost(election.hold):
            yield election


@asynccontextmanager
async def cancelled_when_lost(hold: Ownership) -> AsyncIterator[None]:
    """Cancel the block of code when a lock or the leadership is lost.

    Raises:
        LeaseLost: the lock or the leadership was lost, so the block was cancelled.
    """
    scope = asyncio.timeout(None)

    def cancel() -> None:
        if not scope.expired():
            scope.reschedule(0)

    try:
        async with scope:
            hold.listen(cancel)
            try:
                yield
            finally:
                hold.ignore(cancel)
    except TimeoutError:
        if scope.expired():
            hold.require()
        raise
