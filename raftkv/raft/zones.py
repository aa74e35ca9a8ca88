"""Decides whether voters are spread so that a quorum is left after the loss of a zone, such as a data centre.

This serves to plan and to recommend voters. `raftkv.raft.electorate` decides it for a running cluster, with its links
and permissions. A member without a zone has the empty name. It might be in any zone, so it counts as lost with each of
them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from raftkv.raft.quorum import majority
from raftkv.raft.tie_breaker import VOTERS_TIED


def canonical_zone(name: str) -> str:
    """Return the form in which zones are compared: `Berlin` and `berlin ` are one zone."""
    return name.strip().casefold()


def named_zones(names: Iterable[str]) -> list[str]:
    """Return the different zones among these, in canonical form and sorted. With fewer than two, zones decide nothing."""
    return sorted({canonical_zone(name) for name in names} - {""})


def survives_zone(lost: str, working: Collection[str], voters: int, *, has_tie_breaker: bool) -> bool:
    """Whether a quorum is left after the loss of one zone.

    Args:
        lost: the zone that fails.
        working: the zone of each voter that works now.
        voters: the number of all voters, including those that have failed.
        has_tie_breaker: whether half of two or four voters can continue alone (`raftkv.raft.tie_breaker`).
    """
    failing = ("", canonical_zone(lost))
    left = sum(canonical_zone(zone) not in failing for zone in working)
    return left >= (voters // 2 if has_tie_breaker and voters in VOTERS_TIED else majority(voters))


def survives_any_zone(working: Collection[str], voters: int, *, has_tie_breaker: bool) -> bool:
    """Whether `survives_zone` holds for every zone. Such voters are called *safe*. Voters without zones never are."""
    zones = named_zones(working)
    return bool(zones) and all(survives_zone(lost, working, voters, has_tie_breaker=has_tie_breaker) for lost in zones)
