"""Protobuf's variable-length integers, for messages that are encoded by hand."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final

VARINT_BYTES_MAX: Final = 10
"""Size of the largest encoded number of 64 bits."""
_WITH_MORE: Final = [bytes((0x80 | low_bits,)) for low_bits in range(0x80)]
"""The byte for the seven lowest bits of a number, if more bytes follow."""


def rare_varint(number: int) -> bytes:
    """Encode a number of 0 or more that is rarely the same as before, such as a revision. Its high bits are cached."""
    assert number >= 0, f"varint of {number}"
    return bytes((number,)) if number < 0x80 else _WITH_MORE[number & 0x7F] + varint(number >> 7)


varint: Final[Callable[[int], bytes]] = lru_cache(maxsize=4096)(rare_varint)
"""Encode a number of 0 or more that is often the same as before, such as a length. The results are cached."""
