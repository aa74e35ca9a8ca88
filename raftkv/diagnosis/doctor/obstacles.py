"""Names the links and permissions that would prevent an election, although enough voters remain.

For `raftkv doctor`. The permissions are those for the tie-breaker's *record*, which lets half of the voters continue
(`raftkv.raft.tie_breaker`). `writers` are the members that can write it. A zone is *fatal* if its loss ends the quorum.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import NamedTuple

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.tie_breaker import record_remedy, record_troubles
from raftkv.raft.types import NodeId
from raftkv.wording import listed


class Obstacles(NamedTuple):
    """The problems and their repair, in words. Both are empty if there are none."""

    what: str
    mend: str


def obstacles(cluster: Cluster, losses: Iterable[Collection[NodeId]]) -> Obstacles:
    """Return what must be repaired to survive each of these losses. Ignore a loss that leaves too few voters."""
    now = cluster.electorate
    troubled = {
        one.header.member_id for one in cluster.reports if one.tie_breaker.trouble or one.tie_breaker.unwritable
    }
    connected = replace(now, broken_links=frozenset())
    repaired = replace(connected, writers=now.writers | troubled)
    links: set[frozenset[NodeId]] = set()
    unable: set[NodeId] = set()
    for lost in losses:
        if repaired.survives(lost) and not now.survives(lost):
            rest = now.working.difference(lost)
            links.update(pair for pair in now.broken_links if pair <= rest)
            if not connected.survives(lost):
                unable |= rest & troubled
    problems = sorted(f"{listed(cluster.names(pair))} cannot reach each other" for pair in links)
    steps = link_repairs(cluster, links)
    if unable:
        problems += record_troubles(cluster, unable)
        steps.append(record_remedy(cluster))
    return Obstacles("; ".join(problems), ", then ".join(steps))


def link_repairs(cluster: Cluster, links: Iterable[Collection[NodeId]]) -> list[str]:
    return sorted(f"repair the link between {listed(cluster.names(pair))}" for pair in links)


def obstacles_to_zones(cluster: Cluster) -> Obstacles:
    return obstacles(cluster, map(cluster.lost_with, cluster.fatal_zones))
