"""Protobuf's variable-length integers, for messages that are encoded by hand."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final

VARINT_BYTES_MAX: Final = 10
"""Size of the largest encoded number of 64 bits."""
_WITH_MORE: Final = [bytes((0x80 | low_bits,)) for low_bits in range(0x80)]
"""The byte for the seven lowest bits of a number, if more bytes follow."""


def uncached_varint(number: int) -> bytes:
    """Encode a non-negative number that rarely repeats, such as a revision. Only the encoding of its high bits is
    cached.
    """
    assert number >= 0, f"varint of {number}"
    return bytes((number,)) if number < 0x80 else _WITH_MORE[number & 0x7F] + varint(number >> 7)


varint: Final[Callable[[int], bytes]] = lru_cache(maxsize=4096)(uncached_varint)
"""Encode a non-negative number that often repeats, such as a length. The results are cached."""
