"""Finds nodes that serve different histories under one cluster ID, and keeps the reports of the two sides apart.

For `raftkv doctor`. A *history* is a cluster's sequence of committed entries. A report's `claim` is the summary of its
member's log, by which histories are compared (`raftkv.lineage`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from raftkv.lineage import LogSummary, conflict
from raftkv.pb.report_pb2 import NodeReport
from raftkv.raft.types import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class SplitBrain:
    """Two histories that both serve.

    Attributes:
        ours: the name of a member with the history that is examined.
        theirs: for each known node with the other history, by ID, its name and peer URLs.
    """

    ours: str
    theirs: dict[NodeId, str]
    reason: str


def other_side(reports: Sequence[NodeReport]) -> list[NodeReport]:
    """Return the reports whose history differs from that of the first node that serves, if one of them serves, too."""
    first = _first_serving(reports)
    others = [report for report in reports if _conflict(first, report)]
    return others if any(report.claim.is_serving for report in others) else []


def split_brain_in(reports: Sequence[NodeReport]) -> SplitBrain | None:
    """Compare the reports with each other. If they have one history, use what their nodes have found."""
    if others := other_side(reports):
        first = _first_serving(reports)
        theirs = {one.header.member_id: _described(one.name, _peer_urls(one)) for one in others}
        return SplitBrain(ours=first.name, theirs=theirs, reason=_conflict(first, others[0]))
    witnesses = [report for report in reports if report.other_histories]
    if not witnesses:
        return None
    found = [other for report in witnesses for other in report.other_histories]
    theirs = {other.member: _described(other.name or f"{other.member:x}", other.peer_urls) for other in found}
    return SplitBrain(ours=witnesses[0].name, theirs=theirs, reason=found[0].reason)


def _first_serving(reports: Sequence[NodeReport]) -> NodeReport:
    return next((report for report in reports if report.claim.is_serving), reports[0])


def _conflict(one: NodeReport, other: NodeReport) -> str:
    """Either report can be the older one, so only committed entries count, also those of a leader."""
    return conflict(*(replace(LogSummary.of(report.claim), is_leader=False) for report in (one, other)))


def _peer_urls(report: NodeReport) -> str:
    return ",".join(url for one in report.members if report.header.member_id == one.ID for url in one.peerURLs)


def _described(name: str, peer_urls: str) -> str:
    return f"{name} ({peer_urls})" if peer_urls else name
