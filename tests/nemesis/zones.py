"""Clusters with zones and spares, and the check that each of their zones can fail."""

from __future__ import annotations

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.small_limits import VOTES, serve_command
from tests.support import wait_for
from tests.zone_oracle import is_safe, largest_safe_count

REPLACE_AFTER = "1s"
"""Shorter than most faults, so that the votes move during them."""
SPREAD_S = 30.0


def zoned_options(zones: str, *, voters: int, flags=(), command=()) -> dict:
    """Return the arguments of a `LocalCluster` with one member for each letter. Two zones get a tie-breaker."""
    return {
        "nodes": len(zones),
        "zones": zones,
        "tie_breaker": "" if len(set(zones)) == 2 else None,
        "command": command or serve_command(VOTES),
        "flags": [*flags, "--voters", str(voters), "--replace-after", REPLACE_AFTER],
    }


def wait_for_safe_voters(cluster: LocalCluster) -> bool:
    """Wait until the largest safe set votes. Returns False if the members allow none. Raises TimeoutError."""
    zones, has_tie_breaker = cluster.zones, bool(cluster.state.flag("--tie-breaker"))
    count = largest_safe_count(zones, int(cluster.state.flag("--voters") or 0), has_tie_breaker=has_tie_breaker)
    if not count:
        return False
    with raftkv.connect(list(cluster.endpoints.values()), timeout=SPREAD_S) as kv:

        def are_safe() -> bool:
            voters = [member.name for member in kv.members() if not member.is_learner]
            return len(voters) == count and is_safe(voters, zones, has_tie_breaker=has_tie_breaker)

        wait_for(are_safe, f"{count} voters that survive each zone", timeout_s=SPREAD_S)
    return True


def lose_each_zone(cluster: LocalCluster) -> None:
    """If the members allow safe voters, pause each zone in turn, and commit an entry that creates no revision."""
    zones = cluster.zones
    for zone in sorted(set(zones.values()) - {""}):
        if not wait_for_safe_voters(cluster):
            return
        others = [cluster.endpoint(name) for name in zones if zones[name] != zone]
        with raftkv.connect(others, timeout=SPREAD_S) as kv:
            kv.delete("absent")  # This entry follows the one that ends a joint configuration.
            cluster.pause(*cluster.in_zone(zone))
            try:
                kv.delete("absent")
            finally:
                cluster.resume(*cluster.in_zone(zone))
