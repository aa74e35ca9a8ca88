"""Reports a continuous backup that is behind, has a problem, or has not proven a restore for long.

Members keep the reports of backup processes in memory. After all members were restarted, a backup that has stopped is
therefore only found as overdue (`overdue.py`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding
from raftkv.pb.backup_pb2 import Status

BEHIND_S: Final = 120.0
UNPROVEN_S: Final = 3600.0
RECENT_S: Final = 60.0
"""The problems in an older report are ignored, because its process has ended."""
SILENT_S: Final = 10.0
"""A process reports every two seconds, so the age of an older report is shown."""


def state_of(cluster: Cluster) -> dict[str, Any] | None:
    """Return the state of the most recent archive, and the problems of all, for JSON; None if there is no backup."""
    return _state_of(_statuses(cluster))


def _statuses(cluster: Cluster) -> list[tuple[Status, float]]:
    """Return what each member has about each archive, with the clock of that member."""
    return [(status, report.clock) for report in cluster.reports for status in report.backups]


def _newest(statuses: Sequence[tuple[Status, float]]) -> list[tuple[Status, float]]:
    """Return the newest report about each archive with its age in seconds, if it is recent."""
    aged = sorted(((status, clock - status.reported_at) for status, clock in statuses), key=lambda one: -one[1])
    newest = {status.archive: (status, age_s) for status, age_s in aged if age_s < RECENT_S}
    return [newest[archive] for archive in sorted(newest)]


def _state_of(statuses: Sequence[tuple[Status, float]]) -> dict[str, Any] | None:
    if not statuses:
        return None
    now = max(clock for _, clock in statuses)
    best = max((status for status, _ in statuses), key=lambda status: status.stored_at)
    restored_at = max(status.restored_at for status, _ in statuses if status.archive == best.archive)
    newest = _newest(statuses)
    return {
        "archive": best.archive,
        "stored_at": best.stored_at or None,
        "stored_revision": best.stored_revision or None,
        "behind_ms": round(max(0.0, now - best.stored_at) * 1000) if best.stored_at else None,
        "restored_at": restored_at or None,
        "unproven_ms": round(max(0.0, now - restored_at) * 1000) if restored_at else None,
        "is_running": bool(newest),
        "problems": sorted({problem for status, _ in newest for problem in status.problems}),
    }


def in_words(cluster: Cluster) -> str:
    """Return what would be lost with this site, and when a restore was last proven, with a line for each archive."""
    statuses = _statuses(cluster)
    archives = sorted({status.archive for status, _ in statuses})
    states = (_state_of([one for one in statuses if one[0].archive == archive]) for archive in archives)
    return "\n".join(_line_of(state) for state in states if state and state["stored_at"])


def _line_of(state: dict[str, Any]) -> str:
    proof = f"{age_in_words(state['unproven_ms'] / 1000)} ago" if state["restored_at"] else "never"
    loss = age_in_words(state["behind_ms"] / 1000)
    return f"the backup in {state['archive']} lacks at most the last {loss}; a restore was last proven {proof}"


def findings(cluster: Cluster) -> Iterator[Finding]:
    state = state_of(cluster)
    if state is None:
        return
    status = f"raftkv backup status {state['archive']}"
    for report, age_s in _newest(_statuses(cluster)):
        has = f"had a problem {age_in_words(age_s)} ago" if age_s > SILENT_S else "has a problem"
        for problem in report.problems:
            yield Finding(
                check="backup",
                what=f"the backup in {report.archive} {has}: {problem}",
                why="a restore might lack writes, or fail",
                mend="read the log of raftkv backup run; if it has stopped, this finding ends within a minute",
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
