"""Sends requests to particular nodes in parallel, with short deadlines and without retries.

For a node that does not respond, the functions return the reason as text.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from raftkv import version
from raftkv.lab.cluster.access import call_all
from raftkv.net.client_tls import ClientTls
from raftkv.pb import paths, report_pb2, rpc_pb2


@dataclass(frozen=True, kw_only=True)
class NodeAnswer:
    """The response of a node to a Maintenance.Status request."""

    member_id: int
    leader_id: int
    term: int
    applied_index: int
    revision: int
    version: str
    bytes_on_disk: int
    is_learner: bool = False

    @property
    def leads(self) -> bool:
        return self.leader_id != 0 and self.leader_id == self.member_id


@dataclass(frozen=True, kw_only=True)
class KvHash:
    """A hash of all keys and their history up to a revision. Two nodes must have the same hash at the same revision."""

    value: int
    revision: int
    compact_revision: int


def statuses(
    endpoints: Mapping[str, str], *, tls: ClientTls | None = None, deadline_s: float = 1.0
) -> dict[str, NodeAnswer | str]:
    """Return the status of every node."""
    answers = call_all(endpoints, paths.STATUS, rpc_pb2.StatusRequest(), tls=tls, timeout_s=deadline_s)
    return {
        name: answer
        if isinstance(answer, str)
        else NodeAnswer(
            member_id=answer.header.member_id,
            leader_id=answer.leader,
            term=answer.raftTerm,
            applied_index=answer.raftAppliedIndex,
            revision=answer.header.revision,
            version=answer.version,
            bytes_on_disk=answer.dbSize,
            is_learner=answer.isLearner,
        )
        for name, answer in answers.items()
    }


def hashes(
    endpoints: Mapping[str, str], *, tls: ClientTls | None = None, revision: int = 0, deadline_s: float = 10.0
) -> dict[str, KvHash | str]:
    """Return each node's hash of its keys up to ``revision``; 0: its latest revision."""
    request = rpc_pb2.HashKVRequest(revision=revision)
    answers = call_all(endpoints, paths.HASH_KV, request, tls=tls, timeout_s=deadline_s)
    return {
        name: answer
        if isinstance(answer, str)
        else KvHash(
            value=answer.hash,
            # etcd 3.4 does not send the field `hash_revision`.
            revision=answer.hash_revision or answer.header.revision,
            compact_revision=answer.compact_revision,
        )
        for name, answer in answers.items()
    }


def unannounced(endpoints: Mapping[str, str], *, tls: ClientTls | None = None) -> list[str]:
    """Return the nodes that do not respond, and the nodes that do not know the client URLs of all members yet.

    A member announces its client URLs through the Raft log, shortly after it has found a leader.
    """
    answers = call_all(endpoints, paths.MEMBER_LIST, rpc_pb2.MemberListRequest(), tls=tls, timeout_s=1.0)
    return [
        name
        for name, answer in answers.items()
        if isinstance(answer, str) or not all(member.clientURLs for member in answer.members)
    ]


def is_raising_version(endpoints: Mapping[str, str], *, tls: ClientTls | None, deadline_s: float) -> bool:
    """Return whether all nodes run this build, and one of them has not reached its cluster version yet."""
    answers = call_all(endpoints, paths.STATUS, rpc_pb2.StatusRequest(), tls=tls, timeout_s=deadline_s).values()
    if any(isinstance(answer, str) or answer.raftkvVersion != version.__version__ for answer in answers):
        return False
    return any(answer.clusterVersion < version.CLUSTER_VERSION for answer in answers if not isinstance(answer, str))


def has_chosen_voters(endpoints: Mapping[str, str], *, tls: ClientTls | None) -> bool:
    """Return whether the cluster keeps a number of voters, plans no change of them, and all nodes know them.

    With `--voters`, the leader promotes and demotes members by itself, and reports its plan in the field `spares`.
    """
    reports = call_all(endpoints, paths.NODE_REPORT, report_pb2.NodeRequest(), tls=tls, timeout_s=1.0).values()
    if any(isinstance(one, str) or one.outgoing_voters for one in reports):
        return False
    leading = next((one for one in reports if one.spares.voters), None)
    if leading is None or leading.spares.promoted or leading.spares.demoted:
        return False
    listed = [{member.ID for member in one.members if not member.isLearner} for one in reports]
    return len(leading.voters) <= leading.spares.voters and all(voters == set(leading.voters) for voters in listed)


def leader_of(answers: Mapping[str, NodeAnswer | str]) -> str | None:
    """Return the leader with the highest term, or None if none of these nodes is a leader."""
    leaders = [
        (answer.term, name) for name, answer in answers.items() if isinstance(answer, NodeAnswer) and answer.leads
    ]
    return max(leaders)[1] if leaders else None
