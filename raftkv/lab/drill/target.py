"""Describes the cluster on which a drill (a failure test) runs, and checks whether it is healthy enough for one.

It uses the members' reports and the rules of the diagnostic command `raftkv doctor` (`raftkv.diagnosis.doctor`). A
*tie-breaker* is a record outside the cluster that lets half of the voters continue. A *zone* is a failure domain.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import product

from raftkv.diagnosis.doctor.cluster import Answer, Cluster, Trouble, assembled
from raftkv.diagnosis.doctor.quorum import may_stop
from raftkv.diagnosis.doctor.symptoms import lag_of
from raftkv.errors import Code, RequestError
from raftkv.lab.cluster import probe
from raftkv.lab.cluster.access import CALL_TIMEOUT_S, call, metadata, reason
from raftkv.lab.drill.options import DrillError
from raftkv.net.blocking_channel import Channel
from raftkv.net.client_tls import ClientTls
from raftkv.net.endpoints import EndpointOrder, hosts_of, parse_endpoints
from raftkv.net.grpc_status import CallEnded, NotConnected
from raftkv.net.hindrance import failure_kind_of
from raftkv.net.lookup import wait_for_lookups
from raftkv.pb import paths, report_pb2, rpc_pb2
from raftkv.raft.lag import Lag, has_caught_up

ANNOUNCED_S = 5.0
"""Maximum time, in seconds, until the members of a new cluster have announced their client URLs, or read their tie-breaker."""
SETTLED_S = 3.0
"""Maximum time, in seconds, until an election has ended or a node that was just started is ready."""
VOTERS_MIN = 3
POLL_S = 0.05


@dataclass(frozen=True, kw_only=True)
class Member:
    """One node. ``endpoint`` is the client address of the member."""

    name: str
    member_id: int
    endpoint: str


@dataclass(frozen=True, kw_only=True)
class Target:
    """A running raftkv cluster, as described by its member list.

    Attributes:
        voters: number of voting members.
    """

    cluster_id: int
    members: tuple[Member, ...]
    tls: ClientTls | None = None
    voters: int = 0

    @property
    def endpoints(self) -> dict[str, str]:
        return {member.name: member.endpoint for member in self.members}

    @property
    def names(self) -> list[str]:
        return [member.name for member in self.members]

    def member(self, name: str) -> Member:
        return next(member for member in self.members if member.name == name)


def discover(endpoints: Sequence[str], tls: ClientTls | None = None, order: EndpointOrder | None = None) -> Target:
    """Read the member list from the first endpoint that responds, and check that a drill is possible on this cluster.

    Raises:
        DrillError: no endpoint responds, the endpoint is not a raftkv node, a member has no client URL, or the cluster
            has fewer than three voters and no tie-breaker.
    """
    wait_for_lookups(hosts_of(endpoints))
    order = order or EndpointOrder()
    answer, asked = _member_list(endpoints, tls, order)
    _refuse_foreign(asked, tls)
    end = time.monotonic() + ANNOUNCED_S
    while not all(member.clientURLs for member in answer.members) and time.monotonic() < end:
        time.sleep(POLL_S)
        answer, _ = _member_list(endpoints, tls, order)
    members = []
    for member in answer.members:
        if not member.clientURLs:
            raise DrillError(f"member {member.name or f'{member.ID:x}'} has published no client URL: is it running?")
        name = member.name or f"{member.ID:x}"
        members.append(Member(name=name, member_id=member.ID, endpoint=parse_endpoints(member.clientURLs[0])[0]))
    voters = _voters(answer)
    by_name = tuple(sorted(members, key=lambda member: member.name))
    target = Target(cluster_id=answer.header.cluster_id, members=by_name, tls=tls, voters=voters)
    wait_for_lookups(hosts_of(target.endpoints.values()), share=1)
    end = time.monotonic() + ANNOUNCED_S
    while voters < VOTERS_MIN and not _has_tie_breaker(target):
        if voters == 1 or time.monotonic() >= end:
            raise DrillError(
                f"this cluster has {voters} voting node{'s'[: voters != 1]}: a failover needs {VOTERS_MIN} voters, "
                "or 2 and a tie-breaker"
            )
        time.sleep(POLL_S)
    return target


def _has_tie_breaker(target: Target) -> bool:
    """Return whether every voter can read the tie-breaker record. Only a fault that stops a member needs to write it."""
    cluster = reported_state(target)
    if cluster is None:
        return False
    records = {report.header.member_id: report.tie_breaker for report in cluster.reports}
    readers = {node for node, record in records.items() if record.address and record.read_at and not record.trouble}
    return cluster.membership.voters <= readers


def require_healthy(target: Target, settle_s: float | None = None) -> str:
    """Check that every member responds and follows the same leader, and return the leader's name.

    Args:
        target: the cluster, in which no fault is active.
        settle_s: time to wait for an election in progress; by default `SETTLED_S`.

    Raises:
        DrillError: a member does not respond, does not follow the leader, or is far behind. The error message names the
            member.
    """
    trouble, leader = _settled(target, SETTLED_S if settle_s is None else settle_s)
    if trouble:
        raise DrillError(f"the cluster is not healthy, and a drill would make it worse: {trouble}")
    return leader


def wait_until_healthy(target: Target, *, deadline_s: float) -> str:
    """Wait until a healed cluster is healthy, and return the leader's name. Raises DrillError at the deadline."""
    trouble, leader = _settled(target, deadline_s)
    if trouble:
        raise DrillError(f"the cluster did not recover within {deadline_s:g} s after the fault was healed: {trouble}")
    return leader


def wait_until_redundant(target: Target, *, deadline_s: float) -> None:
    """Wait until there are as many voters as before the fault, even with new IDs. Raises DrillError at the deadline."""
    end = time.monotonic() + deadline_s
    endpoints, order = list(target.endpoints.values()), EndpointOrder()
    while (voters := _voters(_member_list(endpoints, target.tls, order)[0])) < target.voters:
        if time.monotonic() > end:
            raise DrillError(
                f"only {voters} of {target.voters} voters are back {deadline_s:g} s after the fault was healed"
            )
        time.sleep(POLL_S)


def _voters(answer: rpc_pb2.MemberListResponse) -> int:
    return sum(not member.isLearner and bool(member.name) for member in answer.members)


def _settled(target: Target, deadline_s: float) -> tuple[str, str]:
    """Call ``poll`` repeatedly, until it finds no problem or the deadline has passed."""
    end = time.monotonic() + deadline_s
    while True:
        trouble, leader = poll(target)
        if not trouble or time.monotonic() > end:
            return trouble, leader
        time.sleep(POLL_S)


def poll(target: Target) -> tuple[str, str]:
    """Return the first problem found and the name of the leader. Each is empty if there is none."""
    answers = probe.statuses(target.endpoints, tls=target.tls, deadline_s=CALL_TIMEOUT_S)
    silent = [f"{name} ({target.endpoints[name]}) {why}" for name, why in answers.items() if isinstance(why, str)]
    if silent:
        return "; ".join(silent), ""
    found = {name: answer for name, answer in answers.items() if isinstance(answer, probe.NodeAnswer)}
    leaderless = [name for name, answer in found.items() if not answer.leader_id]
    if leaderless:
        return f"{', '.join(leaderless)} {'has' if len(leaderless) == 1 else 'have'} no leader", ""
    views = {(answer.leader_id, answer.term) for answer in found.values()}
    if len(views) > 1:
        return "the nodes do not agree on the leader", ""
    if late := _trailing(target, found):
        return "; ".join(late), ""
    # Find the leader by the IDs in the responses, because a member that has lost its data has a new ID.
    leader_id = next(iter(views))[0]
    return "", next((name for name, answer in found.items() if answer.member_id == leader_id), "")


def _trailing(target: Target, statuses: Mapping[str, probe.NodeAnswer]) -> list[str]:
    """Describe the members that have not caught up. If the time is unknown, count the unapplied entries."""
    cluster, newest = reported_state(target), max(status.applied_index for status in statuses.values())
    lags = {name: Lag(entries=newest - status.applied_index) for name, status in statuses.items()}
    members = cluster.members if cluster else ()
    lags |= {one.name: one.lag for one in members if one.lag.seconds is not None and one.name in lags}
    return [f"{name} is {lag_of(lag)}" for name, lag in lags.items() if not has_caught_up(lag)]


def common_hash(
    endpoints: Mapping[str, str], tls: ClientTls | None, *, revision_min: int = 0, deadline_s: float
) -> Mapping[str, probe.KvHash | str]:
    """Return the hash of every node at a revision that all nodes have reached, or the reason why a node has no hash.

    The common revision keeps the hashes comparable while other clients write. Retries until the deadline while a node
    is behind `revision_min`, or the nodes have compacted their history at different revisions.
    """
    end = time.monotonic() + deadline_s
    while True:
        answers = probe.statuses(endpoints, tls=tls, deadline_s=CALL_TIMEOUT_S)
        known = [answer.revision for answer in answers.values() if isinstance(answer, probe.NodeAnswer)]
        revision = max(min(known, default=0), revision_min)
        hashes = probe.hashes(endpoints, tls=tls, revision=revision, deadline_s=deadline_s)
        found = [answer for answer in hashes.values() if isinstance(answer, probe.KvHash)]
        is_comparable = len(found) == len(hashes) and len({answer.compact_revision for answer in found}) == 1
        if is_comparable or time.monotonic() > end:
            return hashes
        time.sleep(POLL_S)


def require_may_stop(target: Target, name: str, *, deadline_s: float) -> None:
    """Wait until `raftkv doctor --may-stop` would allow this node to stop. Raises DrillError at the deadline."""
    end = time.monotonic() + deadline_s
    while (why := _obstacle_to_stopping(target, name)) and time.monotonic() < end:
        time.sleep(POLL_S)
    if why:
        raise DrillError(f"{name} must not be stopped: {why}")


def _obstacle_to_stopping(target: Target, name: str) -> str:
    cluster = reported_state(target)
    if cluster is None:
        return "no member reports its state"
    asked = cluster.named(name)
    assert asked is not None, f"{name} is not a member"
    verdict = may_stop(cluster, asked)
    return "" if verdict.may_stop else verdict.why


def require_state(target: Target) -> Cluster:
    """Like `reported_state`, but raises DrillError if there is no report, or a member is new."""
    cluster = reported_state(target)
    if cluster is None:
        raise DrillError("no member reports its zone: `raftkv doctor` says why")
    if added := [one.name for one in cluster.members if one.name not in target.names]:
        raise DrillError(f"the members have changed during the drill; new: {', '.join(added)}")
    return cluster


def reported_state(target: Target) -> Cluster | None:
    """Return the state of the cluster from the reports of its members, or None if no member has sent a report."""
    answers, troubles = [], {}
    for member in target.members:
        asked_at = time.time()
        request = report_pb2.NodeRequest()
        try:
            report = call(member.endpoint, paths.NODE_REPORT, request, tls=target.tls)
        except RequestError as error:
            troubles[member.member_id] = Trouble(reason(error), failure_kind_of(error), asked_at)
        else:
            answers.append(Answer(report=report, asked_at=asked_at, answered_at=time.time()))
    return assembled(answers, troubles) if answers else None


def _member_list(
    endpoints: Sequence[str], tls: ClientTls | None, order: EndpointOrder
) -> tuple[rpc_pb2.MemberListResponse, str]:
    """Return the member list and the endpoint that sent it. Without a quorum, the list might be outdated."""
    reasons: dict[str, str] = {}
    for is_current, endpoint in product((True, False), order.of(parse_endpoints(endpoints, tls=tls is not None))):
        try:
            request = rpc_pb2.MemberListRequest(linearizable=is_current)
            answer = call(endpoint, paths.MEMBER_LIST, request, tls=tls)
        except RequestError as error:
            reasons[endpoint] = reason(error)
            order.put_last(endpoint)
        else:
            return answer, endpoint
    raise DrillError(f"no node answers: {'; '.join(f'{endpoint} {why}' for endpoint, why in reasons.items())}")


def _refuse_foreign(endpoint: str, tls: ClientTls | None) -> None:
    """Check that an endpoint is a raftkv node, by calling a method that etcd does not have."""
    try:
        with closing(Channel(endpoint, tls, timeout_s=CALL_TIMEOUT_S)) as channel:
            stream = channel.begin(paths.BATCHES, metadata=metadata(), timeout_s=CALL_TIMEOUT_S)
            stream.finish()
            while stream.read(time.monotonic() + CALL_TIMEOUT_S) is not None:
                pass
    except NotConnected:
        return
    except CallEnded as ended:
        if ended.end.code is Code.UNIMPLEMENTED:
            raise DrillError(f"{endpoint} is not a raftkv node (but perhaps etcd)") from None
