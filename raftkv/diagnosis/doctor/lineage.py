"""Reports a split brain, flags that could cause one, members whose data the others refuse, and a sole voter that does not
become the leader because its data might be an older copy. Members have different *histories* if their logs have
diverged (`raftkv.lineage`).

For `raftkv doctor`. `NodeReport.held` is why a sole voter does not elect itself. A *clone* is a second process with a
copy of a member's data. The *secret* is the shared key from which members derive their certificates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from shlex import quote

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding, Level
from raftkv.diagnosis.doctor.split_brain import SplitBrain
from raftkv.pb import rpc_pb2
from raftkv.pb.report_pb2 import NodeReport, Refusal
from raftkv.raft.quorum import has_quorum
from raftkv.raft.types import NodeId


def findings(cluster: Cluster) -> Iterator[Finding]:
    if cluster.split_brain is not None:
        yield _split_brain(cluster.split_brain)
    for report, refusal in _refusals(cluster):
        name = cluster.name_of(refusal.member)
        if refusal.has_diverged:
            what = f"{report.name} and {name} have different histories: {refusal.reason}"
            why = "they exchange no data, and each of them might have writes that the other one lacks"
        elif _is_overruled(cluster, report):
            what = f"{report.name} refuses the data of {name}, which a quorum accepts: {refusal.reason}"
            why = f"{report.name} has probably recorded a clone of {name}, so they do not connect"
        else:
            what = f"{report.name} refuses the data of {name}: {refusal.reason}"
            why = f"{name} might have lost votes and writes, so it does not vote"
        yield Finding(check="lineage", level=Level.CRITICAL, what=what, why=why, mend=_mend(cluster, report, refusal))
    for report in (one for one in cluster.reports if one.held):
        yield Finding(
            check="lineage",
            level=Level.CRITICAL,
            what=f"{report.name} is the only voter, but does not become the leader: {report.held}",
            why="its data might be an older copy",
            mend=_held_mend(report),
        )
    for report in cluster.reports:
        if report.settings.founds_alone:
            yield founding_note(report.name, report.header.member_id, report.members)
    if names := sorted(report.name for report in cluster.reports if report.settings.starts_as_new):
        yield Finding(
            check="flags",
            level=Level.NOTE,
            what=f"with empty disks, the flags of {', '.join(names)} could create a second cluster",
            why="with --initial-cluster-state new, a majority without data does not wait for the members that have it",
            mend="set --initial-cluster-state auto, or RAFTKV_INITIAL_CLUSTER_STATE=auto, for their next start",
        )


def founding_note(name: str, node: NodeId, members: Iterable[rpc_pb2.Member]) -> Finding:
    """Describe a member whose flags name no other member."""
    urls = ",".join(sorted(url for one in members if one.ID != node for url in one.clientURLs[:1]))
    return Finding(
        check="flags",
        level=Level.NOTE,
        what=f"with an empty disk, the flags of {name} could create a second cluster",
        why="they name no other member, so behind a cut link it would acknowledge writes that are lost later",
        mend=f"add --join {quote(urls)} to the command of {name}, for its next start. "
        "If the cluster has users and no secret, also set RAFTKV_USER and RAFTKV_PASSWORD to one with the role root",
    )


def lineage_remedy(cluster: Cluster, node: NodeId | None = None) -> str:
    """Return the advice for `node` (None: for any member) if its data is refused or in doubt, or else an empty string.

    It takes precedence over the usual advice to replace a missing member, because that member could have writes that
    all others lack.
    """
    split = cluster.split_brain
    if split is not None and (node is None or node in split.theirs):
        return _split_brain(split).mend
    mends = [
        _mend(cluster, report, refusal)
        for report, refusal in _refusals(cluster)
        if node in (None, report.header.member_id if _is_overruled(cluster, report) else refusal.member)
    ]
    mends += [_held_mend(one) for one in cluster.reports if one.held and node in (None, one.header.member_id)]
    return next(iter(mends), "")


def _split_brain(split: SplitBrain) -> Finding:
    theirs = ", ".join(sorted(split.theirs.values()))
    return Finding(
        check="lineage",
        level=Level.CRITICAL,
        what=f"split brain: {split.ours} and {theirs} have different histories, and both serve: {split.reason}",
        why="each side accepts writes that the other one lacks, and two clients can hold the same lock",
        mend=(
            "if one side is another installation, such as a copy for staging, correct the name or address that leads "
            "from one to the other. Otherwise, stop all members of one side now, and keep their data; after "
            "--force-new-cluster, stop the members that it has removed"
        ),
        headline="split brain",
    )


def _refusals(cluster: Cluster) -> list[tuple[NodeReport, Refusal]]:
    """Return one refusal for each refused member, preferably from the leader's report. If two members refuse each
    other, only one of them counts as refused. A member on the other side of a split brain is reported there.
    """
    found: dict[NodeId, tuple[NodeReport, Refusal]] = {}
    for report in sorted(cluster.reports, key=lambda one: one.header.member_id != cluster.leader):
        if report.header.member_id not in found:
            for refusal in report.refusals:
                found.setdefault(refusal.member, (report, refusal))
    split = cluster.split_brain.theirs if cluster.split_brain else {}
    return [pair for member, pair in found.items() if not (member in split and pair[1].has_diverged)]


def _is_overruled(cluster: Cluster, report: NodeReport) -> bool:
    """Whether the cluster has a quorum only with members whose data this one refuses."""
    accepted = set(cluster.membership.members) - {one.member for one in report.refusals if not one.has_diverged}
    is_follower = report.header.member_id != cluster.leader
    return is_follower and cluster.has_quorum and not has_quorum(cluster.membership, accepted)


def _mend(cluster: Cluster, report: NodeReport, refusal: Refusal) -> str:
    name, other = cluster.name_of(refusal.member), report.name
    if refusal.has_diverged and cluster.has_quorum:
        return (
            f"first check that the volumes of all members are mounted, and that the address of {name} does not lead to another installation. Then stop {name}, and look at its data: raftkv data status --data-dir DIR; to continue with the data of {other}: "
            f"raftkv data set-aside --data-dir DIR, and start {name}; to continue with the data of {name}: stop all "
            f"members, and start {name} with --force-new-cluster"
        )
    if _is_overruled(cluster, report):
        return (
            f"stop all clones, and restart no other member. Stop {other}, run raftkv data set-aside --data-dir DIR there, "
            "and start it: it copies the data from the others"
        )
    if cluster.has_quorum:
        return f"start {name} again if it is down: it copies the data from the others, or its log says why it cannot"
    return (
        f"start the missing members. If the volume of {name} or {other} was not mounted, mount it. Otherwise, stop all members, compare "
        f"them with raftkv data status --data-dir DIR, and start the one with the right data with --force-new-cluster"
    )


def _held_mend(report: NodeReport) -> str:
    return f"start the other members; if their hosts are off and lost for good, restart {quote(report.name)} with --force-new-cluster"
