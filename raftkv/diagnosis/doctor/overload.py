"""Checks whether writes are being slowed down or refused, and which member is the reason.

For `raftkv doctor`. `NodeReport.pacing` is the state of a member's `raftkv.node.write_throttle`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding
from raftkv.raft.types import NodeId
from raftkv.wording import listed

SLOWED_SHARE_MIN: Final = 0.5
"""Share of the last few seconds in which writes must have waited. Short waits are normal under a high load."""
COMPARE_HOSTS: Final = "compare the processors and disks of the hosts: raftkv top"


def findings(cluster: Cluster) -> Iterator[Finding]:
    if slowing := slowing_members(cluster):
        yield Finding(
            check="pace",
            what=f"writes are slowed down, because {listed(cluster.names(slowing))} cannot apply them as fast as they arrive",
            why="clients that write much wait longer, so that reads, leases and locks stay fast",
            mend=f"wait if a member is catching up; otherwise write less, or {COMPARE_HOSTS}",
        )
    if refusing := [report.name for report in cluster.reports if report.pacing.is_refusing]:
        yield Finding(
            check="overload",
            what=f"writes are refused at {listed(refusing)}: too many requests",
            why="clients send more writes than the cluster can apply; the refused writes are not applied",
            mend="write less, or let the clients limit their requests in progress",
            headline="some writes are refused",
        )
    for report in cluster.reports:
        if report.pacing.is_left_behind:
            yield Finding(
                check="backlog",
                what=f"{report.name} does not catch up with the writes, and the others no longer wait for it",
                why="its clients' requests time out, and it would be slow as the leader",
                mend=COMPARE_HOSTS,
            )


def slowing_members(cluster: Cluster) -> set[NodeId]:
    """Return the main reason of each member at which writes have waited for most of the last few seconds."""
    all_shares = ({one.member: one.share for one in report.pacing.slowed} for report in cluster.reports)
    return {max(shares, key=shares.__getitem__) for shares in all_shares if sum(shares.values()) >= SLOWED_SHARE_MIN}
