"""Checks which members can reach the tie-breaker record, and which could use it to continue with half of the voters.

For `raftkv doctor`. The record is stored outside the cluster, and has a term and the half that won it
(`raftkv.raft.tie_breaker`). `trouble` is why a member cannot read it. `cluster.successors` could take over with it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from shlex import quote
from typing import Any, Final

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding
from raftkv.pb.report_pb2 import TieBreaker
from raftkv.raft.tie_breaker import VOTERS_TIED
from raftkv.raft.types import NodeId
from raftkv.wording import listed

SEALED_AFTER_S: Final = 60.0
"""Time by which a new leader must have written its term to the record. It usually needs milliseconds."""
NOT_NEEDED_YET: Final = "it is needed when the number of voters becomes even"


def findings(cluster: Cluster) -> Iterator[Finding]:
    is_tied = len(cluster.membership.voters) in VOTERS_TIED
    if unused := unused_record(cluster):
        yield Finding(
            check="tie-breaker",
            what=unused,
            why="if half of the members fail, no member can take over" if is_tied else NOT_NEEDED_YET,
            mend="correct the cause, and the leader creates the record automatically; or raftkv tie-breaker set URL",
        )
    reports = [one for one in cluster.reports if one.tie_breaker.address]
    if not reports:
        return
    failing = [one for one in reports if one.tie_breaker.trouble or one.tie_breaker.unwritable]
    if failing:
        names = listed(sorted(one.name for one in failing))
        if not cluster.has_quorum:
            why = f"{names} cannot continue alone"
        elif is_tied:
            why = f"if half of the members fail, {names} cannot take over"
        else:
            why = NOT_NEEDED_YET
        yield Finding(
            check="tie-breaker",
            what="; ".join(record_troubles(cluster, {one.header.member_id for one in failing})),
            why=why,
            mend=record_remedy(cluster) + (", or raftkv tie-breaker set URL" if cluster.has_quorum else ""),
        )
    if (later := later_record(cluster)) is not None:
        yield Finding(
            check="tie-breaker",
            what=f"the tie-breaker record at {later.address} has term {later.term}, and the cluster is only at term {_term(cluster)}",
            why="the members that answer may lack acknowledged writes, so none of them can take over",
            mend=later_record_remedy(cluster),
        )
    newest = max(reports, key=lambda one: one.tie_breaker.read_at)
    is_old = newest.tie_breaker.read_at - cluster.leader_since > SEALED_AFTER_S
    if cluster.leader and is_old and not failing and newest.tie_breaker.term < cluster.term:
        yield Finding(
            check="tie-breaker",
            what=f"the tie-breaker record has term {newest.tie_breaker.term}, and the cluster is at term {cluster.term}",
            why="a member that has lost its data could take over",
            mend="check that the members have permission to write the record; the leader's log shows the error",
        )


def later_record(cluster: Cluster) -> TieBreaker | None:
    """Return the tie-breaker record if its term is later than that of all responding members, so that none of them may
    take over. This happens if they were restored from older copies, or if a missing member continued without them.
    """
    readers = [one for one in cluster.reports if one.tie_breaker.read_at and not one.tie_breaker.trouble]
    if not readers or cluster.successors:
        return None
    # A member that lags might still read a record that the cluster has replaced, so prefer the leader's report.
    record = max(readers, key=lambda one: (one.header.member_id == cluster.leader, one.tie_breaker.read_at)).tie_breaker
    return record if record.term > _term(cluster) else None


def _term(cluster: Cluster) -> int:
    """Return the latest term of the responding members. Without a quorum, use the terms of their last log entries,
    because failed elections also raise the current term.
    """
    return max(one.header.raft_term if cluster.has_quorum else one.last_term for one in cluster.reports)


def later_record_remedy(cluster: Cluster) -> str:
    """Describe how to replace a record of a later term; an empty string if the record has no later term."""
    record = later_record(cluster)
    if record is None:
        return ""
    command = f"raftkv tie-breaker set {quote(record.address)}"
    missing = [one.name for one in cluster.members if one.answer is None and one.was_started and not one.reaches_peers]
    if not missing:
        return command
    return (
        f"start {listed(missing)} again, which may have later writes; if that is impossible or does not help: {command}"
    )


def record_troubles(cluster: Cluster, nodes: Collection[NodeId]) -> list[str]:
    """Describe which of these members cannot read the record, and which cannot write it."""
    records = {one.name: one.tie_breaker for one in cluster.reports if one.header.member_id in nodes}
    unread = {name: one.trouble for name, one in records.items() if one.trouble}
    unwritten = {name: one.unwritable for name, one in records.items() if one.unwritable}
    return [
        f"{listed(sorted(reasons))} cannot {verb} the tie-breaker record: {reasons[min(reasons)]}"
        for verb, reasons in (("read", unread), ("write", unwritten))
        if reasons
    ]


def record_remedy(cluster: Cluster) -> str:
    """Return how to let all members read and write the record; an empty string if they can."""
    if address := next((one.tie_breaker.address for one in cluster.reports if one.tie_breaker.trouble), ""):
        return f"make {address} reachable"
    refused = [one for one in cluster.reports if one.tie_breaker.unwritable]
    if not refused:
        return ""
    names = listed([one.name for one in refused])
    return f"give {names} the permission and the space to write to {refused[0].tie_breaker.address}"


def unused_record(cluster: Cluster) -> str:
    """Return why the record in `--tie-breaker` is not in use, or an empty string if nothing prevents its use."""
    return next((one.tie_breaker.unused for one in cluster.reports if one.header.member_id == cluster.leader), "")


def described(cluster: Cluster) -> list[str]:
    """Describe the tie-breaker's record and the members that could use it, as lines of text for an operator."""
    state = described_as_json(cluster)
    if not state["address"]:
        return [unused_record(cluster) or "there is no tie-breaker"]
    lines = [state["address"]]
    if state["term"]:
        half = listed(state["half"])
        lines.append(f"term {state['term']}, {f'won by {half}' if half else 'written by its leader'}")
    if state["readers"]:
        lines.append(f"{listed(state['readers'])} can read it")
    for name, trouble in state["troubles"].items():
        lines.append(f"{name} cannot {'write' if name in state['readers'] else 'read'} it: {trouble}")
    voters = len(cluster.membership.voters)
    is_tied = voters in VOTERS_TIED
    if not cluster.has_quorum:
        lines.append("there is no quorum now" + ("" if state["successors"] else ", and no member can take over"))
    elif is_tied:
        lines.append(f"if half of the members fail, {' or '.join(state['successors']) or 'no member'} can take over")
    else:
        lines.append(f"not needed now: a tie-breaker is used with 2 or 4 voters, and the cluster has {voters}")
    if state["is_of_later_term"]:
        lines.append(
            f"{listed(state['readers'])} may lack acknowledged writes: the record has a later term than the cluster"
        )
        lines.append(later_record_remedy(cluster))
    return lines


def described_as_json(cluster: Cluster) -> dict[str, Any]:
    """Describe the tie-breaker's record and the members that could use it, as JSON for programs."""
    reports = sorted((one for one in cluster.reports if one.tie_breaker.address), key=lambda one: one.name)
    record = max((one.tie_breaker for one in reports), key=lambda one: one.read_at, default=TieBreaker())
    troubles = {one.name: why for one in reports if (why := one.tie_breaker.trouble or one.tie_breaker.unwritable)}
    if unused := unused_record(cluster):
        troubles[cluster.name_of(cluster.leader)] = unused
    return {
        "address": record.address,
        "term": record.term,
        "half": sorted(map(cluster.name_of, record.half)),
        "readers": [one.name for one in reports if one.tie_breaker.read_at and not one.tie_breaker.trouble],
        "troubles": troubles,
        "is_of_later_term": later_record(cluster) is not None,
        "successors": sorted(cluster.names(cluster.successors)),
    }
