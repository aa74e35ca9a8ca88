"""Finds the deleted keys of a large store in advance, so that reads can skip them (`raftkv.state.mvcc.sparse_ranges`).

The first scan of a million deleted keys takes about a second. If a write causes it, all members scan at once, and other
writes wait. So each member walks its index in short steps after a start or a snapshot, and after many deletions.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.server.inventory import Steps, walk
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.selection import SLICE_KEYS, select_slice
from raftkv.state.mvcc.store import Store

log = logging.getLogger("raftkv.server")

DELETIONS_MIN: Final = 250_000
"""A request can scan fewer deleted keys itself."""
KEYS_PER_DELETION_MAX: Final = 8
"""A walk also reads the existing keys, so a store with many of them waits for more deletions."""
PAUSE_FACTOR: Final = 9
"""A walk takes a tenth of one processor."""
POLL_INTERVAL_S: Final = 5.0


async def keep_finding_deleted_keys(node: Node, machine: StateMachine) -> None:
    existing_count = 0

    def steps(store: Store) -> Steps:
        nonlocal existing_count
        existing_count = 0
        store.note_scan()
        start: bytes | None = b""
        while start is not None:
            piece, start = select_slice(store, start, None, store.revision, SLICE_KEYS)
            existing_count += len(piece.keys)
            yield ()

    is_due = False
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        is_due |= machine.deletions_unscanned >= max(DELETIONS_MIN, existing_count // KEYS_PER_DELETION_MAX)
        if is_due:
            try:
                await walk(node, steps, 0, pause_factor=PAUSE_FACTOR)
                is_due = False
            except RequestError as error:
                log.debug("the search for deleted keys will begin again: %s", error)
