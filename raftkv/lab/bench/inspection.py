"""Inspects a store before a benchmark, without writing: whether an application uses it, and how much a run may write.

`allowance.py` explains a run's *budget* and *ceiling*, and when it *displaces* or *halves* the history of revisions.
`Observer.histories` explains "kept", "limited" and "short". *Evictable* keys are those that a full store may delete
early.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import aclosing
from dataclasses import dataclass, replace

from raftkv.errors import RequestError
from raftkv.lab.bench.allowance import (
    COMPACTING_SHARE,
    EVICTING_SHARE,
    HALVING_SHARE,
    SIZE_DELAY_S,
    UNREPORTED_BYTES_MAX,
    Allowance,
    Costs,
    allowance_of,
    displacing_allowance,
    must_displace,
)
from raftkv.lab.bench.keyspace import KEY_BYTES, ROOT, might_have_other_keys, prefixes_of_runs
from raftkv.lab.bench.observer import Observer
from raftkv.lab.bench.target import Target
from raftkv.lab.bench.workloads import Plan
from raftkv.lab.errors import LabError
from raftkv.pb.evictable import EVICTABLE_LEASES


@dataclass(frozen=True, slots=True)
class Inspection:
    """The state of a store before a run."""

    might_have_other_keys: bool
    other_runs: list[bytes]
    member_names: dict[int, str]
    costs: Costs
    allowance: Allowance


async def inspect(target: Target, plan: Plan, wanted_bytes: int | None) -> Inspection:
    """`wanted_bytes` is the user's own budget.

    Raises:
        RequestError: the store cannot be reached, or the user may not read below `ROOT`.
        LabError: there is no way to choose a safe budget.
    """
    size_known_at = time.monotonic() + SIZE_DELAY_S
    async with target.client() as kv, replace(target, namespace=None).client() as whole_store:
        other_runs = await prefixes_of_runs(kv)
        is_used = await might_have_other_keys(whole_store, target.stored_key(ROOT))
        names = {member.id: member.name for member in await kv.members(linearizable=False)}
    costs = Costs.of(len(target.stored_key(b"")) + KEY_BYTES, plan.value_bytes)
    async with aclosing(Observer(target, {})) as observer:
        allowance, spare_bytes = await _allowance(target, observer, plan, costs, wanted_bytes, is_used=is_used)
        if spare_bytes < UNREPORTED_BYTES_MAX:  # A run that has just ended might have spent the same room.
            await asyncio.sleep(size_known_at - time.monotonic())
            allowance, _ = await _allowance(target, observer, plan, costs, wanted_bytes, is_used=is_used)
    return Inspection(is_used, other_runs, names, costs, allowance)


async def _allowance(
    target: Target, observer: Observer, plan: Plan, costs: Costs, wanted_bytes: int | None, *, is_used: bool
) -> tuple[Allowance, float]:
    """Return the allowance at the reported size, and the bytes that its whole budget would leave below its ceiling."""
    await observer.refresh()
    might_halve = is_used and await observer.might_halve_history()
    if not observer.knows_limit and wanted_bytes is None:
        raise LabError(
            "no endpoint reports its quota, in its status or at /metrics; "
            "say how much the database may grow, as in --space 200MB"
        )
    size_bytes, limit_bytes = observer.size_bytes, observer.limit_bytes
    if observer.makes_room and must_displace(size_bytes, limit_bytes, plan.keys * costs.key_bytes, wanted_bytes):
        might_evict = await _might_have_evictable_keys(target)
        allowance = displacing_allowance(
            size_bytes, limit_bytes, plan, costs, might_evict=might_evict, wanted_bytes=wanted_bytes
        )
    else:
        allowance = allowance_of(size_bytes, limit_bytes, might_halve=might_halve, wanted_bytes=wanted_bytes)
    if is_used:
        allowance = replace(allowance, retained_revisions=observer.retained_revisions)
    return allowance, allowance.ceiling_share * limit_bytes - size_bytes - allowance.budget_bytes


async def history_share(target: Target, observer: Observer) -> float:
    """Return the share of its limit above which a store might drop an application's history; 1 if it reports none."""
    if observer.histories & {"short", "limited"}:
        async with replace(target, namespace=None).client() as whole_store:
            if await might_have_other_keys(whole_store, ROOT):
                if "short" in observer.histories:
                    return HALVING_SHARE
                return EVICTING_SHARE if await _might_have_evictable_keys(target) else COMPACTING_SHARE
    return 1.0


async def might_evict_keys(target: Target, observer: Observer) -> bool:
    """Return whether a store might evict keys above `EVICTING_SHARE`, as far as it reports that."""
    return bool(observer.histories - {"", "kept"}) and await _might_have_evictable_keys(target)


async def _might_have_evictable_keys(target: Target) -> bool:
    try:
        async with target.client() as kv:
            return any(lease in EVICTABLE_LEASES for lease in await kv.leases())
    except RequestError:  # Not every user may list the leases.
        return True
