"""Checks each step of a rotation of the cluster's secret, and says when the older line may be retired.

    all have one line ─► `secret add` ─► all have both ─► logins are replaced ─► `secret retire` ─► all have the newer one

For `raftkv doctor`. `NodeReport.secret` has the fingerprints of a member's lines. With two lines, it also has the logins
(`raftkv.net.listeners.seen_logins`). Members of release 0.15 report neither. Outside a rotation, there is no finding.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding, Level
from raftkv.net.secret import ROOT
from raftkv.pb.report_pb2 import Login
from raftkv.wording import listed

CHECK: Final = "secret"
NAMED_MAX: Final = 10
"""A finding names this many logins, and counts the others."""
NOT_YET: Final = "do not run raftkv secret retire yet"

Lines = tuple[str, ...]
"""The fingerprints of a secret, the newest first."""


def findings(cluster: Cluster) -> Iterator[Finding]:
    groups: defaultdict[Lines, list[str]] = defaultdict(list)
    for report in cluster.reports:
        if report.secret.fingerprints:
            groups[tuple(report.secret.fingerprints)].append(report.name)
    rotating = [lines for lines in groups if len(lines) > 1]
    if not rotating:
        return
    if len(rotating) > 1:
        yield _different_lines(groups)
        return
    steps = list(_other_steps(groups, rotating[0]))
    if rotating[0][1:] in groups:  # No login may be replaced before the first step is complete.
        yield from steps
        return
    doubts = [*steps, *_unchecked_members(cluster), *_logins(cluster)]
    yield from doubts or [_safe()]


def _different_lines(groups: Mapping[Lines, list[str]]) -> Finding:
    told = "; ".join(f"{_have(names)} {' and '.join(one[:8] for one in lines)}" for lines, names in groups.items())
    return Finding(
        check=CHECK,
        what=f"the members have different new lines of the secret, as if raftkv secret add ran on each host: {told}",
        why="a new login works only at some members, and they would refuse each other after raftkv secret retire",
        mend="copy the file of one member with two lines to all others, restart them, and create the logins with it",
    )


def _other_steps(groups: Mapping[Lines, list[str]], both: Lines) -> Iterator[Finding]:
    """Name the members that do not have both lines of the rotation."""
    for lines, names in groups.items():
        if lines == both[:1]:
            yield Finding(
                check=CHECK,
                what=f"{_have(groups[both])} the older line of the secret, but {_have(names)} retired it",
                why="the older secret and its logins work until the last member has retired it",
                mend=f"copy the file of {names[0]} to {listed(groups[both])}, and restart one member at a time",
            )
        elif lines != both:
            yield Finding(
                check=CHECK,
                what=f"{_have(names)} not got the new line of the secret",
                why="new logins fail there, and after raftkv secret retire, so do the other members",
                mend=f"copy the file of {groups[both][0]} to {listed(names)}, and restart one member at a time",
            )


def _unchecked_members(cluster: Cluster) -> Iterator[Finding]:
    absent = [one.name for one in cluster.members if one.report is None]
    mute = [one.name for one in cluster.reports if not one.secret.fingerprints]
    if absent:
        yield _unknown(f"{_have(absent)} sent no report", "bring back or remove each missing member")
    elif not cluster.has_quorum:
        yield _unknown("there is no quorum, so the list of logins might be outdated", "restore the quorum")
    if mute:
        yield _unknown(f"{_have(mute)} release 0.15, or no secret", "upgrade each member, and give it the secret")


def _logins(cluster: Cluster) -> Iterator[Finding]:
    """The member that has applied most decides which logins exist. Any member can have seen their line."""
    reports = [one for one in cluster.reports if len(one.secret.fingerprints) > 1]
    seen = [login for report in reports for login in report.secret.logins]
    existing = {login.name for login in max(reports, key=lambda one: one.applied_index).secret.logins}
    older = existing & {one.name for one in seen if one.line == Login.OLDER}
    connected = {one.name for one in seen if one.is_connected}
    unused = existing - {one.name for one in seen if one.line != Login.UNKNOWN}
    if ROOT in connected:
        at = [report.name for report in reports if any(one.name == ROOT for one in report.secret.logins)]
        yield Finding(
            check=CHECK,
            what=f"a program with the older secret itself is connected to {listed(at)}",
            why=f"it stops working when that line is retired, so {NOT_YET}",
            mend="give the new file of the secret to the programs that use it, such as a backup or this command",
        )
    older.discard(ROOT)
    for names, state in ((older & connected, "are in use"), (older - connected, "were used during this rotation")):
        if names:
            yield Finding(
                check=CHECK,
                what=f"logins of the older secret {state}: {_some(names)}",
                why=f"they stop working when that line is retired, so {NOT_YET}",
                mend=f"give each application a new login, and then revoke its old one: raftkv login revoke {min(names)}",
            )
    if unused:
        yield _unknown(
            f"these logins were not used since the members started, and might be of the older secret: {_some(unused)}",
            "revoke each old one when it is replaced, and use each new one once: raftkv --login FILE member list",
        )


def _unknown(reason: str, mend: str) -> Finding:
    return Finding(
        check=CHECK,
        what=f"the rotation of the secret cannot be checked: {reason}",
        why=f"a member or an application might still need the older line, so {NOT_YET}",
        mend=mend,
    )


def _safe() -> Finding:
    return Finding(
        check=CHECK,
        level=Level.NOTE,
        what="raftkv secret retire is safe: all members have both lines, and all logins are of the newer one",
        why="the older secret keeps working until it is retired",
        mend="restart the programs that read their CA only once, if you have not yet; then: raftkv secret retire FILE",
    )


def _have(names: list[str]) -> str:
    return f"{listed(names)} {'has' if len(names) == 1 else 'have'}"


def _some(logins: set[str]) -> str:
    more = len(logins) - NAMED_MAX
    return listed([*sorted(logins)[:NAMED_MAX], *([f"{more} more"] if more > 0 else [])])
