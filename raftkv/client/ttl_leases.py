"""Leases for keys with a TTL. Many keys share one lease, which is never renewed.

    put("session/ann", …, ttl=3600) ─┐
    put("session/bob", …, ttl=3600) ─┼─► one lease of 3600 s, granted at most 36 s ago, with at most 1000 keys
    create("seen/4711", …, ttl=3590) ┘

A hundred thousand keys therefore need only a few hundred leases, and keys that expire at the same time are deleted in
small steps. A key expires up to 1 % early, and at most 1.5 s late. Unlike other leases, these also count the
time in which the store is stopped (`raftkv.state.lease`).
"""

from __future__ import annotations

import asyncio
import os
import secrets
import time
from bisect import bisect_left, insort
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, SupportsIndex
from weakref import WeakValueDictionary

from raftkv.client.coordination.lease_validity import now
from raftkv.client.coordination.leasing import checked_ttl, grant, new_lease_id
from raftkv.client.coordination.loop_tasks import EngineProvider
from raftkv.client.transport.outcomes import deadline_error
from raftkv.durations import Duration
from raftkv.errors import LEASE_NOT_FOUND, ConfigError, RequestError
from raftkv.pb.evictable import EVICTABLE_LEASES

EARLY_EXPIRY_FRACTION: Final = 0.01
"""A key can expire earlier than requested, by at most this fraction of its TTL."""
KEYS_MAX: Final = 1000
"""Maximum number of keys on one lease, because servers delete all of them in one step when it expires."""
KEYS_SPARE: Final = KEYS_MAX // 2
"""The next lease is requested when the current one can take only this many more keys, so that no write waits."""
GRANT_S: Final = 5.0
"""Time limit for the request of the next lease."""


@dataclass(slots=True, eq=False)
class SharedLease:
    """A lease for several keys with a TTL, which is not renewed.

    Attributes:
        id: the ID of the lease.
        expires_at: earliest time at which the lease expires, by the clock of `lease_validity.now`.
        keys_left: number of further keys that can be attached.
    """

    id: int
    expires_at: float
    keys_left: int = KEYS_MAX


class ExpiryLeases:
    """The shared leases of one client. Except for `take_cached` and `forget`, use it only on the client's event loop.

    With `is_evictable`, a full store may delete the keys of these leases early (`raftkv.pb.evictable`).
    """

    def __init__(self, engine_provider: EngineProvider, *, is_evictable: bool = False) -> None:
        self._engine_provider = engine_provider
        self._is_evictable = is_evictable
        self._leases: list[SharedLease] = []
        """The leases in the order in which they expire. The list is never changed, because other threads read it."""
        self._least_ttl = 0
        """The shortest TTL that the servers grant, as far as this client knows."""
        self._granting: WeakValueDictionary[tuple[int, int], asyncio.Lock] = WeakValueDictionary()
        """By process and TTL, because a fork can copy a lock that is held."""
        self._next_leases = set[asyncio.Task[None]]()
        """Requests for leases that will be needed soon."""

    def take_cached(self, ttl: int) -> int:
        """Like `take` for one key, but return 0 if that would need a request, now or in the background."""
        lease = self._find(ttl, 1, now())
        if lease is None or lease.keys_left == KEYS_SPARE + 1:
            return 0
        lease.keys_left -= 1  # In a race between threads, the lease gets a key too many, which does no harm.
        return lease.id

    async def take(self, ttl: int, *, keys: int = 1, timeout: float) -> int:
        """Return the ID of a lease that expires in `ttl` seconds, and to which `keys` further keys can be attached (at
        most `KEYS_MAX`).

        Raises:
            RequestError: no lease was granted in time.
        """
        asked_at = now()
        end = asked_at + timeout
        while (lease := self._find(ttl, keys, asked_at)) is None:
            granting = self._granting.setdefault((os.getpid(), ttl), asyncio.Lock())
            try:
                async with asyncio.timeout(end - now()):
                    await granting.acquire()
            except TimeoutError:
                raise deadline_error("no lease was granted for a key that expires") from None
            try:
                if (lease := self._find(ttl, keys, asked_at)) is not None:
                    break
                await self._grant(ttl, max(0.001, end - now()))
            finally:
                granting.release()
        return self._attach(lease, keys, ttl, asked_at)

    def forget(self, error: RequestError) -> bool:
        """Return whether `error` reports a missing lease, and if so discard all cached leases. The lease was revoked,
        or the whole store was replaced.
        """
        is_gone = error.message == LEASE_NOT_FOUND
        if is_gone:
            self._leases = []
        return is_gone

    def may_repeat(self, error: RequestError, end: float) -> bool:
        """Like `forget`, for a write that ends at a monotonic time.

        Raises:
            DeadlineExceeded: no time is left for a new lease. The caller knows no lease, so NotFound would mislead.
        """
        is_gone = self.forget(error)
        if is_gone and time.monotonic() >= end:
            raise deadline_error("the lease for a key that expires has ended before the write arrived") from None
        return is_gone

    def _find(self, ttl: int, keys: int, asked_at: float) -> SharedLease | None:
        seconds = max(ttl, self._least_ttl)
        leases = self._leases
        first = bisect_left(leases, asked_at + (1 - EARLY_EXPIRY_FRACTION) * seconds, key=_expiry)
        latest = now() + seconds
        for lease in leases[first:]:
            if lease.expires_at > latest:
                return None
            if lease.keys_left >= keys:
                return lease
        return None

    def _attach(self, lease: SharedLease, keys: int, ttl: int, asked_at: float) -> int:
        """Reserve room for `keys` more keys on the lease, and return the ID of the lease."""
        had_spare = lease.keys_left > KEYS_SPARE
        lease.keys_left -= keys
        if had_spare and lease.keys_left <= KEYS_SPARE:
            task = asyncio.create_task(self._grant_next(ttl, asked_at), name="raftkv-next-lease")
            self._next_leases.add(task)
            task.add_done_callback(self._next_leases.discard)
        return lease.id

    async def _grant_next(self, ttl: int, asked_at: float) -> None:
        """Request the next lease in advance, unless a waiting write has already requested one."""
        granting = self._granting.setdefault((os.getpid(), ttl), asyncio.Lock())
        with suppress(RequestError):
            # If this request fails, the next write that needs a lease repeats the request, and reports any error.
            async with granting:
                if self._find(ttl, KEYS_SPARE + 1, asked_at) is None:
                    await self._grant(ttl, GRANT_S)

    async def _grant(self, ttl: int, timeout: float) -> None:
        sent_at = now()
        first, end = EVICTABLE_LEASES.start, EVICTABLE_LEASES.stop
        lease_id = first + secrets.randbelow(end - first) if self._is_evictable else new_lease_id()
        granted_ttl = await grant(self._engine_provider, lease_id, ttl, timeout, counts_stops=True)
        if granted_ttl > ttl:
            self._least_ttl = granted_ttl
        leases = [lease for lease in self._leases if lease.expires_at >= sent_at]
        insort(leases, SharedLease(lease_id, sent_at + granted_ttl), key=_expiry)
        self._leases = leases


def checked_lifetime(ttl: Duration | None, lease: SupportsIndex) -> int | None:
    """Return the TTL of a key in seconds.

    Raises:
        ConfigError: the TTL is not a duration greater than 0, or the key also has a lease.
    """
    if ttl is not None and lease != 0:
        raise ConfigError("a key has either a ttl or a lease, not both")
    return None if ttl is None else checked_ttl(ttl)


def _expiry(lease: SharedLease) -> float:
    return lease.expires_at
