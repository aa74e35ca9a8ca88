"""Takes the memory for the response to a write before the write is proposed, because afterwards it is too late to wait.

Only the member that has received a write builds its response, so this changes no result of the log.

A write's *read set* is what it might read, and its *cost* is measured in keys read (`raftkv.state.machine.write_cost`).
`budget.room` is the size of the memory for clients (`raftkv.system.memory_budget`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol

from raftkv.pb.txns import Deletion, Txn
from raftkv.state.machine.write_cost import BYTES_PER_KEY, ReadSet
from raftkv.system.memory_budget import LONE_BYTES_MAX, SMALL_BYTES, MemoryBudget, Reservation, Use

RESPONSE_COPIES: Final = 3
"""A value is read, becomes a part of a message, and is serialized."""
RESPONSE_BYTES_MAX: Final = 64 << 20
VALUE_BYTES_MAX: Final = 3 << 19
ROOM_PART_MAX: Final = 0.5
"""A larger reservation is reduced to this part of the budget, so that the write runs alone instead of never."""


class Done(Protocol):
    """The reply to a write."""

    def done(self) -> bool: ...


def response_bytes(read_sets: Mapping[int, ReadSet], cost: float) -> int:
    """Return how large the responses to a write of this cost can be; 0 if they are small, and need no reservation."""
    count = sum(map(returns_values, read_sets.values()))
    size = int(min(BYTES_PER_KEY * cost, count * RESPONSE_BYTES_MAX))
    return size if size > SMALL_BYTES * count else 0


def returns_values(read_set: ReadSet) -> bool:
    if isinstance(read_set, Txn):
        return read_set.answer_reads > 0
    return read_set.prev_kv if isinstance(read_set, Deletion) else isinstance(read_set, bytes)


class Reservations:
    """The memory for the responses to writes, from their proposal until their caller has them. By default, it is
    unlimited.
    """

    def __init__(self) -> None:
        self.budget = MemoryBudget()
        self._reservations: dict[Done, Reservation] = {}

    def __contains__(self, reply: Done) -> bool:
        return reply in self._reservations

    @property
    def free_bytes(self) -> int:
        """The size of the responses for which there is memory now, without a reservation."""
        return (self.budget.room.size_bytes - self.budget.used_bytes) // RESPONSE_COPIES

    def try_add(self, reply: Done, user: str, size_bytes: int) -> bool:
        """Take memory until `reply` is done, if enough is free. Only a first reservation may be reduced.

        One reservation of up to `LONE_BYTES_MAX` at a time may use all free memory, and passes waiting reads.
        Otherwise, a slow reader of a large range would stop the txns of locks, whose cost is far above the size of
        their responses.
        """
        reservation = self._reservations.get(reply) or self.budget.reservation(Use.READS, user)
        room_bytes = int(ROOM_PART_MAX * self.budget.room.size_bytes)
        more = min(RESPONSE_COPIES * size_bytes, room_bytes)
        if not self._reservations and more <= LONE_BYTES_MAX and size_bytes <= self.free_bytes:
            reservation.add(more)
        elif reservation.bytes + more > room_bytes or not reservation.try_add(more):
            return False
        self._reservations[reply] = reservation
        return True

    def drop_ended(self) -> None:
        for reply in [reply for reply in self._reservations if reply.done()] if self._reservations else ():
            self._reservations.pop(reply).release()
