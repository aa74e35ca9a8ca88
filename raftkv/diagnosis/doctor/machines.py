"""The checks of `raftkv doctor` for the members' hosts: slow or full disks, wrong clocks, expiring certificates and low
limits. `quorum.py` checks whether members share a host.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from shlex import quote
from typing import Final

from raftkv.diagnosis.doctor.absence import replacement
from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding, Level
from raftkv.diagnosis.doctor.pods import has_pods
from raftkv.diagnosis.doctor.symptoms import CLOCKS_APART_S, clock_ahead_s, clock_error_s
from raftkv.durations import BOUNDS_S
from raftkv.pb.report_pb2 import NodeReport
from raftkv.wording import listed

SYNC_SLOW_S: Final = 0.1
"""A healthy disk under full load needs at most this time for a sync, and usually about 10 ms."""
SYNCS_MIN: Final = 100
"""Minimum number of syncs that are needed to rate the speed of a disk."""
QUOTA_FULL: Final = 0.9
KEYS_FILL: Final = 0.85
"""With more current data, a compaction alone might not get the database below `QUOTA_FULL`, where the alarm ends."""
FREE_SHARE_MIN: Final = 0.05
FREE_BYTES_MIN: Final = 1 << 30
"""The doctor warns if a disk has fewer free bytes than this, and also less than `FREE_SHARE_MIN` of its size."""
DAY_S: Final = 86_400.0
CERTIFICATE_S: Final = 14 * DAY_S
FILES_MIN: Final = 4_096
IN_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
REMOTE: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "glusterfs", "lustre", "gpfs", "beegfs", "afs", "9p"}
)
"""Network file systems, which LMDB does not support (`lmdb.h`, "Caveats"). FUSE mounts add the prefix `fuse.`."""
HISTORY_SHARE_MAX: Final = 0.5
HISTORY_BYTES_MIN: Final = 10 << 20
"""In a database smaller than this, the doctor ignores old revisions, unless the quota is small, too."""


def findings(cluster: Cluster) -> Iterator[Finding]:
    for report in cluster.reports:
        yield from _disk(cluster, report)
        yield from _space(report)
        yield from _set_aside(report)
        yield from _history(report)
        yield from _certificates(report)
        yield from _limits(report)
    yield from _clocks(cluster)


def _disk(cluster: Cluster, report: NodeReport) -> Iterator[Finding]:
    place = "a storage class" if has_pods(cluster) else "a --data-dir"
    if report.storage.file_system in IN_MEMORY:
        yield Finding(
            check="disk",
            what=f"the data of {report.name} is in memory ({report.storage.file_system})",
            why="a reboot or a power cut deletes the data of this member",
            mend=f"{replacement(cluster, report.header.member_id)}, with {place} on a disk",
        )
    file_system = report.storage.file_system
    if file_system.removeprefix("fuse.") in REMOTE or file_system.startswith("fuse.s"):
        yield Finding(
            check="disk",
            what=f"the data of {report.name} is on a network file system ({file_system})",
            why="file locks and memory maps can fail there without an error, which corrupts the database",
            mend=f"{replacement(cluster, report.header.member_id)}, with {place} on a local disk",
        )
    slowest_s = quantile_s(report.storage.log_syncs.counts, 0.99)
    if slowest_s >= SYNC_SLOW_S:
        yield Finding(
            check="disk",
            what=f"the disk of {report.name} is slow: 1% of log writes take more than {slowest_s * 1000:.0f} ms",
            why="writes are delayed while this member is the leader, and longer stalls cause a leader change",
            mend=f"give {report.name} a faster or a dedicated disk, and test it: raftkv check perf",
        )


def quantile_s(counts: Sequence[int], share: float) -> float:
    """Return the lower bound of the bucket that contains the quantile `share`, such as 0.99; 0 for too few syncs."""
    total = sum(counts)
    if total < SYNCS_MIN:
        return 0.0
    slower = total
    for count, bound_s in zip(counts, (0.0, *BOUNDS_S), strict=False):
        slower -= count
        if slower <= total * (1 - share):
            return float(bound_s)
    return float(BOUNDS_S[-1])


def _is_compacted(report: NodeReport) -> bool:
    """Whether all history is compacted, so that another compaction would be refused."""
    return report.load.compact_revision >= report.header.revision


def space_remedy(report: NodeReport) -> str:
    """Return what makes room in an almost full database. Deleting keys is only advised if they fill it."""
    storage, revision = report.storage, report.header.revision
    more = "restart the members, one by one, with a larger --quota-backend-bytes"
    if storage.database_bytes_in_use * (1 - storage.history_share) > KEYS_FILL * storage.quota_bytes:
        then = "" if report.settings.compacts else " and run raftkv compaction with the new revision"
        return f"delete keys that are not needed{then}, or {more}"
    if _is_compacted(report):  # The server refuses to compact the same revision again.
        return f"the history is compacted already, and is being removed; if this stays for minutes, {more}"
    return f"raftkv compaction {revision} --physical --command-timeout 10m"


def _space(report: NodeReport) -> Iterator[Finding]:
    storage = report.storage
    size = storage.database_bytes_in_use
    # Below the quota, old revisions that are compacted automatically are no reason to act.
    lasting = size * (1 - storage.history_share) if report.settings.compacts and size < storage.quota_bytes else size
    if storage.quota_bytes and lasting > QUOTA_FULL * storage.quota_bytes:
        yield Finding(
            check="space",
            what=f"the database of {report.name} uses {storage.database_bytes_in_use / storage.quota_bytes:.0%} of its quota",
            why="when the quota is exceeded, all members refuse puts",
            mend=space_remedy(report),
        )
    wanted = min(FREE_BYTES_MIN, FREE_SHARE_MIN * storage.total_bytes)
    if storage.total_bytes and storage.free_bytes < wanted:
        yield Finding(
            check="space",
            what=f"the disk of {report.name} has {storage.free_bytes >> 20:,} MiB left",
            why="a member stops if it cannot write its log",
            mend=f"free space on the disk of {report.name}",
        )


def _set_aside(report: NodeReport) -> Iterator[Finding]:
    """Report the old data that a member has moved out of the way before it copied the data of the others."""
    for one in report.storage.set_aside:
        yield Finding(
            check="set-aside",
            what=f"{report.name} has copied its data from the others, and still keeps {one.bytes >> 20:,} MiB of old data",
            why=one.reason + ("; if this happens again, replace the disk" if "-damaged" in one.path else ""),
            mend=f"if no write is missing, on its host: rm -r {quote(one.path)}",
        )


def _history(report: NodeReport) -> Iterator[Finding]:
    storage = report.storage
    is_small = storage.database_bytes_in_use < min(HISTORY_BYTES_MIN, storage.quota_bytes / 20 or HISTORY_BYTES_MIN)
    if report.settings.compacts or is_small or _is_compacted(report) or storage.history_share < HISTORY_SHARE_MAX:
        return
    yield Finding(
        check="history",
        what=f"{storage.history_share:.0%} of the database of {report.name} is history, and automatic compaction is off",
        why="the database grows until it reaches its quota, and then all members refuse puts",
        mend=f"raftkv compaction {report.header.revision}; to compact automatically, restart the members, one by one, with "
        "--limit-history",
    )


def _certificates(report: NodeReport) -> Iterator[Finding]:
    for one in report.certificates:
        if one.ends_at - report.clock < CERTIFICATE_S:
            is_over = one.ends_at <= report.clock
            day = datetime.fromtimestamp(one.ends_at, UTC).strftime("%Y-%m-%d")
            yield Finding(
                check="certificate",
                level=Level.CRITICAL if is_over else Level.WARNING,
                what=f"{report.name}: {one.flag} {one.file} {'expired' if is_over else 'expires'} on {day}",
                why="new TLS connections fail with an expired certificate",
                mend="replace the file that LoadCredential= names in the systemd unit, and restart the member"
                if one.file.startswith("/run/credentials/")
                else "replace the file; the member reloads it without a restart",
            )


def _limits(report: NodeReport) -> Iterator[Finding]:
    files = report.machine.open_files_max
    if 0 < files < FILES_MIN:
        yield Finding(
            check="limit",
            what=f"{report.name} is limited to {files:,} open files",
            why="each client needs an open file, and a failover adds clients",
            mend=f"start {report.name} with `ulimit -n 65536`, or LimitNOFILE=65536 in its systemd unit",
        )


def _clocks(cluster: Cluster) -> Iterator[Finding]:
    """Report a large difference between two clocks, unless the round trips of the requests can explain it."""
    answered = [one for one in cluster.members if one.answer is not None]
    first = max(answered, key=lambda one: clock_ahead_s(one)[0])
    last = min(answered, key=lambda one: clock_ahead_s(one)[1])
    apart_s = clock_ahead_s(first)[0] - clock_ahead_s(last)[1]
    if apart_s > CLOCKS_APART_S:
        wrong = [one.name for one in answered if clock_error_s(cluster, one)]
        which = (
            f"the clock of {listed(wrong)}, which differs from the majority" if wrong else "the clocks of both hosts"
        )
        yield Finding(
            check="clock",
            what=f"the clock of {first.name} is {apart_s:.1f} s ahead of the clock of {last.name}",
            why="timestamps in logs and the expiry of certificates depend on the clocks",
            mend=f"synchronize {which}: timedatectl set-ntp true",
        )
