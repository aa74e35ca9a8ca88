"""Estimates which share of this node's database consists of old versions of keys, for `raftkv doctor`."""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import suppress
from typing import Final

from raftkv.errors import RaftkvError
from raftkv.node import Node
from raftkv.state.machine import StateMachine

WAIT_S: Final = 0.2
"""Time limit for the estimate, so that a hanging state machine does not delay the report."""
KEPT_S: Final = 600.0
GROWTH: Final = 1.1


class HistoryShare:
    """The estimate, which is renewed after a compaction, after a growth by a tenth, and every ten minutes."""

    def __init__(self, node: Node, machine: StateMachine) -> None:
        self._node = node
        self._machine = machine
        self._estimated_at = -math.inf
        self._compact_revision = 0
        self._bytes = 0
        self._share = 0.0

    async def look(self) -> float:
        """Return the share of old versions in the size of all values; the last estimate if the state machine is busy."""
        now, compact_revision, size = time.monotonic(), self._machine.compact_revision, self._machine.bytes_in_use
        is_old = now - self._estimated_at > KEPT_S
        if is_old or compact_revision != self._compact_revision or size > GROWTH * self._bytes:
            with suppress(RaftkvError):
                estimate = await self._node.read_local(
                    lambda machine: machine.prepare_history_share(), timeout_s=WAIT_S
                )
                self._share = await asyncio.to_thread(estimate)
                self._estimated_at, self._compact_revision, self._bytes = now, compact_revision, size
        return self._share
