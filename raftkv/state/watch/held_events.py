"""The memory of large events, which is counted once however many responses contain them."""

from __future__ import annotations

from typing import Self

from raftkv.system.memory_budget import MemoryBudget, Use


class HeldEvents:
    """Counts `size_bytes` in the node's memory budget until the creator and each caller of `retain` have called
    `release`.
    """

    __slots__ = ("_holders", "_reservation")

    def __init__(self, memory: MemoryBudget, size_bytes: int) -> None:
        self._reservation = memory.reservation(Use.RESPONSES)
        self._reservation.add(size_bytes)
        self._holders = 1

    def retain(self) -> Self:
        self._holders += 1
        return self

    def release(self) -> None:
        self._holders -= 1
        if not self._holders:
            self._reservation.release()
