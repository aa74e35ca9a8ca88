"""Reads the past changes of one key, with a watch from the oldest revision that ends at the present.

It ends at the key's last put. If the key does not exist, only a report of progress shows that all events have arrived.
Old versions of etcd send that report too early, and need *probes* (`raftkv.pb.early_progress`).
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from raftkv.client import calls
from raftkv.client.transport.engine import Engine
from raftkv.client.watches.watch_cursor import WatchCursor, WatchEvent, watch_request
from raftkv.client.watches.watching import AsyncWatch
from raftkv.errors import Compacted, PermissionDenied
from raftkv.pb.early_progress import has_early_progress, probe_request

ETCD_ROUND_S: Final = 0.15
"""etcd sends past events every 0.1 s, and drops a progress request until then. Repeating it would take two seconds."""


async def read_history(engine: Engine, key: bytes, timeout: float) -> list[WatchEvent]:
    """See `AsyncClient.history`."""
    compacted = 0
    while True:
        request = watch_request(key, None, prefix=None, revision=compacted + 1, previous=False, only=None)
        cursor = WatchCursor(request, progress=True)
        try:
            oldest = await engine.perform(calls.get(key, revision=compacted), timeout) if compacted else None
            changes = await _changes_until_now(engine, cursor, timeout)
        except Compacted as error:
            # A restore can also have ended a watch that had begun. The next one then finds the oldest revision.
            compacted = 0 if cursor.revision else error.compact_revision
        else:
            return changes if oldest is None else [WatchEvent("put", oldest), *changes]


async def _changes_until_now(engine: Engine, cursor: WatchCursor, timeout: float) -> list[WatchEvent]:
    now = await engine.perform(calls.range_page(calls.get_request(cursor.key)), timeout)
    end = now.revision if now.first is None else now.first.mod_revision
    if end < cursor.resumes_at:
        return []
    changes: list[WatchEvent] = []
    async with AsyncWatch(engine.watch_pool, cursor, timeout) as watch:
        if now.first is None:
            return await _changes_until_progress(engine, watch, cursor, end, timeout)
        while not changes or changes[-1].item.mod_revision < end:
            changes += await watch.next(timeout=timeout)
    return changes


async def _changes_until_progress(
    engine: Engine, watch: AsyncWatch, cursor: WatchCursor, end: int, timeout: float
) -> list[WatchEvent]:
    needs_probes = await reports_progress_early(engine, timeout)
    if not engine.has_compound_commands:
        await asyncio.sleep(ETCD_ROUND_S)
    changes: list[WatchEvent] = []
    probed_at: tuple[int, int] | None = None
    while True:
        await watch.request_progress()
        while (batch := await watch.next(timeout=timeout)).events:
            changes += batch.events
        if batch.revision >= end:
            position = (cursor.revision, cursor.resume_count)
            if not needs_probes or position == probed_at:
                return changes
            probed_at = None if watch._has_unread() else position
            await _await_round(engine, cursor.key, timeout)


async def _await_round(engine: Engine, key: bytes, timeout: float) -> None:
    """Wait until an old etcd has served all watches that are behind."""
    for _ in range(2):
        async with AsyncWatch(engine.watch_pool, WatchCursor(probe_request(key), progress=False), timeout) as probe:
            with suppress(Compacted):
                await probe.next(timeout=timeout)


async def reports_progress_early(engine: Engine, timeout: float) -> bool:
    """Return whether the server might answer a progress request before it has sent the earlier events."""
    if engine.has_compound_commands:  # It is raftkv.
        return False
    try:
        return has_early_progress((await engine.perform(calls.status(), timeout)).version)
    except PermissionDenied:  # Only later versions of etcd restrict this call.
        return False
