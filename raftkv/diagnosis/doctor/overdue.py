"""Reports an overdue backup or drill (a failover test by `raftkv drill`), for `raftkv doctor`. A new cluster needs
neither during its first days, which are counted from the first event in the members' event logs. `NodeReport.memories`
is the summary of such a log.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding
from raftkv.diagnosis.doctor.symptoms import clock_error_s
from raftkv.diagnosis.drill_result import fault_and_zone

DAY_S: Final = 86_400.0
BACKUP_S: Final = 7 * DAY_S
DRILL_S: Final = 30 * DAY_S


def findings(cluster: Cluster) -> Iterator[Finding]:
    reports = cluster.reports
    on_time = [one.report for one in cluster.members if one.report and not clock_error_s(cluster, one)] or reports
    now = max(one.clock for one in on_time)
    since = min(one.memories.since for one in on_time)
    backup_at = max(one.memories.backup_at for one in reports)
    has_archive = any(one.backups for one in reports)  # `backups.py` checks a continuous backup.
    if not has_archive and now - max(since, backup_at) > BACKUP_S:
        yield Finding(
            check="backup",
            what=f"no backup was saved for {(now - max(since, backup_at)) / DAY_S:.0f} days",
            why="replication does not protect against mistakes: a deleted key is deleted on every member",
            mend="raftkv snapshot save FILE" + ("" if cluster.has_quorum else " --allow-stale"),
        )
    if len(cluster.membership.voters) < 3 and not cluster.successors:
        return  # No failover to test, not even with a tie-breaker (`Cluster.successors`).
    drill = max((one.drill for one in reports), key=lambda one: one.at)
    # A drill hits the leader or the zones. `other` is the last one of the other kind.
    failed = [one for one in (drill, drill.other) if one.at and not one.passed]
    for one in failed:
        fault, zone = fault_and_zone(one.summary)
        yield Finding(
            check="drill",
            what=f"the last drill{' of zones' if zone else ''} failed: {one.summary}",
            why="a real failover might fail in the same way",
            mend=f"raftkv drill{' --each-zone' if zone else ''} --fault {fault or 'transfer'}",
        )
    if not failed and now - max(since, drill.passed_at) > DRILL_S:
        yield Finding(
            check="drill",
            what=f"no failover was tested for {(now - max(since, drill.passed_at)) / DAY_S:.0f} days",
            why="an untested failover might not work",
            mend="raftkv drill --fault transfer",
        )
