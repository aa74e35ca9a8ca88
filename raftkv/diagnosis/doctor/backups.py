"""Reports a continuous backup that is behind, has a problem, or has not proven a restore for long.

Members keep the reports of backup processes in memory. After all members were restarted, a backup that has stopped is
therefore only found as overdue (`overdue.py`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding

BEHIND_S: Final = 120.0
UNPROVEN_S: Final = 3600.0
RECENT_S: Final = 60.0
"""The problems in an older report are ignored, because its process has ended."""


def state_of(cluster: Cluster) -> dict[str, Any] | None:
    """Return the state of the most recent archive, and the problems of all, for JSON; None if there is no backup."""
    statuses = [(status, report.clock) for report in cluster.reports for status in report.backups]
    if not statuses:
        return None
    now = max(clock for _, clock in statuses)
    best = max((status for status, _ in statuses), key=lambda status: status.stored_at)
    restored_at = max(status.restored_at for status, _ in statuses if status.archive == best.archive)
    recent = [status for status, clock in statuses if clock - status.reported_at < RECENT_S]
    newest = {status.archive: status for status in sorted(recent, key=lambda status: status.reported_at)}
    return {
        "archive": best.archive,
        "stored_at": best.stored_at or None,
        "stored_revision": best.stored_revision or None,
        "behind_ms": round(max(0.0, now - best.stored_at) * 1000) if best.stored_at else None,
        "restored_at": restored_at or None,
        "unproven_ms": round(max(0.0, now - restored_at) * 1000) if restored_at else None,
        "is_running": bool(recent),
        "problems": sorted({problem for status in newest.values() for problem in status.problems}),
    }


def in_words(cluster: Cluster) -> str:
    """Return what would be lost with this site, and when a restore was last proven; empty if there is no backup."""
    state = state_of(cluster)
    if state is None or state["stored_at"] is None:
        return ""
    proof = f"{age_in_words(state['unproven_ms'] / 1000)} ago" if state["restored_at"] else "never"
    loss = age_in_words(state["behind_ms"] / 1000)
    return f"the backup in {state['archive']} lacks at most the last {loss}; a restore was last proven {proof}"


def findings(cluster: Cluster) -> Iterator[Finding]:
    state = state_of(cluster)
    if state is None:
        return
    status = f"raftkv backup status {state['archive']}"
    for problem in state["problems"]:
        yield Finding(
            check="backup",
            what=f"the backup has a problem: {problem}",
            why="a restore might lack writes, or fail",
            mend="read the log of raftkv backup run",
        )
    if (state["behind_ms"] or 0) > BEHIND_S * 1000 or not state["stored_at"]:
        lacks = f"the writes of the last {age_in_words(state['behind_ms'] / 1000)}" if state["stored_at"] else "a base"
        yield Finding(
            check="backup",
            what=f"the backup in {state['archive']} lacks {lacks}",
            why="these writes would be lost with this site",
            mend=status if state["is_running"] else f"raftkv backup run {state['archive']}",
        )
    elif not state["restored_at"] or state["unproven_ms"] > UNPROVEN_S * 1000:
        since = f"for {age_in_words(state['unproven_ms'] / 1000)}" if state["restored_at"] else "yet"
        yield Finding(
            check="backup",
            what=f"no restore of the backup was proven {since}",
            why="an untested backup might not restore, and a take-over would be slow",
            mend=status,
        )


def age_in_words(seconds: float) -> str:
    for unit_s, unit in ((86_400, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{max(0.0, seconds):.1f} s"
