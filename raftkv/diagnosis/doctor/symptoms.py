"""Names what is wrong with a member that runs, in the same words for `raftkv doctor`, `raftkv top` and the status page.

In a member's report, `reasons` are its own health problems, `pacing` is the state of its `raftkv.node.write_throttle`,
and `memories` summarizes its event log.
"""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median_high, median_low
from typing import Final

from raftkv.diagnosis.doctor.cluster import Cluster, Member
from raftkv.diagnosis.doctor.overload import slowing_members
from raftkv.pb.rpc_pb2 import NOSPACE
from raftkv.raft.lag import LAG_MAX_S, Lag
from raftkv.wording import duration

CLOCKS_APART_S: Final = 1.0
SLOW_LINK_S: Final = 0.25
"""A round trip that even most links between continents stay below."""
SLOW_LEADER_LINK_S: Final = 0.05
"""The same for a leader, for whose link all requests wait."""
SLOW_LINK_RATIO: Final = 3
CRASHES_MAX: Final = 3


def symptoms(cluster: Cluster, member: Member) -> Iterator[str]:
    """Yield nothing for a healthy member, and for one without a report."""
    if (report := member.report) is None:
        return
    yield from report.reasons
    if report.is_cut_off:
        yield "has no contact with a quorum"
    if any(one.alarm == NOSPACE for one in report.alarms):
        yield "refuses puts: NOSPACE"
    if member.is_lagging:
        yield lag_of(member.lag) if report.reasons else lag_with_cause(member)
    elif (backlog_s := report.pacing.applying) > LAG_MAX_S:
        yield f"needs {duration(backlog_s)} to apply its entries"
    if member.node in slowing_members(cluster):
        yield f"slows writes: {duration(report.pacing.backlog)} to apply"
    yield from filter(None, (slow_link(cluster, member), crash_loop(member)))
    if error_s := clock_error_s(cluster, member):
        yield f"its clock is {duration(abs(error_s))} {'ahead' if error_s > 0 else 'behind'}"


def lag_of(lag: Lag) -> str:
    """Return a text such as `35 s behind`."""
    return f"{duration(lag.seconds)} behind" if lag.seconds else f"{lag.entries:,} entries behind"


def lag_with_cause(member: Member) -> str:
    cause = _cause_of_lag(member)
    return f"{lag_of(member.lag)}, because {cause}" if cause else lag_of(member.lag)


def _cause_of_lag(member: Member) -> str:
    """Follow an entry backwards, from the state machine to the network. Empty if the cause is unknown."""
    if member.report is not None and member.report.reasons:
        return "; ".join(member.report.reasons)
    if member.lag.needs_snapshot:
        return "it is waiting for a snapshot"
    if member.report is None or member.lag.seconds is None:
        return ""
    if member.report.pacing.applying > LAG_MAX_S / 2:
        return "it has not applied the entries that it has received"
    return "the leader's entries have not reached it over the network"


def slow_link(cluster: Cluster, member: Member) -> str:
    """Describe a member's link if all others measure a long round trip to it, but not among themselves."""
    others = [report for report in cluster.reports if report.header.member_id != member.node]
    links = [link for report in others for link in report.links if not link.trouble]
    own_s = min((link.ping for link in links if link.member == member.node), default=0.0)
    usual_s = min((link.ping or link.round_trip for link in links if link.member != member.node), default=own_s)
    limit_s = SLOW_LEADER_LINK_S if member.node == cluster.leader else SLOW_LINK_S
    is_slow = own_s > max(limit_s, SLOW_LINK_RATIO * usual_s)
    return f"its network link is slow: a round trip takes {duration(own_s)}" if is_slow else ""


def crash_loop(member: Member) -> str:
    crashes = member.report.memories.crashes if member.report is not None else 0
    return f"its process has crashed or was killed {crashes} times in five minutes" if crashes > CRASHES_MAX else ""


def clock_error_s(cluster: Cluster, member: Member) -> float:
    """Return by how much a member's clock is ahead of the clocks of most members; 0 if it might agree with them."""
    bounds = [clock_ahead_s(one) for one in cluster.members if one.answer is not None]
    least_s, most_s = clock_ahead_s(member)
    ahead_s = least_s - median_high(most for _, most in bounds)
    behind_s = median_low(least for least, _ in bounds) - most_s
    return ahead_s if ahead_s > CLOCKS_APART_S else -behind_s if behind_s > CLOCKS_APART_S else 0.0


def clock_ahead_s(member: Member) -> tuple[float, float]:
    """Return the minimum and maximum difference between a member's clock and the caller's clock."""
    assert member.answer is not None, f"{member.name} has not answered"
    answer = member.answer
    return answer.report.clock - answer.answered_at, answer.report.clock - answer.asked_at
