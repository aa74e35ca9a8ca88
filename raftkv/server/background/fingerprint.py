"""Renames the fingerprint after writes, if this member is the only voter.

The *fingerprint* is a folder whose name tells a data directory from a copy of it (`raftkv.storage.fingerprint`). After
the rename, it also differs from that in a copy that was taken while the member ran.
"""

from __future__ import annotations

import asyncio
import logging
from concurrent.futures import Future
from typing import Final

from raftkv.errors import StorageError
from raftkv.node import Node
from raftkv.state.machine import StateMachine
from raftkv.storage.fingerprint import Fingerprint
from raftkv.system.daemon_call import DaemonCall

log = logging.getLogger("raftkv.server")

INTERVAL_S: Final = 2.0
WAIT_S: Final = 0.5
"""Time for which a stopping node waits for the rename. It is short, because the disk might be hanging."""


class FingerprintKeeper:
    """Runs at most one rename at a time, on a thread."""

    def __init__(self, node: Node, machine: StateMachine, fingerprint: Fingerprint) -> None:
        self._node = node
        self._machine = machine
        self._fingerprint = fingerprint
        self._revision = machine.revision
        self._renaming: Future[None] | None = None
        self._has_failed = False

    async def run(self) -> None:
        """Rename regularly, and once more when this task is cancelled."""
        try:
            while True:
                await asyncio.sleep(INTERVAL_S)
                await self._rename_if_due()
        except asyncio.CancelledError:
            await self._rename_if_due()
            raise

    async def _rename_if_due(self) -> None:
        raft, revision = self._node.raft, self._machine.revision
        # `awaits_jump`: the data is a copy or was restored, and the revision has not been bumped yet.
        if revision == self._revision or raft.membership.voters != {raft.node_id} or self._node.awaits_jump:
            return
        if self._renaming is None or self._renaming.done():
            self._revision = revision
            self._renaming = DaemonCall(self._rename, name="raftkv-fingerprint").start()
        await asyncio.wait([asyncio.wrap_future(self._renaming)], timeout=WAIT_S)

    def _rename(self) -> None:
        """A full disk must not stop the member, which can still delete keys."""
        try:
            self._fingerprint.rename()
        except StorageError as error:
            if not self._has_failed:
                log.warning("%s; a restore over these files might go unnoticed", error)
            self._has_failed = True
