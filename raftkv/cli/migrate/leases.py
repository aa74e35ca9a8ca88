"""Copies leases to another cluster, for `raftkv migrate` and `raftkv make-mirror`.

No watch reports renewals, so both clusters are polled. A copy is renewed only while its original has more time left. It
therefore expires by itself when the holder or the source has died, even if both clusters are the same one.

A lease with `countsStops` only gives keys a TTL, and has never been renewed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import islice
from typing import Final, Self

from raftkv.client import AsyncClient
from raftkv.client.coordination import lease_calls
from raftkv.client.operation import Operation
from raftkv.errors import LEASE_EXISTS, DeadlineExceeded, FailedPrecondition, Unavailable
from raftkv.pb.rpc_pb2 import LeaseTimeToLiveRequest, LeaseTimeToLiveResponse

OUTAGES: Final = (Unavailable, DeadlineExceeded)
"""Errors after which the server or the connection might recover."""
LEASES_IN_FLIGHT: Final = 256
POLL_S: Final = 0.2
LATE_S: Final = 2
"""The copy of a key's TTL is longer by this, so that the key expires at the source first."""


class Leases:
    """The copies of leases, with the IDs of their originals. They are renewed inside `async with`."""

    def __init__(self, source: AsyncClient, destination: AsyncClient) -> None:
        self._source = source
        self._destination = destination
        self._check_at: dict[int, float] = {}
        self._has_lost_keys = False
        self._renewing: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        self._renewing = asyncio.create_task(self._renew())
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._renewing is not None
        self._renewing.cancel()
        with suppress(asyncio.CancelledError):
            await self._renewing

    def take_loss(self) -> bool:
        """Return whether a copy has expired before its original since the last call, as during an outage.

        Raises:
            RequestError: a renewal was rejected.
        """
        if self._renewing is not None and self._renewing.done():
            self._renewing.result()
        has_lost_keys, self._has_lost_keys = self._has_lost_keys, False
        return has_lost_keys

    async def copy(self, leases: Iterable[int]) -> set[int]:
        """Grant the leases that have no copy yet. Returns those that have ended at the source."""
        return await self.check({lease for lease in leases if lease and lease not in self._check_at})

    async def check(self, leases: Iterable[int]) -> set[int]:
        """Like `copy`, but also renew or replace the known copies."""
        return await _failing(self._check, leases)

    async def hand_over(self, leases: Iterable[int]) -> set[int]:
        """Like `check`, and give the holders a whole TTL to arrive at the destination."""
        return await _failing(lambda lease: self._check(lease, renews=True), leases)

    async def _renew(self) -> None:
        while True:
            began = time.monotonic()
            due = [lease for lease, check_at in self._check_at.items() if check_at <= began]
            with suppress(*OUTAGES):  # These leases are still due in the next round.
                await self.check(due)
            await asyncio.sleep(POLL_S)

    async def _check(self, lease: int, *, renews: bool = False) -> bool:
        # The original is read last, so it cannot seem to have more time left than an equal copy.
        left_s = (await _time_to_live(self._destination, lease)).TTL
        original = await _time_to_live(self._source, lease)
        if original.grantedTTL <= 0:
            self._check_at.pop(lease, None)
            return False
        if left_s < 0:
            self._has_lost_keys |= lease in self._check_at and original.TTL > 0
            left_s = await self._grant(lease, original)
        elif (renews or left_s < original.TTL) and not original.countsStops:
            left_s = (await self._destination._sender.send(lease_calls.keep_alive(lease), None)).TTL
        self._check_at[lease] = time.monotonic() + left_s / 3
        return True

    async def _grant(self, lease: int, original: LeaseTimeToLiveResponse) -> int:
        """Return the seconds that the copy has left, or 0 if they are unknown."""
        ttl = max(original.TTL, 0) + LATE_S if original.countsStops else original.grantedTTL
        request = lease_calls.grant(lease, ttl, counts_stops=original.countsStops)
        try:
            return await self._destination._sender.send(request, None)
        except FailedPrecondition as error:
            if error.message != LEASE_EXISTS:
                raise
            return 0


async def _failing(check: Callable[[int], Awaitable[bool]], leases: Iterable[int]) -> set[int]:
    """Check many leases concurrently, and return those whose result is False."""
    rest, failing = iter(leases), set[int]()
    while some := list(islice(rest, LEASES_IN_FLIGHT)):
        results = await asyncio.gather(*map(check, some), return_exceptions=True)
        for lease, result in zip(some, results, strict=True):
            if isinstance(result, BaseException):
                raise result
            if not result:
                failing.add(lease)
    return failing


async def _time_to_live(client: AsyncClient, lease: int) -> LeaseTimeToLiveResponse:
    request = LeaseTimeToLiveRequest(ID=lease, kind=True).SerializeToString()
    operation = Operation[LeaseTimeToLiveResponse](lease_calls.TIME_TO_LIVE, request, lambda response: response)
    return await client._sender.send(operation, None)
