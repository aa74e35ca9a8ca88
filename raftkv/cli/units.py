"""Parses flag values with units, such as `8GB`."""

from __future__ import annotations

import re

_SIZE = re.compile(r"(\d+(?:\.\d+)?) ?(k|K|M|G|T)i?B?")
_POWERS = {"k": 1, "K": 1, "M": 2, "G": 3, "T": 4}


def parse_size(text: str) -> int:
    """Parse a size such as `512MB`, and return bytes. As in PostgreSQL, all units are powers of 1024, so `MB`, `MiB`
    and `M` mean the same.

    Raises:
        ValueError: invalid.
    """
    found = _SIZE.fullmatch(text)
    if found is None:
        raise ValueError("not a size")
    return int(float(found[1]) * 1024 ** _POWERS[found[2]])
