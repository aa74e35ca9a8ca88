"""Encodes the data that replaces a skipped log entry: one field, with the checksum of the original.

An operator skips an entry with `--skip-entry` (`raftkv.state.machine.skipping`). No message uses the field's number, so
every release parses a placeholder as an entry without commands.
"""

from __future__ import annotations

from typing import Final

from raftkv.pb.varint import varint

_TAG: Final = varint(2047 << 3 | 5)  # Wire type 5 is a number of four bytes.
_CHECKSUM_BYTES: Final = 4


def placeholder(checksum: int) -> bytes:
    return _TAG + checksum.to_bytes(_CHECKSUM_BYTES, "little")


def checksum_in(data: bytes) -> int | None:
    """Return the checksum in a placeholder; None for any other data."""
    if len(data) != len(_TAG) + _CHECKSUM_BYTES or not data.startswith(_TAG):
        return None
    return int.from_bytes(data[len(_TAG) :], "little")
