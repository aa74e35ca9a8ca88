"""The rows that every format is read into, and the error for a bad file."""

from __future__ import annotations

Expiry = tuple[int, bool]
"""A TTL in seconds, and whether a full store may evict the key."""

Row = tuple[bytes, int, bytes | None, Expiry | None]
"""A key, its line in the file (0: unknown), its value, and its expiry. Without a value, the key is left as it is."""


class BadInput(Exception):
    """A file cannot be imported. `line` is 0 if the error has none."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(reason)
        self.line = line
        self.reason = reason
