"""Sessions, which allow a client to repeat writes.

A session is opened through the Raft log and exists on every replica. A session stores the result of each write until
the client has received it. If the outcome of a write is unknown, the client can therefore send the write again to any
endpoint, and the cluster applies it only once.

Source: Raft dissertation §6.3.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable
from typing import Any, Final

from raftkv.client.operation import Operation, session_field

OUTSTANDING_MAX: Final = 16_384
"""Maximum number of writes without a result in one session. Servers store one to four times as many results."""
_IDLE_SHARE: Final = 0.5
"""A session that was idle for this fraction of its TTL is replaced, which costs one call."""


class Session:
    """Numbers the writes of one client. The cluster assigns `session_id`, and deletes the session when it has been idle
    for `ttl_s`.
    """

    def __init__(self, session_id: int, ttl_s: float) -> None:
        self.tag = session_field(session_id)
        """The encoded session ID, which is part of every write in this session."""
        self._ttl_s = ttl_s
        self._next = 1
        self._refused_oldest = 0
        self._outstanding: deque[tuple[int, Operation[Any]]] = deque()
        """Writes and their sequence numbers, from the oldest one that might have no result yet."""
        self._used_at = time.monotonic()

    @property
    def is_fresh(self) -> bool:
        """Whether to keep using this session: either it certainly has not expired, or writes in flight need it to learn
        their outcome.
        """
        if self.settled_below < self._next:
            return True
        return time.monotonic() - self._used_at < self._ttl_s * _IDLE_SHARE

    @property
    def has_room(self) -> bool:
        """Whether the session accepts another write before the result of its oldest write has arrived."""
        return self._next - self.settled_below < OUTSTANDING_MAX

    @property
    def settled_below(self) -> int:
        """The sequence number of the oldest write without a result, or the next unused number if all writes have their
        results. A write that was refused and got another number no longer needs its first number.
        """
        outstanding = self._outstanding
        while outstanding:
            sequence, operation = outstanding[0]
            if not operation.waiter.done() and operation.session is self and operation.sequence == sequence:
                return sequence
            outstanding.popleft()
        return self._next

    def number_all(self, operations: Iterable[Operation[Any]]) -> None:
        """Assign a sequence number to each write that has no number yet."""
        for operation in operations:
            if not operation.kind.reads and operation.session is None:
                operation.session, operation.sequence = self, self._next
                self._outstanding.append((self._next, operation))
                self._next += 1

    def awaits_room(self, operation: Operation[Any]) -> bool:
        """Record that the full session has refused a write. Returns whether earlier results can still free space."""
        if operation.session is not self or operation.sequence == self._refused_oldest:
            return False
        if operation.sequence == self.settled_below:
            self._refused_oldest = operation.sequence
        return True

    def used(self) -> None:
        """Record that the cluster has just applied a write of this session."""
        self._used_at = time.monotonic()
