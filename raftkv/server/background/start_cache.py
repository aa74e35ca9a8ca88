"""Rewrites (*renews*) the cached index that shortens the start of a large store (`raftkv.state.mvcc.start_cache`).

The cache exists only while the disk also has room for a copy of the database. It is therefore deleted before the key
history is compacted to free space, and before a defragmentation or a snapshot is refused for lack of space.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.errors import CorruptionError, RequestError, StorageError
from raftkv.node import Node
from raftkv.node.health.watchdogs import DiskSpace, free_bytes
from raftkv.state.lease.clock import wall_clock_ms
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.cache_renewal import RenewalReason
from raftkv.state.mvcc.environment import CopyAbortedError
from raftkv.state.mvcc.start_cache import CACHE_FILE, DRAFT_FILE, discard

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S: Final = 5.0
DISK_POLL_INTERVAL_S: Final = 1.0
TURN_S: Final = 180.0
"""The members take turns of this length. A cache must also be outdated for this long, so that a burst can end."""
OPENING_SHARE: Final = 1 / 6
"""A renewal begins in this first part of a turn, which must be longer than `POLL_INTERVAL_S`."""
BURST_RECORDS: Final = 360_000
"""No renewal begins if the last `TURN_S` had this many writes. It would cost much, and be outdated at once."""
BURST_S_MAX: Final = 3600.0
"""A load that lasts longer is the ordinary one, and gets its renewals. They cost little beside an hour of writes."""
PAUSE_FACTOR: Final = 50
"""The pause after a renewal is this many times its CPU time. Renewals therefore take at most 2 % of a core."""
FAILURE_PAUSE_S: Final = 600.0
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


class RenewalPace:
    """Decides when a member renews its cache.

    All members apply the same writes, so their caches are outdated at the same moment. They take turns by the wall
    clock, which needs no message. A wrong clock can only make two renewals overlap.
    """

    def __init__(self) -> None:
        self._needed_since = math.inf
        self._missing_since = math.inf
        self._burst_since = math.inf
        self._paused_until = -math.inf
        self._written: deque[tuple[float, int]] = deque()
        """The time and the store's count of writes at the polls that cover the last `TURN_S`."""

    def note_writes(self, records_written: int, *, now_s: float) -> None:
        self._written.append((now_s, records_written))
        while len(self._written) > 1 and self._written[1][0] <= now_s - TURN_S:
            self._written.popleft()
        is_burst = records_written - self._written[0][1] >= BURST_RECORDS
        self._burst_since = min(self._burst_since, now_s) if is_burst else math.inf

    def may_begin(
        self, need: RenewalReason | None, *, rank: int, member_count: int, now_s: float, wall_s: float
    ) -> bool:
        """Call this at each poll, after `note_writes`. `rank` is the number of members with a lower ID."""
        if need is None:
            self._needed_since = self._missing_since = math.inf
            return False
        self._needed_since = min(self._needed_since, now_s)
        if self._burst_since <= now_s < self._burst_since + BURST_S_MAX:
            self._missing_since = math.inf  # The burst ends on all members at once.
            return False
        if need is RenewalReason.MISSING:
            self._missing_since = min(self._missing_since, now_s)
        if now_s < self._paused_until:
            return False
        if self._paused_until <= self._missing_since <= now_s:
            # A missing cache does not wait for a whole round, unless the last one has not even outlasted its pause.
            return now_s >= self._missing_since + rank * OPENING_SHARE * TURN_S
        has_turn = (wall_s / TURN_S - rank) % member_count < OPENING_SHARE
        return has_turn and now_s >= self._needed_since + TURN_S

    def ended(self, *, now_s: float, cpu_s: float) -> None:
        """Record a renewal, even one that has failed."""
        self._needed_since = self._missing_since = math.inf
        self._paused_until = now_s + PAUSE_FACTOR * cpu_s


class CacheKeeper:
    """Renews and deletes the cache of one member. `free_bytes_min` is the free space at which the disk counts as full."""

    def __init__(self, node: Node, machine: StateMachine, space: DiskSpace, *, free_bytes_min: int) -> None:
        self._node = node
        self._machine = machine
        self._space = space
        self._free_bytes_min = free_bytes_min
        self._path = machine.start_cache.path
        self._has_had_cache = self._path.exists()
        self._pace = RenewalPace()

    @property
    def _reserve_bytes(self) -> int:
        return self._machine.bytes_at_commit + SPARE_BYTES + self._free_bytes_min

    async def keep_room(self) -> None:
        while True:
            await asyncio.sleep(DISK_POLL_INTERVAL_S)
            is_short = self._space.free_bytes is not None and self._space.free_bytes < self._reserve_bytes
            if is_short and self._has_had_cache:
                # This measures again, because `raftkv drill` only pretends that the disk is full.
                await asyncio.to_thread(discard_if_short, self._path.parent, self._reserve_bytes)

    async def keep_current(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                renew = await self._prepare()
            except RequestError as error:
                log.debug("%s cannot be renewed now: %s", self._path, error)
                continue
            if renew is not None:
                await self._renew(renew)

    async def _prepare(self) -> Callable[[], None] | None:
        """Return the function that renews the cache, if it is time for that. Raises RequestError."""
        need = None
        has_room = (self._space.free_bytes or 0) >= self._reserve_bytes + INDEX_COPIES * self._machine.index_bytes
        if has_room and self._machine.start_cache.might_be_due:
            need = await self._node.read_local(lambda machine: machine.start_cache.need(), timeout_s=math.inf)
        raft = self._node.raft
        members = sorted({raft.node_id, *raft.membership.members})
        rank = members.index(raft.node_id)
        now_s, wall_s = asyncio.get_running_loop().time(), wall_clock_ms() / 1000
        self._pace.note_writes(self._machine.start_cache.records_written, now_s=now_s)
        if not self._pace.may_begin(need, rank=rank, member_count=len(members), now_s=now_s, wall_s=wall_s):
            return None
        return await self._node.read_local(StateMachine.prepare_start_cache, timeout_s=math.inf)

    async def _renew(self, renew: Callable[[], None]) -> None:
        now = asyncio.get_running_loop().time
        began, children_s = now(), _children_cpu_s()
        self._has_had_cache = True
        pause_s = 0.0
        try:
            await asyncio.to_thread(renew)
        except CopyAbortedError:
            log.debug("%s is not renewed, because the database must grow or be closed", self._path)
        except CorruptionError as error:
            log.critical("%s; the next comparison of the members raises the alarm CORRUPT", error)
            pause_s = FAILURE_PAUSE_S
        except StorageError as error:
            log.warning("%s is not renewed, so the next start can take longer: %s", self._path, error)
            pause_s = FAILURE_PAUSE_S
        else:
            log.info("%s is renewed, in %.1f s", self._path, now() - began)
        # If SIGCHLD is ignored, the kernel does not count the child's time.
        self._pace.ended(now_s=now(), cpu_s=_children_cpu_s() - children_s or now() - began)
        await asyncio.sleep(pause_s)


def _children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system
