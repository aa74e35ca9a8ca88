"""Hand-written reports of the members of a healthy cluster, in which tests then create one problem."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from raftkv.diagnosis.doctor.cluster import Answer, Cluster, Trouble, assembled
from raftkv.net.hindrance import FailureKind
from raftkv.pb import report_pb2, rpc_pb2

NOW = 1_800_000_000.0
DAY_S = 86_400.0
REFUSED = Trouble("connection refused", FailureKind.CLOSED_PORT, NOW - 1.2)
SILENT = Trouble("no answer within 2 s", FailureKind.SILENCE, NOW - 2)

Change = Callable[[dict[str, report_pb2.NodeReport]], object]


def healthy(names: str = "n1 n2 n3") -> dict[str, report_pb2.NodeReport]:
    """Each member is on its own host; the first one is the leader."""
    ids = {name: number for number, name in enumerate(names.split(), 1)}
    members = [
        rpc_pb2.Member(
            ID=node, name=name, peerURLs=[f"http://10.0.0.{node}:2380"], clientURLs=[f"http://10.0.0.{node}:2379"]
        )
        for name, node in ids.items()
    ]
    return {
        name: report_pb2.NodeReport(
            header=rpc_pb2.ResponseHeader(cluster_id=7, member_id=node, revision=50, raft_term=3),
            name=name,
            version="1.0",
            clock=NOW,
            members=members,
            voters=ids.values(),
            leader=1,
            leader_since=NOW - 60,
            commit_index=100,
            applied_index=100,
            followers=[
                report_pb2.Follower(member=other, match_index=100, state="replicate", is_active=True)
                for other in ids.values()
                if node == 1 != other
            ],
            severity="well",
            links=[report_pb2.Link(member=other, round_trip=0.0005) for other in ids.values() if other != node],
            machine=report_pb2.Machine(id=f"machine-{node}", open_files_max=1 << 20),
            settings=report_pb2.Settings(heartbeat_interval=0.05, election_timeout=0.3),
            storage=report_pb2.Storage(
                disk=f"disk-{node}",
                file_system="ext4",
                free_bytes=50 << 30,
                total_bytes=100 << 30,
                database_bytes_in_use=1 << 20,
                quota_bytes=2 << 30,
                log_syncs=report_pb2.Times(counts=[900, 80, 20], total=1.0),
            ),
            memories=report_pb2.Memories(events=20, since=NOW - 100 * DAY_S, backup_at=NOW - DAY_S),
            drill=report_pb2.Drill(at=NOW - DAY_S, passed=True, passed_at=NOW - DAY_S),
        )
        for name, node in ids.items()
    }


def without(name: str, reports: dict[str, report_pb2.NodeReport], trouble: Trouble = REFUSED) -> None:
    """The member is dead: it sends no report, and the others have lost their links to it."""
    gone = reports.pop(name).header.member_id
    for report in reports.values():
        for link in report.links:
            if link.member == gone:
                link.trouble, link.hindrance = trouble.text, trouble.hindrance


def cluster_of(reports: Mapping[str, report_pb2.NodeReport], troubles: Mapping[int, Trouble] | None = None) -> Cluster:
    """The cluster as seen by a caller whose requests took a hundredth of a second."""
    answers = [Answer(report=one, asked_at=NOW - 0.005, answered_at=NOW + 0.005) for one in reports.values()]
    return assembled(answers, troubles or {})


def mentions(text: str, *facts: str) -> bool:
    """Whether a message contains these names, figures or commands in this order, whatever its other words are."""
    return re.search(".*".join(map(re.escape, facts)), text) is not None
