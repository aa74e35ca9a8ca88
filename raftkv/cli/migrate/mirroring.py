"""Copies keys to another cluster, and then their changes, for `raftkv make-mirror`.

Unlike a migration, a mirror can rename the keys, keeps the other keys of the destination, and ends at its first error.
If a server of the source fails, the watch continues at another.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from raftkv.cli.migrate.leases import Leases
from raftkv.cli.migrate.replay import Replay, counts_attempts, step_of
from raftkv.client import AsyncClient, KeyValue
from raftkv.errors import DeadlineExceeded
from raftkv.pb.key_queue_requests import name_of

QUIET_S: Final = 1.0
"""Without changes, the mirror checks for leases that have expired too early at this interval."""


class Mirror:
    """Copies the keys that begin with `stem`, and gives them the prefix `there` instead.

    Attributes:
        count: number of existing keys and later changes that were copied.
    """

    def __init__(
        self,
        source: AsyncClient,
        destination: AsyncClient,
        leases: Leases,
        stem: bytes,
        there: bytes,
        *,
        operations_max: int,
    ) -> None:
        self._source = source
        self._leases = leases
        self._replay = Replay(destination, leases, operations_max=operations_max)
        self._stem = stem
        self._there = there
        self.count = 0

    async def copy(self, *, only_leased: bool = False) -> int:
        """Copy the existing keys. Returns the revision of the source at which they were read."""
        items = self._source.range(prefix=self._stem)

        async def moved() -> AsyncIterator[KeyValue]:
            async for item in items:
                if item.lease or not only_leased:
                    self.count += 1
                    yield replace(item, key=self._moved(item.key))

        await self._replay.write_keys(moved(), recreates=_is_created_again)
        return items.revision

    async def follow(self, revision: int) -> None:
        """Copy every change that the source makes after a revision.

        Raises:
            Compacted: the source has compacted changes that were not copied yet.
            RequestError
        """
        async with self._source.watch(prefix=self._stem, revision=revision + 1) as watch:
            while True:
                if self._leases.take_loss():
                    await self.copy(only_leased=True)
                try:
                    batch = await watch.next(timeout=QUIET_S)
                except DeadlineExceeded:
                    continue
                # One at a time, because the destination's readers must never see a change twice or out of order.
                await self._replay.write([[one._replace(key=self._moved(one.key)) for one in step_of(batch)]])
                self.count += len(batch)

    def _moved(self, key: bytes) -> bytes:
        return self._there + key[len(self._stem) :]


def _is_created_again(item: KeyValue) -> bool:
    """Return whether a key is deleted and created again when the mirror restarts. Clients use the destination, so this
    is limited to keys whose create revision or version has a meaning: those of locks and elections, and queued jobs.
    """
    return name_of(item.key, item.lease) is not None or counts_attempts(item)
