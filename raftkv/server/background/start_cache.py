"""Keeps the file current that shortens the start of a large store (`raftkv.state.mvcc.start_cache`).

The cache exists only while the disk also has room for a copy of the database. It is therefore deleted before history
gives way, and before a defragmentation or a snapshot is refused for lack of space.
"""

from __future__ import annotations

import asyncio
import logging
import math
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.errors import CorruptionError, RequestError, StorageError
from raftkv.node import Node
from raftkv.node.health.watchdogs import DiskSpace, free_bytes
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.environment import CopyAbortedError
from raftkv.state.mvcc.start_cache import CACHE_FILE, DRAFT_FILE, discard

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S: Final = 5.0
DISK_POLL_INTERVAL_S: Final = 1.0
PAUSE_FACTOR: Final = 30
PAUSE_MAX_S: Final = 600.0
"""After a renewal, the next one waits `PAUSE_FACTOR` times as long as it took, but at most this long."""
SPARE_BYTES: Final = 320 << 20
"""Free space that the cache leaves for the log, besides that for a copy of the database."""
INDEX_COPIES: Final = 2
"""A renewal needs room for this many times the estimated size of the index, which can be too low."""


def discard_if_short(state: Path, wanted_bytes: int = SPARE_BYTES) -> None:
    """Delete the cache in the directory `state`, if its disk has less free space than this."""
    with suppress(OSError):  # There is no cache, or the log reports the failed disk.
        if free_bytes(state) < wanted_bytes:
            discard(state / DRAFT_FILE)
            (state / CACHE_FILE).unlink()
            log.info("%s is deleted, because the disk has too little free space", state / CACHE_FILE)


class CacheKeeper:
    """`free_bytes_min` is the free space at which the disk counts as full."""

    def __init__(self, node: Node, machine: StateMachine, space: DiskSpace, *, free_bytes_min: int) -> None:
        self._node = node
        self._machine = machine
        self._space = space
        self._free_bytes_min = free_bytes_min
        self._path = machine.start_cache.path
        self._has_had_cache = self._path.exists()

    @property
    def _reserve_bytes(self) -> int:
        return self._machine.bytes_at_commit + SPARE_BYTES + self._free_bytes_min

    async def keep_room(self) -> None:
        while True:
            await asyncio.sleep(DISK_POLL_INTERVAL_S)
            is_short = self._space.free_bytes is not None and self._space.free_bytes < self._reserve_bytes
            if is_short and self._has_had_cache:
                # This measures again, because a drill only pretends that the disk is full.
                await asyncio.to_thread(discard_if_short, self._path.parent, self._reserve_bytes)

    async def keep_current(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            has_room = (self._space.free_bytes or 0) >= self._reserve_bytes + INDEX_COPIES * self._machine.index_bytes
            if has_room and self._machine.start_cache.might_be_due:
                await asyncio.sleep(await self._renew())

    async def _renew(self) -> float:
        """Renew the cache if that is due, and return the pause before the next attempt."""
        now = asyncio.get_running_loop().time
        try:
            renew = await self._node.read_local(StateMachine.prepare_start_cache, timeout_s=math.inf)
        except RequestError as error:
            log.debug("%s cannot be renewed now: %s", self._path, error)
            return 0.0
        if renew is None:
            return 0.0
        began = now()
        self._has_had_cache = True
        try:
            await asyncio.to_thread(renew)
        except CopyAbortedError:
            log.debug("%s is not renewed, because the database must grow or be closed", self._path)
            return 0.0
        except CorruptionError as error:
            log.critical("%s; the next comparison of the members raises the alarm CORRUPT", error)
            return PAUSE_MAX_S
        except StorageError as error:
            log.warning("%s is not renewed, so the next start can take longer: %s", self._path, error)
            return PAUSE_MAX_S
        log.info("%s is renewed, in %.1f s", self._path, now() - began)
        return min(PAUSE_MAX_S, PAUSE_FACTOR * (now() - began))
