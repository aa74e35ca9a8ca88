"""Limits the calls that can stay open for ever: streams, and those that wait for a lock or an election.

Each needs memory for its task, and one connection can carry 100,000 of them. So a user's calls may take only a part of
the memory for clients, which leaves room for the calls of others. Each method has its own count, so that a user's lock
waiters do not keep out its renewals.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from raftkv.errors import TOO_MANY_REQUESTS
from raftkv.system.memory_budget import PARTS, MemoryBudget, Use

USER_PART: Final = 0.5
REMEDY: Final = "keep fewer calls open"


class LastingCalls:
    """The lasting calls of one method. The first one of each connection is not counted."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._connections: set[str] = set()
        """Those whose free call is open."""
        self._counts: Counter[str | None] = Counter()
        """By user, as `ClientMemory.user_of` names it."""

    def admitted(self, connection: str, user: str | None) -> AbstractContextManager[None]:
        """Count a call while it is open. Raises ResourceExhausted if its user has too many.

        Call this after the gate, which waits for a new token to arrive, and has its own error for an expired one.
        """
        if connection not in self._connections:
            return self._free(connection)
        part = PARTS[Use.STRANGERS] if user is None else USER_PART if user else 1.0
        if not self._budget.can_keep_open(self._counts[user], part):
            use = Use.STRANGERS if user is None else Use.READS
            raise self._budget.refusal(use, user or "", TOO_MANY_REQUESTS, REMEDY, is_shortage=False)
        return self._counted(user)

    @contextmanager
    def _free(self, connection: str) -> Iterator[None]:
        self._connections.add(connection)
        try:
            yield
        finally:
            self._connections.remove(connection)

    @contextmanager
    def _counted(self, user: str | None) -> Iterator[None]:
        self._counts[user] += 1
        try:
            yield
        finally:
            self._counts[user] -= 1
            if not self._counts[user]:
                del self._counts[user]
