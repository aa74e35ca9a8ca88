"""The test clients of a failure drill that depend on a lasting state: a lease, and a watch that must resume."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Iterable
from contextlib import suppress

from raftkv.errors import Compacted, RequestError
from raftkv.lab.cluster.access import client_of
from raftkv.net.client_tls import ClientTls

LEASE_TTL_S = 10
SILENCE_MAX_S = 60.0
"""The drill waits this long for the watch."""
PAUSE_S = 0.02


class LeaseHolder:
    """A client that keeps a key alive with a lease, as a service registration or a lock does."""

    def __init__(self, endpoints: Iterable[str], prefix: str, tls: ClientTls | None) -> None:
        self._client = client_of(endpoints, tls)
        self._key = f"{prefix}lease"
        self._lease = self._client.lease(LEASE_TTL_S)

    async def start(self) -> None:
        """Raises RequestError."""
        await self._lease
        await self._client.put(self._key, "", lease=self._lease)

    async def has_survived(self, since: float) -> bool:
        """Wait for a renewal after the time `since`, and return whether the key is still there. Raises RequestError.

        Without that renewal, the lease might merely not have expired yet.
        """
        lease = self._lease
        while time.monotonic() + lease.remaining() <= since + lease.ttl:
            if await lease.lost.wait(PAUSE_S):
                return False
        return await self._client.get(self._key) is not None

    async def close(self) -> None:
        with suppress(RequestError):  # The lease then expires by itself.
            await self._lease.__aexit__(None, None, None)
        await self._client.close()


class ResumedWatch:
    """A watch of a key that has not changed since the oldest kept revision, and whose member has failed.

    etcd's clients resume such a watch from that revision, so the next member must get through all the history before it
    can send a new event.
    """

    def __init__(self, endpoints: Iterable[str], prefix: str, tls: ClientTls | None) -> None:
        self._client = client_of(endpoints, tls)
        self._key = f"{prefix}watched/{secrets.token_hex(8)}"  # The history can have the keys of earlier drills.
        self._measuring: asyncio.Task[float] | None = None

    def resume(self) -> None:
        """Open the watch at another member, and change its key."""
        self._measuring = asyncio.create_task(self._measure(), name="drill-watch")

    async def silence_s(self) -> float:
        """Return the time from `resume` until the event of that change; at most about `SILENCE_MAX_S`."""
        assert self._measuring is not None, "the watch has not resumed"
        return await self._measuring

    async def close(self) -> None:
        if self._measuring is not None:
            self._measuring.cancel()
            await asyncio.gather(self._measuring, return_exceptions=True)
        await self._client.close()

    async def _measure(self) -> float:
        began = time.monotonic()
        with suppress(TimeoutError):
            async with asyncio.timeout(SILENCE_MAX_S):
                await self._receive_change()
        return time.monotonic() - began

    async def _receive_change(self) -> None:
        revision = 1
        while True:
            try:
                async with self._client.watch(self._key, revision=revision) as events:
                    await self._client.put(self._key, "")
                    await events.next()
                    return
            except Compacted as error:
                revision = max(revision + 1, error.compact_revision)
            except RequestError:  # The fault causes errors, and they count as silence.
                await asyncio.sleep(PAUSE_S)
