"""Finds members whose memory is becoming too small for the index of keys or for clients, and quotas that differ from
the cluster's.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding, Level
from raftkv.pb.report_pb2 import NodeReport
from raftkv.system.memory_limit import WARN_AT, index_bytes_max

MORE_MEMORY: Final = (
    "give {name} more memory (the limit of the container, or MemoryMax in the systemd unit), "
    "or delete keys and compact the history"
)


def findings(cluster: Cluster) -> Iterator[Finding]:
    for report in cluster.reports:
        yield from _memory(cluster, report)
        yield from _client_memory(report)
        yield from _quota(report)


def memory_share(report: NodeReport, memory_bytes: int) -> float:
    """Return a member's index as a multiple of the largest one for this much memory."""
    return report.storage.index_bytes / index_bytes_max(memory_bytes)


def _memory(cluster: Cluster, report: NodeReport) -> Iterator[Finding]:
    storage, name = report.storage, report.name
    share = memory_share(report, storage.own_memory_bytes)
    if share < WARN_AT:
        return
    is_voter = report.header.member_id in cluster.membership.voters
    yield Finding(
        check="memory",
        level=Level.CRITICAL if share > 1 and is_voter else Level.WARNING,
        what=f"the index of {name} has {share:.0%} of the size that {storage.own_memory_bytes >> 20:,} MiB of memory allow",
        why=f"a quorum has more memory and accepts more data, so {name} might be killed at every start"
        if storage.own_memory_bytes < storage.memory_bytes
        else "all members refuse puts when the index no longer fits into the memory of a quorum",
        mend=MORE_MEMORY.format(name=name),
    )


def _client_memory(report: NodeReport) -> Iterator[Finding]:
    if report.storage.memory_refusal:
        yield Finding(
            check="client memory",
            level=Level.WARNING,
            what=f"{report.name} has recently refused requests or closed connections for lack of memory",
            why=f"it last {report.storage.memory_refusal}",
            mend=f"change that client, or give {report.name} more memory (the limit of the container, or MemoryMax)",
        )


def _quota(report: NodeReport) -> Iterator[Finding]:
    own, used = report.storage.own_quota_bytes, report.storage.quota_bytes
    if own in (0, used):
        return
    mend = f"restart {report.name} with --quota-backend-bytes {used}"
    yield Finding(
        check="quota",
        what=f"{report.name} has a quota of {own >> 20:,} MiB, but that of the cluster is {used >> 20:,} MiB",
        why="the largest quota that a quorum of the voters allows counts, so a change of the voters can change it",
        mend=mend if own < used else f"restart the others, one by one, with --quota-backend-bytes {own}; or {mend}",
    )
