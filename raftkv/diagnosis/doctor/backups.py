"""Reports each continuous backup that is behind, has a problem, or has not proven a restore for long.

For `raftkv doctor`. An *archive* is the directory or S3 location of a backup. It has a *base* (a snapshot) and the log
after it. The backup process *proves* a restore by carrying one out as a test.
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
AHEAD_MAX_S: Final = 5.0
"""A time that is further ahead of a member's clock counts for nothing."""


def state_of(cluster: Cluster) -> dict[str, Any] | None:
    """Return for JSON the state of the archive that is furthest behind, the problems of all, and the state of each as
    `archives`; None if there is no backup.
    """
    if not (states := _states(cluster)):
        return None
    worst = min(states, key=lambda state: state["stored_at"] or 0)
    problems = sorted({problem for state in states for problem in state["problems"]})
    return worst | {"problems": problems, "archives": states}


def _states(cluster: Cluster) -> list[dict[str, Any]]:
    statuses = [(status, report.clock) for report in cluster.reports for status in report.backups]
    archives = sorted({status.archive for status, _ in statuses})
    return [_state_of([one for one in statuses if one[0].archive == archive]) for archive in archives]


def _state_of(statuses: Sequence[tuple[Status, float]]) -> dict[str, Any]:
    """Combine what the members have about one archive. Each status comes with the clock of its member."""
    now = max(clock for _, clock in statuses)
    newest, age_s = min(
        ((status, abs(clock - status.reported_at)) for status, clock in statuses), key=lambda one: one[1]
    )
    counted = [] if newest.is_damaged else [status for status, _ in statuses]
    stored_at = max((one.stored_at for one in counted if one.stored_at <= now + AHEAD_MAX_S), default=0.0)
    restored_at = max((one.restored_at for one in counted if one.restored_at <= now + AHEAD_MAX_S), default=0.0)
    return {
        "archive": newest.archive,
        "stored_at": stored_at or None,
        "stored_revision": max((one.stored_revision for one in counted), default=0) or None,
        "behind_ms": round(max(0.0, now - stored_at) * 1000) if stored_at else None,
        "restored_at": restored_at or None,
        "unproven_ms": round(max(0.0, now - restored_at) * 1000) if restored_at else None,
        "is_running": age_s < RECENT_S,
        "is_damaged": newest.is_damaged,
        "silent_ms": round(age_s * 1000),
        "problems": sorted(newest.problems) if age_s < RECENT_S else [],
    }


def in_words(cluster: Cluster) -> str:
    """Return what would be lost with this site, and when a restore was last proven, with a line for each archive
    that has no problem.
    """
    return "\n".join(_line_of(state) for state in _states(cluster) if state["stored_at"] and not state["problems"])


def _line_of(state: dict[str, Any]) -> str:
    proof = f"{age_in_words(state['unproven_ms'] / 1000)} ago" if state["restored_at"] else "never"
    loss = age_in_words(state["behind_ms"] / 1000)
    return f"the backup in {state['archive']} lacks at most the last {loss}; a restore was last proven {proof}"


def findings(cluster: Cluster) -> Iterator[Finding]:
    states = _states(cluster)
    for state in states:
        yield from _findings_of(state, is_alone=len(states) == 1)


def _findings_of(state: dict[str, Any], *, is_alone: bool) -> Iterator[Finding]:
    archive, silent_s = state["archive"], state["silent_ms"] / 1000
    status = f"raftkv backup status {archive}"
    has = f"had a problem {age_in_words(silent_s)} ago" if silent_s > SILENT_S else "has a problem"
    for problem in state["problems"]:
        yield Finding(
            check="backup",
            what=f"the backup in {archive} {has}: {problem}",
            why="a restore might lack writes, or fail",
            mend="read the log of raftkv backup run; if it has stopped, this finding ends within a minute",
        )
    if (state["behind_ms"] or 0) > BEHIND_S * 1000 or not state["stored_at"]:
        unused = (
            "" if state["is_running"] else f". If this archive is no longer used, run raftkv backup forget {archive}"
        )
        yield Finding(
            check="backup",
            what=f"the backup in {archive} lacks {_lack_of(state)}",
            why=f"these writes would be lost with this site{unused}",
            mend=status if state["is_running"] else f"raftkv backup run {archive}",
        )
    elif not state["restored_at"] or state["unproven_ms"] > UNPROVEN_S * 1000:
        since = f"for {age_in_words(state['unproven_ms'] / 1000)}" if state["restored_at"] else "yet"
        yield Finding(
            check="backup",
            what=f"no restore of the backup{'' if is_alone else f' in {archive}'} was proven {since}",
            why="an untested backup might not restore, and a take-over would be slow",
            mend=status,
        )


def _lack_of(state: dict[str, Any]) -> str:
    if state["stored_at"]:
        return f"the writes of the last {age_in_words(state['behind_ms'] / 1000)}"
    if state["is_damaged"]:
        return "objects that a restore needs"
    return "the writes since an unknown time, because a clock was wrong" if state["stored_revision"] else "a base"


def age_in_words(seconds: float) -> str:
    for unit_s, unit in ((86_400, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{max(0.0, seconds):.1f} s"
