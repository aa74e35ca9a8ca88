"""Decides how much a benchmark may write. Its history stays in the database until somebody else compacts it.

Servers report their size up to a second late, which is enough to fill a small quota. A run therefore gets a *budget* in
advance, and pays a high estimate for each write. It also stops if the reported size reaches a *ceiling*, because an
application can write at the same time.

A busy store stays at 88 to 90 % of its limit, or at 75 to 80 % with *evictable* keys, which it may delete early. A run
there *displaces* the oldest history: it makes the store compact it. That needs the user's own budget, and consent.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from raftkv.lab.bench.workloads import WORKLOADS, Plan
from raftkv.wording import size_text

FULL_SHARE: Final = 0.7
"""From 80 % of its limit on, raftkv can drop history and evictable keys."""
COMPACTING_SHARE: Final = 0.89
"""Without evictable keys, it drops history only above this share."""
HALVING_SHARE: Final = 0.1
"""`--limit-history` without an auto-compaction retention can halve the history from 11 % on (`server/space/plan.py`)."""
URGENT_SHARE: Final = 0.99
"""Above this share, raftkv can drop half of its history, and not only the oldest."""
DISPLACING_SHARE: Final = 0.97
"""The ceiling of a run that displaces history. It leaves room for the writes that are not reported yet."""
EVICTING_SHARE: Final = 0.79
"""The same beside evictable keys. From 80 % on, they are evicted if history is scarce, which no client can count."""
SIZE_DELAY_S: Final = 1.5
"""Time after which the reported size includes a write."""
UNREPORTED_BYTES_MAX: Final = 256 << 20
"""A high estimate of what an earlier run can write in that time."""
_ALMOST_FULL_SHARE: Final = 0.6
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
    displaces_history: bool = False
    retained_revisions: int = 0
    """If not 0, the store keeps only this many, so each write displaces an application's revision at any size."""


def allowance_of(size_bytes: int, limit_bytes: int, *, might_halve: bool, wanted_bytes: int | None) -> Allowance:
    """Return what a run may write.

    Args:
        size_bytes: the present size of the database.
        limit_bytes: the size at which the store refuses writes.
        might_halve: whether there might be an application under `--limit-history` without a retention.
        wanted_bytes: the user's own budget, if any.
    """
    room_bytes = max(0, int(FULL_SHARE * limit_bytes) - size_bytes)
    state = _state(size_bytes, limit_bytes)
    full = f"{100 * FULL_SHARE:.0f} %"
    if room_bytes <= (wanted_bytes or 0):
        return Allowance(room_bytes, FULL_SHARE, f"{state}, and this run must not fill it beyond {full}")
    if wanted_bytes is not None:
        return Allowance(wanted_bytes, FULL_SHARE, f"--space is {size_text(wanted_bytes)}")
    more = f"--space allows up to {size_text(room_bytes)}"
    if might_halve:
        risk = f"above {100 * HALVING_SHARE:.0f} %, --limit-history without a retention could drop history"
        budget_bytes = max(0, int(HALVING_SHARE * limit_bytes) - size_bytes)
        return Allowance(budget_bytes, HALVING_SHARE, f"{state}, and {risk}; if you accept that, {more}")
    return Allowance(room_bytes // 2, FULL_SHARE, f"{state}, and a run takes half of the room below {full}; {more}")


def must_displace(size_bytes: int, limit_bytes: int, keys_bytes: int, wanted_bytes: int | None) -> bool:
    """Return whether a store is too near `FULL_SHARE`, or above it, for a run whose keys cost `keys_bytes`."""
    room_bytes = FULL_SHARE * limit_bytes - size_bytes
    is_too_tight = room_bytes < (2 * keys_bytes if wanted_bytes is None else min(keys_bytes, wanted_bytes))
    return size_bytes >= _ALMOST_FULL_SHARE * limit_bytes and is_too_tight


def displacing_allowance(
    size_bytes: int, limit_bytes: int, plan: Plan, costs: Costs, *, might_evict: bool, wanted_bytes: int | None
) -> Allowance:
    """Return what a run may write to an almost full store that drops its oldest history to make room."""
    state = _state(size_bytes, limit_bytes)
    if wanted_bytes is None:
        advice = "say how much, as in --space 100MB"
        return Allowance(0, FULL_SHARE, f"{state}, so a run can displace its oldest history; {advice}")
    if might_evict:
        ceiling_share = EVICTING_SHARE
        room_bytes = int(EVICTING_SHARE * limit_bytes) - size_bytes
        risk = f"above {100 * EVICTING_SHARE:.0f} %, it might evict keys; lower --keys, or wait for a compaction"
    else:
        ceiling_share = DISPLACING_SHARE
        room_bytes = int(URGENT_SHARE * limit_bytes) - size_bytes
        risk = f"above {100 * URGENT_SHARE:.0f} %, it could drop half of its history; use fewer --keys or a low --rate"
        if _is_slow_enough(plan, costs, room_bytes, limit_bytes):
            room_bytes = wanted_bytes
    if room_bytes < wanted_bytes:
        return Allowance(max(0, room_bytes), ceiling_share, f"{state}, and {risk}", displaces_history=True)
    return Allowance(wanted_bytes, ceiling_share, f"--space is {size_text(wanted_bytes)}", displaces_history=True)


def _is_slow_enough(plan: Plan, costs: Costs, room_bytes: int, limit_bytes: int) -> bool:
    """Return whether the ceiling alone stops a run in time, so that it can use the room that compactions make."""
    if not plan.rate or "insert" in WORKLOADS[plan.workload].percents:  # No compaction frees inserted keys.
        return False
    unreported_bytes = plan.rate * SIZE_DELAY_S * costs.put_bytes
    do_keys_fit = plan.keys * costs.put_bytes + unreported_bytes <= room_bytes
    return do_keys_fit and unreported_bytes <= (URGENT_SHARE - DISPLACING_SHARE) * limit_bytes


def revisions_warning(retained_revisions: int) -> str:
    return f"The store keeps its last {retained_revisions:,} revisions, so each write can displace an older one."


def _state(size_bytes: int, limit_bytes: int) -> str:
    return f"the database had {size_text(size_bytes)} of its limit of {size_text(limit_bytes)}"
