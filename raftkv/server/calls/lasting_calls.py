"""Limits the calls that can stay open for ever: streams, and those that wait for a lock or an election.

Each needs memory for its task, and one connection can carry 100,000 of them. So a user's calls may take only a part of
the memory for clients, which leaves room for the calls of others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

from raftkv.errors import TOO_MANY_REQUESTS
from raftkv.net.listeners.call import Call
from raftkv.net.listeners.uploads import ClientMemory
from raftkv.system.memory_budget import PARTS, Use

K = TypeVar("K")

FREE_CALLS: Final = 3
"""So many calls of each connection are not counted: its watches, its renewals, and its batches or health checks."""
USER_PART: Final = 0.5
REMEDY: Final = "keep fewer calls open"


class LastingCalls:
    """The lasting calls of one member."""

    def __init__(self, memory: ClientMemory) -> None:
        self._memory = memory
        self._free: Counter[str] = Counter()
        """By connection."""
        self._counted: Counter[str | None] = Counter()
        """By user, as `ClientMemory.user_of` names it."""

    @contextmanager
    def admitted(self, call: Call) -> Iterator[None]:
        """Count a call while it is open. Raises ResourceExhausted if its user has too many."""
        if self._free[call.connection] < FREE_CALLS:
            with _counting(self._free, call.connection):
                yield
            return
        budget, user = self._memory.budget, self._memory.user_of(call)
        part = PARTS[Use.STRANGERS] if user is None else USER_PART if user else 1.0
        if not budget.can_keep_open(self._counted[user], part):
            raise budget.refusal(Use.STRANGERS if user is None else Use.READS, user or "", TOO_MANY_REQUESTS, REMEDY)
        with _counting(self._counted, user):
            yield


@contextmanager
def _counting(counts: Counter[K], name: K) -> Iterator[None]:
    counts[name] += 1
    try:
        yield
    finally:
        counts[name] -= 1
        if not counts[name]:
            del counts[name]
