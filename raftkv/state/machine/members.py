"""The member table, with the members' addresses and the IDs of removed members, and pure functions that change it.

IDs of removed members are kept forever (8 bytes each), so that a removed member that returns gets a clear error, and no
ID is used twice.

This module does not decide which members vote (`raftkv.raft`), or whether a membership change is safe
(`raftkv.node.membership.members`).
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace

from google.protobuf.message import DecodeError

from raftkv.errors import (
    MEMBER_EXISTS,
    MEMBER_NOT_FOUND,
    NOT_A_LEARNER,
    PEER_URLS_EXIST,
    TOO_MANY_LEARNERS,
    FailedPrecondition,
    NotFound,
    RequestError,
)
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft.types import Entry, EntryKind, Membership, NodeId
from raftkv.version import LEARNERS_MAX

BRANCHES_MAX = 16
"""Number of `branches` that are kept. A client from before the oldest one treats all that it has seen as lost."""
SOURCES_MAX = 16


@dataclass(frozen=True, slots=True)
class MemberTable:
    """The members in ascending order of their IDs, and the IDs of removed members. The messages are never modified."""

    members: tuple[rpc_pb2.Member, ...] = ()
    removed: frozenset[NodeId] = frozenset()
    tie_breaker: store_pb2.TieBreaker | None = None
    """A record outside the cluster that lets half of the voters continue (`raftkv.raft.tie_breaker`); None if none was
    ever set. An empty address means that it was removed.
    """
    branches: tuple[store_pb2.Branch, ...] = ()
    """The points at which a restore has begun a new history, or *timeline* (`raftkv.net.timelines`). They are here so
    that a joining member has them before it has caught up.
    """
    pending_jump: store_pb2.Jump | None = None
    """The revision bump (*jump*) that the first leader after a restore must commit (`raftkv.state.machine.jumps`)."""
    sources: tuple[int, ...] = ()
    """The IDs of the last clusters that were migrated into this one, so that their clients accept this one."""

    def member(self, node: NodeId) -> rpc_pb2.Member | None:
        return next((member for member in self.members if node == member.ID), None)

    def has_had(self, node: NodeId) -> bool:
        """Return whether the cluster has, or has had, a member with this ID."""
        return node in self.removed or self.member(node) is not None

    def with_member(self, member: rpc_pb2.Member) -> MemberTable:
        """Return a copy of the table with this member, which replaces one with the same ID."""
        others = [other for other in self.members if member.ID != other.ID]
        return replace(self, members=tuple(sorted([*others, member], key=lambda one: one.ID)))

    def with_branch(self, branch: store_pb2.Branch) -> MemberTable:
        """A member that has joined replays branches that its table has, or has dropped."""
        if self.branches and (branch in self.branches or branch.parent != self.branches[-1].timeline):
            return self
        return replace(self, branches=(*self.branches, branch)[-BRANCHES_MAX:])

    def after_jump(self, jump: store_pb2.Jump, revision: int = 0) -> MemberTable:
        """`revision` is the store's before the jump."""
        table = replace(self, pending_jump=None)
        if jump.source and jump.source not in self.sources:
            table = replace(table, sources=(*self.sources, jump.source)[-SOURCES_MAX:])
        if not jump.timeline:
            return table
        return table.with_branch(store_pb2.Branch(parent=jump.parent, revision=revision, timeline=jump.timeline))

    def without(self, node: NodeId) -> MemberTable:
        return replace(
            self, members=tuple(one for one in self.members if node != one.ID), removed=self.removed | {node}
        )

    def message(self) -> store_pb2.MemberTable:
        return store_pb2.MemberTable(
            members=self.members,
            removed=sorted(self.removed),
            tie_breaker=self.tie_breaker,
            branches=self.branches,
            pending_jump=self.pending_jump,
            sources=self.sources,
        )

    def encode(self) -> bytes:
        return self.message().SerializeToString(deterministic=True)

    @staticmethod
    def of(message: store_pb2.MemberTable) -> MemberTable:
        tie_breaker = message.tie_breaker if message.HasField("tie_breaker") else None
        jump = message.pending_jump if message.HasField("pending_jump") else None
        branches, sources = tuple(message.branches), tuple(message.sources)
        return MemberTable(tuple(message.members), frozenset(message.removed), tie_breaker, branches, jump, sources)

    @staticmethod
    def decode(data: bytes) -> MemberTable:
        """Raises ValueError if `data` is not an encoded member table."""
        try:
            return MemberTable.of(store_pb2.MemberTable.FromString(data))
        except DecodeError as error:
            raise ValueError(f"not a member table: {error}") from error


def check_change(table: MemberTable, change: store_pb2.MemberChange) -> None:
    """Check whether a membership change is possible with this member table. The error texts are etcd's.

    Raises:
        NotFound, FailedPrecondition
    """
    match change.WhichOneof("change"):
        case "add":
            _check_add(table, change.add)
        case "remove":
            _known(table, change.remove)
        case "promote":
            if not _known(table, change.promote).isLearner:
                raise FailedPrecondition(NOT_A_LEARNER)
        case "rebuild":
            _known(table, change.rebuild.lost)
            _check_new(table, change.rebuild.new, but_for=change.rebuild.lost)
        case "tie_breaker":
            pass
        case unknown:
            raise AssertionError(f"a change of kind {unknown}")


def _check_add(table: MemberTable, new: rpc_pb2.Member) -> None:
    _check_new(table, new)
    if new.isLearner and sum(member.isLearner for member in table.members) >= LEARNERS_MAX:
        raise FailedPrecondition(TOO_MANY_LEARNERS)


def _check_new(table: MemberTable, new: rpc_pb2.Member, *, but_for: NodeId = 0) -> None:
    if table.has_had(new.ID):
        raise FailedPrecondition(MEMBER_EXISTS)
    if _taken(table, new.peerURLs, but_for=but_for):
        raise FailedPrecondition(PEER_URLS_EXIST)


def after_change(table: MemberTable, data: bytes) -> MemberTable:
    """Return the member table after the membership change of a log entry.

    The leader has checked the change. It is not checked again, because a replayed log can contain changes that the
    table already has; these have no effect.

    Raises:
        ValueError: only newer versions of raftkv know this kind of membership change.
    """
    try:
        change = store_pb2.MemberChange.FromString(data)
    except DecodeError as error:
        raise ValueError(f"not a membership change: {error}") from error
    match change.WhichOneof("change"):
        case "add":
            return table.with_member(change.add)
        case "remove":
            return table.without(change.remove)
        case "promote":
            learner = table.member(change.promote)
            return table if learner is None else table.with_member(_altered(learner, isLearner=False))
        case "rebuild":
            return table.without(change.rebuild.lost).with_member(change.rebuild.new)
        case "tie_breaker":
            return replace(table, tie_breaker=change.tie_breaker)
        case "branch":
            return table.with_branch(change.branch)
        case unknown:
            raise ValueError(f"unsupported kind of membership change: {unknown}")


def after_entries(table: MemberTable, entries: Iterable[Entry]) -> MemberTable:
    """Return the table that unapplied entries would lead to, for checks at the start. Permissions are not checked."""
    for entry in entries:
        with suppress(Exception):  # Applying the entry reports this, unless the entry is skipped or never committed.
            table = _after_entry(table, entry)
    return table


def _after_entry(table: MemberTable, entry: Entry) -> MemberTable:
    if entry.kind is EntryKind.MEMBERSHIP and entry.data:
        return after_change(table, entry.data)
    if entry.kind is EntryKind.COMMANDS:
        for command in store_pb2.CommandBatch.FromString(entry.data).commands:
            if command.HasField("member_update"):
                after = updated(table, command.member_update)
                table = after if isinstance(after, MemberTable) else table
            elif command.HasField("jump"):
                table = table.after_jump(command.jump)
    return table


def with_roles(table: MemberTable, membership: Membership) -> MemberTable:
    """Return the table with each member marked as a voter or a learner, according to `membership`.

    A change can also affect members that its log entry does not name. In a joint configuration, a member counts as a
    voter if it is in the old or the new set of voters.
    """
    voters = membership.voters | membership.outgoing_voters
    for member in table.members:
        is_learner = member.ID in membership.learners or (member.isLearner and member.ID not in voters)
        if is_learner != member.isLearner:
            table = table.with_member(_altered(member, isLearner=is_learner))
    return table


def published(table: MemberTable, announced: rpc_pb2.Member) -> MemberTable | RequestError:
    """Return a member table that contains the name and the client URLs that a member has published."""
    member = table.member(announced.ID)
    if member is None:
        return NotFound(MEMBER_NOT_FOUND)
    return table.with_member(_altered(member, name=announced.name, clientURLs=announced.clientURLs))


def updated(table: MemberTable, request: rpc_pb2.MemberUpdateRequest) -> MemberTable | RequestError:
    """Return a member table in which one member has new peer URLs."""
    member = table.member(request.ID)
    if member is None:
        return NotFound(MEMBER_NOT_FOUND)
    if _taken(table, request.peerURLs, but_for=request.ID):
        return FailedPrecondition(PEER_URLS_EXIST)
    return table.with_member(_altered(member, peerURLs=request.peerURLs))


def _altered(member: rpc_pb2.Member, **fields: object) -> rpc_pb2.Member:
    kept = {name: getattr(member, name) for name in ("ID", "name", "peerURLs", "clientURLs", "isLearner")}
    return rpc_pb2.Member(**kept | fields)


def _known(table: MemberTable, node: NodeId) -> rpc_pb2.Member:
    member = table.member(node)
    if member is None:
        raise NotFound(MEMBER_NOT_FOUND)
    return member


def _taken(table: MemberTable, urls: Iterable[str], *, but_for: NodeId = 0) -> bool:
    taken = {url for member in table.members if member.ID != but_for for url in member.peerURLs}
    return not taken.isdisjoint(urls)
