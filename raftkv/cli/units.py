"""Parses flag values with units, such as `1m30s`, `7d` or `8GB`."""

from __future__ import annotations

import re

from raftkv.durations import parse_duration

_DAYS = {"d": 1, "w": 7}
_LONG_TIME = re.compile(r"(\d+(?:\.\d+)?)([dw])")
_SIZE = re.compile(r"(\d+(?:\.\d+)?) ?(k|K|M|G|T)i?B?")
_POWERS = {"k": 1, "K": 1, "M": 2, "G": 3, "T": 4}


def parse_time(text: str) -> float:
    """Parse a time in the format of Go's durations, extended by `d` for days and `w` for weeks. Returns seconds.

    Raises:
        ValueError: invalid.
    """
    return parse_duration(_LONG_TIME.sub(lambda found: f"{float(found[1]) * _DAYS[found[2]] * 24:f}h", text))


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
