"""Ranges of keys, as etcd's requests write them in `key` and `range_end`."""

from __future__ import annotations

from typing import Final

WHOLE_END: Final = b"\0"
"""As `range_end`: every key from `key` on."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key after all keys with `prefix`, or WHOLE_END if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else WHOLE_END
