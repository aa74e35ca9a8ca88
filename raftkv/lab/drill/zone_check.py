"""Decides from the members' reports whether a drill may hit a zone, so that it never causes an outage itself.

A *drill* is a failure test of a live cluster, and a *zone* is a failure domain. The *tie-breaker* is a record outside
the cluster that lets half of the voters continue, led by one of `Cluster.successors`. The rules are those of the
diagnostic command `raftkv doctor`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.quorum import may_stop
from raftkv.diagnosis.doctor.spares import next_change
from raftkv.lab.cluster.zone_layout import nodes_in
from raftkv.lab.drill.options import DrillError
from raftkv.raft.quorum import majority
from raftkv.raft.zones import canonical_zone
from raftkv.wording import listed

SETTLED_S = 2.0
"""Time in which the leader plans a change of the voters, if one would help."""
CATCH_UP_S = 15.0
"""Time for a member to catch up, or to read the tie-breaker record again."""
VOTES_MOVED_S = 90.0
"""Time for a change of the voters, which can wait for a minute after the previous one."""
LINK_SILENT_S = 1.5
"""Members ping each other every second, but report a silent link as broken only after several."""


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why a zone must not be hit now, and how long it is worth waiting for that to end (`patience_s`)."""

    why: str
    patience_s: float


def chosen_zones(cluster: Cluster, names: Sequence[str]) -> tuple[str, ...]:
    """Return these zones in canonical form, or without names all zones. Raises LabError for an unknown one."""
    if not cluster.zones:
        raise DrillError("this cluster has no zones: use `raftkv serve --zone`, or `raftkv cluster up --zones a,b,c`")
    for name in names:
        members_in(cluster, name)
    return tuple(dict.fromkeys(map(canonical_zone, names or cluster.zones)))


def members_in(cluster: Cluster, zone: str) -> list[str]:
    """Return the names of a zone's members. Raises LabError for an unknown zone."""
    return nodes_in(zone, {one.name: one.zone for one in cluster.members})


def obstacle_to(cluster: Cluster, zones: Sequence[str], *, voters_min: int = 0) -> Obstacle | None:
    """Return why one of these zones must not fail now; None if the cluster would survive the loss of each."""
    if silent := [f"{one.name} sends no report: {one.trouble}" for one in cluster.members if one.report is None]:
        return Obstacle("; ".join(silent), CATCH_UP_S)
    # A change could take effect between this check and the fault. The tie-breaker is also off during a change.
    if cluster.membership.is_joint or next_change(cluster):
        return Obstacle(next_change(cluster) or "the voters are changing", VOTES_MOVED_S)
    if len(cluster.membership.voters) < voters_min:
        return Obstacle(f"only {len(cluster.membership.voters)} of {voters_min} voters are back", VOTES_MOVED_S)
    for zone in zones:
        verdict = may_stop(cluster, *(one for one in cluster.members if one.zone in (zone, "")))
        if not verdict.may_stop:
            why = f"without zone {zone}, {verdict.why}{_of_missing_zones(cluster)}"
            return Obstacle(why, SETTLED_S if verdict.is_final else CATCH_UP_S)
    return None


def outdated_evidence(cluster: Cluster, zone: str, earlier: Cluster) -> Obstacle | None:
    """Return what the voters outside this zone need, and might have lost without noticing it yet.

    They read and probe the tie-breaker record only every ten seconds, so only results since the `earlier` reports count.
    """
    rest = cluster.serving - cluster.lost_with(zone)
    needs_record = len(rest) < majority(len(cluster.membership.voters))
    earlier_checks = {report.name: report.tie_breaker.probed_at for report in earlier.reports}
    for report in cluster.reports:
        node = report.header.member_id
        if node not in rest:
            continue
        silent = {link.member for link in report.links if not link.trouble and link.heard > LINK_SILENT_S} & rest
        if silent:
            return Obstacle(f"{report.name} receives nothing from {listed(cluster.names(silent))}", CATCH_UP_S)
        if (
            needs_record
            and node in cluster.successors
            and report.tie_breaker.probed_at == earlier_checks.get(report.name)
        ):
            return Obstacle(f"{report.name} has not checked the tie-breaker record again", CATCH_UP_S)
    return None


def zone_warnings(cluster: Cluster) -> list[str]:
    """Describe each zone whose loss would stop this healthy cluster. A drill of the leader cannot find those."""
    return [
        f"the cluster would stop if it lost zone {zone}{_of_missing_zones(cluster)}; `raftkv doctor` says what to do"
        for zone in cluster.fatal_zones
    ]


def _of_missing_zones(cluster: Cluster) -> str:
    names = [one.name for one in cluster.members if one.is_voter and not one.zone]
    return f" ({listed(names)}, without --zone, might be in it)" if names else ""
