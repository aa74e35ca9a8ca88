"""Runs all checks of `raftkv doctor`, and summarizes the state of a cluster for programs, the status page and the
terminal. Durations are in milliseconds, and times are in seconds since 1970.

`spare` is the number of further failures that the cluster tolerates, but `spares` are learners that can replace a
voter. A drill is a failover test by `raftkv drill`. The tie-breaker lets half of the voters continue
(`raftkv.raft.tie_breaker`).
"""

from __future__ import annotations

import re
from dataclasses import asdict, replace
from typing import Any

from raftkv.diagnosis.doctor import (
    backups,
    capacity,
    lineage,
    machines,
    members,
    overdue,
    overload,
    protection,
    quorum,
    rotation,
    spares,
    surroundings,
    tie_breaker,
    zone_loss,
)
from raftkv.diagnosis.doctor.cluster import Cluster, Member
from raftkv.diagnosis.doctor.finding import Finding, Level, is_healthy
from raftkv.diagnosis.doctor.spares import next_change, spares_of
from raftkv.diagnosis.doctor.symptoms import symptoms
from raftkv.diagnosis.doctor.tie_breaker import described_as_json
from raftkv.diagnosis.drill_result import fault_and_zone
from raftkv.pb.report_pb2 import Drill, NodeReport

_NEEDS_QUORUM = re.compile(r"raftkv (member (add|promote|replace|update)|compaction|drill|tie-breaker set)")
"""Commands that the doctor recommends, and that fail without a quorum."""


def summary(cluster: Cluster) -> dict[str, Any]:
    """Return the state of the cluster and all findings as a dictionary, which can be encoded as JSON."""
    findings = examine(cluster)
    worst = next((one for one in findings if one.headline), None)
    level = Level.CRITICAL if cluster.spare <= 0 or cluster.fatal_zones else worst and worst.level
    return {
        "level": level.name.lower() if level else "good",
        "headline": worst and worst.headline,
        "healthy": is_healthy(findings),
        "has_quorum": cluster.has_quorum,
        "spare": max(0, cluster.spare) if cluster.has_quorum else 0,
        "voters": len(cluster.membership.voters),
        "serving": len(cluster.serving),
        "answering": len(cluster.membership.voters - cluster.silent_voters),
        "leader": cluster.name_of(cluster.leader) if cluster.leader else None,
        "leader_since": cluster.leader_since or None,
        "term": cluster.term,
        "revision": cluster.revision,
        "members": [_member(cluster, member) for member in cluster.members],
        "tie_breaker": state if (state := described_as_json(cluster))["address"] else None,
        "zones": zone_loss.zones_as_json(cluster),
        "spares": sorted(cluster.names(spares_of(cluster).ready)),
        "next_change": next_change(cluster) or None,
        "drill": _drill(max((report.drill for report in cluster.reports), key=lambda drill: drill.at)),
        "backup": backups.state_of(cluster),
        "findings": [finding_as_json(finding) for finding in findings],
    }


def examine(cluster: Cluster) -> list[Finding]:
    """Return all findings: a zone that is down, and then the most severe first."""
    parts = (
        lineage,
        quorum,
        zone_loss,
        tie_breaker,
        spares,
        members,
        overload,
        machines,
        surroundings,
        protection,
        rotation,
        capacity,
        backups,
        overdue,
    )
    found = [finding for part in parts for finding in part.findings(cluster)]
    if not cluster.has_quorum:
        found = [
            replace(one, mend=f"{one.mend} (when there is a quorum again)") if _NEEDS_QUORUM.search(one.mend) else one
            for one in found
        ]
    return [*zone_loss.outage(cluster), *sorted(found, key=lambda one: -one.level)]


def finding_as_json(finding: Finding) -> dict[str, str]:
    return asdict(finding) | {"level": finding.level.name.lower()}


def role_of(cluster: Cluster, member: Member) -> str:
    """Return the role of a member, which is `leader`, `follower`, `spare`, `learner`, `no leader`, or `silent`."""
    if member.node == cluster.leader:
        return "leader"
    if member.answer is None:
        return "silent"
    if not member.is_voter:
        return "spare" if spares_of(cluster).voters else "learner"
    return "follower" if member.answer.report.leader else "no leader"


def _member(cluster: Cluster, member: Member) -> dict[str, Any]:
    found: dict[str, Any] = {
        "name": member.name,
        "id": f"{member.node:x}",
        "role": role_of(cluster, member),
        "zone": (member.report.settings.zone if member.report else member.zone) or None,
        "is_voter": member.is_voter,
        "is_serving": member.node in cluster.serving,
        "trouble": member.trouble or None,
        "entries_behind": member.entries_behind if cluster.has_quorum else None,
        "lag_ms": None if member.lag.seconds is None else round(member.lag.seconds * 1000),
        "symptoms": list(symptoms(cluster, member)),
        "client_urls": list(member.client_urls),
    }
    return found | (_reported(cluster, member.report) if member.report is not None else {})


def _reported(cluster: Cluster, report: NodeReport) -> dict[str, Any]:
    storage, load, syncs = report.storage, report.load, report.storage.log_syncs
    return {
        "version": report.version,
        "health": report.severity,
        "reasons": list(report.reasons),
        "started_at": report.started_at,
        "takes_drills": report.settings.drills,
        "disk_free_bytes": storage.free_bytes,
        "disk_bytes": storage.total_bytes,
        "database_bytes": storage.database_bytes_in_use,
        "quota_bytes": storage.quota_bytes,
        "memory_bytes": report.machine.resident_bytes,
        "processor_ms": round(report.machine.processor_time * 1000, 1),
        "log_syncs": sum(syncs.counts),
        "log_sync_ms": round(syncs.total * 1000, 3),
        "puts": load.puts,
        "deletes": load.deletes,
        "reads": load.ranges,
        "txns": load.txns,
        "pending": load.proposals_pending,
        "backlog_ms": round(report.pacing.backlog * 1000),
        "slows_writes": report.header.member_id in overload.slowing_members(cluster),
        "watches": load.watches,
        "watches_behind": load.watches_behind,
        "links": {
            cluster.name_of(link.member): {
                "trouble": link.trouble or None,
                "round_trip_ms": round(link.round_trip * 1000, 3) or None,
                "heard_ms": round(link.heard * 1000),
            }
            for link in report.links
        },
    }


def _drill(last: Drill) -> dict[str, Any] | None:
    if not last.at:
        return None
    return {
        "at": last.at,
        "passed": last.passed,
        "passed_at": last.passed_at or None,
        "outage_ms": round(last.outage * 1000, 1) or None,
        "summary": last.summary,
        "hits_zones": bool(fault_and_zone(last.summary)[1]),
        "other": _drill(last.other),
    }
