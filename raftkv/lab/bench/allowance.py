"""Decides how much a run may write. Its history stays in the database until somebody else compacts it.

Servers report their size up to a second late, which is enough to fill a small quota. A run therefore gets a *budget* in
advance, and pays a high estimate for each write. It also stops if the reported size reaches a *ceiling*, because an
application can write at the same time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

FULL_SHARE: Final = 0.7
"""At 80 % of its limit, raftkv can drop history and evictable keys."""
HALVING_SHARE: Final = 0.1
"""`--limit-history` without a retention can halve the history at any size from 11 % on; see `server/space/plan.py`."""
_PAGE_BYTES: Final = 4096
_INDEX_BYTES: Final = 400
"""Space in the index for each version of a key."""
_COPIES_OF_A_KEY: Final = 8
"""A key takes this many times its length in the half-empty pages of the index and of its deletion."""


@dataclass(frozen=True, slots=True)
class Costs:
    """High estimates of the space for one more version of a key, and for a new key including its deletion."""

    put_bytes: int
    key_bytes: int

    @classmethod
    def of(cls, key_bytes: int, value_bytes: int) -> Costs:
        record_bytes = key_bytes + value_bytes
        unused_bytes = min(record_bytes, _PAGE_BYTES)
        put_bytes = record_bytes + unused_bytes + _INDEX_BYTES
        return cls(put_bytes, put_bytes + _COPIES_OF_A_KEY * key_bytes + _INDEX_BYTES)


@dataclass(frozen=True, slots=True)
class Allowance:
    """The budget of a run, its ceiling as a share of the database's limit, and the reason for the user."""

    budget_bytes: int
    ceiling_share: float
    reason: str


def allowance_of(size_bytes: int, limit_bytes: int, *, might_halve: bool, wanted_bytes: int | None) -> Allowance:
    """Return what a run may write.

    Args:
        size_bytes: the present size of the database.
        limit_bytes: the size at which the store refuses writes.
        might_halve: whether there might be an application under `--limit-history`. No server reports that flag.
        wanted_bytes: the user's own budget, if any.
    """
    room_bytes = max(0, int(FULL_SHARE * limit_bytes) - size_bytes)
    state = f"the database had {size_text(size_bytes)} of its limit of {size_text(limit_bytes)}"
    full = f"{100 * FULL_SHARE:.0f} %"
    if room_bytes <= (wanted_bytes or 0):
        return Allowance(room_bytes, FULL_SHARE, f"{state}, and no run fills it beyond {full}")
    if wanted_bytes is not None:
        return Allowance(wanted_bytes, FULL_SHARE, f"--space is {size_text(wanted_bytes)}")
    more = f"--space allows up to {size_text(room_bytes)}"
    if might_halve:
        risk = f"above {100 * HALVING_SHARE:.0f} %, --limit-history without a retention could drop history"
        budget_bytes = max(0, int(HALVING_SHARE * limit_bytes) - size_bytes)
        return Allowance(
            budget_bytes, HALVING_SHARE, f"{state}, and {risk}; with a retention, or if you accept that, {more}"
        )
    return Allowance(room_bytes // 2, FULL_SHARE, f"{state}, and a run takes half of the room below {full}; {more}")


def size_text(size_bytes: int) -> str:
    """Spell a size as --space takes it."""
    if size_bytes < 2**20:
        return f"{size_bytes / 1024:.0f}KiB"
    mebibytes = size_bytes / 2**20
    return f"{mebibytes:.1f}MiB" if mebibytes < 100 else f"{mebibytes:.0f}MiB"
