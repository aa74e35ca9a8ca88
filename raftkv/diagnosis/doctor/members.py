"""Checks for members that are unavailable, lagging, unhealthy, outdated, badly connected, or configured differently
from the others. `quorum.py` checks what the problems of single members mean for the quorum.

For `raftkv doctor`. `cluster.spare` is the number of further failures that the cluster tolerates. A `FailureKind` is the
kind of a connection error, and `trouble` is its text.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.diagnosis.doctor.absence import CHECK_NETWORK, broken_links, link_remedy, reason, remedy, replacement
from raftkv.diagnosis.doctor.capacity import MORE_MEMORY, memory_share
from raftkv.diagnosis.doctor.cluster import Cluster, Member
from raftkv.diagnosis.doctor.finding import Finding, Level
from raftkv.diagnosis.doctor.machines import space_remedy
from raftkv.diagnosis.doctor.symptoms import crash_loop, lag_with_cause, slow_link
from raftkv.net.hindrance import FailureKind
from raftkv.pb import rpc_pb2
from raftkv.raft.types import NodeId
from raftkv.wording import listed

NOSPACE_ENDS_AT: Final = 0.9
"""Fraction of its quota below which the leader clears the NOSPACE alarm; see `raftkv.server.space.plan`."""


def findings(cluster: Cluster) -> Iterator[Finding]:
    yield from _missing(cluster)
    yield from _out_of_reach(cluster)
    yield from _trailing(cluster)
    yield from _sick(cluster)
    yield from _crashing(cluster)
    yield from _alarms(cluster)
    yield from _cut(cluster)
    yield from _slow_links(cluster)
    yield from _timeouts(cluster)
    yield from _versions(cluster)


def _missing(cluster: Cluster) -> Iterator[Finding]:
    """Report silent and cut-off members. If no further voter may fail, `quorum.py` reports the missing voters."""
    for member in cluster.members:
        is_cut_off = cluster.has_quorum and member.report is not None and member.report.is_cut_off
        if (member.is_silent or is_cut_off) and not (member.is_voter and cluster.spare <= 0):
            yield Finding(
                check="member",
                what="; ".join(filter(None, (reason(cluster, member), cluster.replaced.get(member.name)))),
                why="the cluster tolerates one failure fewer"
                if member.is_voter
                else "it cannot be promoted while it is down",
                mend=remedy(cluster, member),
            )


def _out_of_reach(cluster: Cluster) -> Iterator[Finding]:
    """Report members that the other members can reach, but the caller cannot. `_cut` reports a member's broken links."""
    for member in cluster.members:
        if not member.reaches_peers or frozenset({cluster.observer, member.node}) in broken_links(cluster):
            continue
        what = f"{member.name} does not answer from here: {member.trouble}"
        caller = cluster.name_of(cluster.observer) if cluster.observer else "clients like this one"
        why, mend = f"the other members can reach it, but {caller} cannot", _access_remedy(cluster, member)
        if member.hindrance is FailureKind.SILENCE and member.is_lagging:
            what = f"{member.name} is too slow to answer: {member.trouble}"
            why = "it also answers the leader late, so its network link or its host is overloaded"
            mend = f"check the bandwidth and the processor load of the host of {member.name}"
        elif member.hindrance is FailureKind.NOT_CAUGHT_UP:
            what = f"{member.name} gives no report until it has caught up"
            why = "it does not know the users yet, so it sends all clients to the other members"
            mend = "wait; if it makes no progress, see its log"
        yield Finding(check="access", what=what, why=why, mend=mend)


def _access_remedy(cluster: Cluster, member: Member) -> str:
    match member.hindrance:
        case _ if cluster.observer:
            return CHECK_NETWORK
        case FailureKind.ONLY_PLAIN:
            return f"give {member.name} a certificate, and an https:// URL in --advertise-client-urls"
        case FailureKind.TLS | FailureKind.HUNG_UP if any(one.secret.fingerprints for one in cluster.reports):
            return (
                f"{member.name} might have another secret than this command or its login: give all the same secret file"
            )
        case FailureKind.TLS | FailureKind.HUNG_UP:
            return f"check the certificate of {member.name} (--cert-file), and those given here: --cacert, --cert, --key; or give --secret-file"
        case FailureKind.LOGIN:
            return "log in as a user with the role root or raftkv-monitor: --user NAME:PASSWORD"
    return f"check the client URLs of {member.name}, and the network path to them: raftkv member list"


def _trailing(cluster: Cluster) -> Iterator[Finding]:
    for member in cluster.members:
        if member.is_lagging and not member.is_silent:
            yield Finding(
                check="lag",
                what=f"{member.name} is {lag_with_cause(member)}",
                why="until it has caught up, it cannot replace a failed member in the quorum",
                mend="wait if it has just returned; if it falls further behind, compare its host with the others: raftkv top",
            )


def _sick(cluster: Cluster) -> Iterator[Finding]:
    for report in cluster.reports:
        if report.severity not in ("", "well"):
            yield Finding(
                check="health",
                what=f"{report.name} is unhealthy: {'; '.join(report.reasons)}",
                why="an unhealthy member should not be the leader, so fewer members can take over",
                mend="remove this cause on its host; to see when the problem began: raftkv why --all",
            )


def _crashing(cluster: Cluster) -> Iterator[Finding]:
    for member in cluster.members:
        if text := crash_loop(member):
            yield Finding(
                check="health",
                what=f"{member.name}: {text}",
                why="it might be down again when another member fails",
                mend=f"read the log of {member.name}, and check whether its supervisor or a memory limit ends it",
            )


def _alarms(cluster: Cluster) -> Iterator[Finding]:
    alarms = {(one.alarm, one.memberID) for report in cluster.reports for one in report.alarms}
    for kind, node in sorted(alarms):
        name = cluster.name_of(node)
        if kind == rpc_pb2.NOSPACE:
            what, mend = _no_space(cluster, node)
            yield Finding(
                check="alarm",
                level=Level.CRITICAL,
                what=f"NOSPACE: {what}",
                why="all members refuse puts",
                mend=mend,
                headline="puts are refused",
            )
        elif kind == rpc_pb2.CORRUPT:
            is_alone = any(node in report.outvoted for report in cluster.reports)
            yield Finding(
                check="alarm",
                level=Level.CRITICAL,
                what=f"CORRUPT: the data of {name} differs from the data of the majority",
                why=f"{name} refuses reads and writes" if is_alone else "all members refuse writes",
                mend=replacement(cluster, node),
                headline=f"{name} refuses requests" if is_alone else "writes are refused",
            )


def _no_space(cluster: Cluster, node: NodeId) -> tuple[str, str]:
    """Return the cause of a NOSPACE alarm and its remedy: free space if a running member might be near its quota, and
    otherwise disarm the alarm.
    """
    name, member = cluster.name_of(node), next((one for one in cluster.members if one.node == node), None)
    is_any_full = any(
        report.storage.database_bytes_in_use >= NOSPACE_ENDS_AT * report.storage.quota_bytes
        for report in cluster.reports
    )
    is_unknown = member is not None and member.report is None and member.reaches_peers
    if not is_any_full and any(
        memory_share(one, one.storage.memory_bytes) >= NOSPACE_ENDS_AT for one in cluster.reports
    ):
        return "a larger index would not fit into the memory of a quorum", MORE_MEMORY.format(name="the voters")
    if is_any_full or is_unknown:
        fullest = max(cluster.reports, key=lambda report: report.storage.database_bytes_in_use)
        return f"the database of {name} exceeds its quota", space_remedy(fullest)
    if member is not None and member.report is None:
        return (
            f"{name} raised this alarm and is gone; the other members have enough space",
            "raftkv alarm disarm; otherwise the leader clears the alarm within five minutes",
        )
    return f"the alarm of {name} is active, although the members have enough space", "raftkv alarm disarm"


def _cut(cluster: Cluster) -> Iterator[Finding]:
    """Report broken links between two available members."""
    for pair, (dialed, link) in broken_links(cluster).items():
        yield Finding(
            check="link",
            what=f"{listed(cluster.names(pair))} cannot reach each other: {', '.join(dialed.peer_urls)}: {link.trouble}",
            why="if one of them becomes the leader, the other cannot follow it",
            mend=link_remedy(cluster, dialed, link),
        )


def _slow_links(cluster: Cluster) -> Iterator[Finding]:
    for member in cluster.members:
        if text := slow_link(cluster, member):
            why = "its clients wait longer, and so do all writes once the quorum needs this member"
            mend = f"check the distance and the bandwidth between {member.name} and the others"
            if member.node == cluster.leader:
                why = "it is the leader, so all clients wait longer"
                mend += "; meanwhile: raftkv move-leader --to NAME"
            yield Finding(check="link", what=f"{member.name}: {text}", why=why, mend=mend)


def _timeouts(cluster: Cluster) -> Iterator[Finding]:
    reports = cluster.reports
    if len({(one.settings.heartbeat_interval, one.settings.election_timeout) for one in reports}) > 1:
        told = ", ".join(f"{one.name} {one.settings.election_timeout * 1000:.0f} ms" for one in reports)
        yield Finding(
            check="timeout",
            what=f"the members have different heartbeat intervals or election timeouts: {told}",
            why="the member with the shortest timeout can start unnecessary elections",
            mend="restart the members, one by one, with the same --heartbeat-interval and --election-timeout",
        )


def _versions(cluster: Cluster) -> Iterator[Finding]:
    told = {member.name: member.report.version for member in cluster.members if member.report is not None}
    if len(set(told.values())) > 1:
        yield Finding(
            check="version",
            what=f"the members run different versions: {', '.join(f'{name} {version}' for name, version in told.items())}",
            why="mixed versions are meant only for an upgrade",
            mend="finish the upgrade, one member after the other: raftkv doctor --may-stop NAME",
        )
