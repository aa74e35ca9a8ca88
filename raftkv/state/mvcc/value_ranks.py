"""Lets a write sort more values than fit into memory. Every member must apply it, so none can refuse it.

Beyond a part of the memory limit, only the start and a digest of each value are kept. Values with the same start are
read again when they are compared. This changes only the time, and never the order.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import sha256
from typing import Final

from raftkv.system.memory_limit import memory_limit_bytes

START_BYTES: Final = 128
SHORT_BYTES: Final = 512
"""A shorter value takes less memory than its `ValueOnDisk`."""
HELD_BYTES_MIN: Final = 16 << 20
HELD_SHARE: Final = 0.125
"""Whole values are kept up to this part of the memory limit, which is only read beyond `HELD_BYTES_MIN`."""


class ValueOnDisk:
    """Compares with bytes and with its own kind like the value that `load` returns."""

    __slots__ = ("_digest", "_load", "_start")

    def __init__(self, value: bytes, load: Callable[[], bytes]) -> None:
        self._start = value[:START_BYTES]
        self._digest = sha256(value).digest()
        self._load = load

    def __len__(self) -> int:
        """Return the memory that it takes."""
        return SHORT_BYTES

    def __eq__(self, other: object) -> bool:
        if isinstance(other, ValueOnDisk):
            return self._digest == other._digest
        return isinstance(other, bytes) and other.startswith(self._start) and self._load() == other

    def __hash__(self) -> int:
        return hash(self._load())

    def __lt__(self, other: bytes | ValueOnDisk) -> bool:
        own, others = self._deciding(other)
        return own < others

    def __gt__(self, other: bytes | ValueOnDisk) -> bool:
        own, others = self._deciding(other)
        return own > others

    def _deciding(self, other: bytes | ValueOnDisk) -> tuple[bytes, bytes]:
        """Return the cheapest pair that has the same order as the two values."""
        if isinstance(other, bytes):
            return self._load() if other.startswith(self._start) else self._start, other
        if self._start != other._start or self._digest == other._digest:
            return self._start, other._start
        return self._load(), other._load()


class ValueRanks:
    """Decides what one sort keeps of each value. `load` returns the value of an index entry (`schema.VERSION`)."""

    def __init__(self, load: Callable[[bytes], bytes]) -> None:
        self._load = load
        self._held_bytes_max: float | None = None

    def rank(self, value: bytes, packed: bytes, held_bytes: int) -> bytes | ValueOnDisk:
        """Return the sort key of a value, while the sort holds `held_bytes`."""
        if held_bytes < HELD_BYTES_MIN or len(value) <= SHORT_BYTES:
            return value
        if self._held_bytes_max is None:
            self._held_bytes_max = HELD_SHARE * memory_limit_bytes()
        return value if held_bytes < self._held_bytes_max else ValueOnDisk(value, partial(self._load, packed))
