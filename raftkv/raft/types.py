"""Data types of Raft: entries, memberships, hard state, snapshot metadata.

All types are frozen. `raftkv.wire` encodes the types of this module.
"""

from __future__ import annotations

from dataclasses import field
from enum import IntEnum

from raftkv.immutable import immutable

NodeId = int
"""A member ID: an unsigned 64-bit number, never 0."""

NO_NODE: NodeId = 0
"""Stands for "no node" where a node ID is expected, for example if no leader is known."""


class EntryKind(IntEnum):
    """The kind of a log entry. A node stops at an unknown kind, which a newer version has written."""

    NOOP = 0
    """The first entry of a leader's term (Raft paper §8). Committing it also commits the entries of earlier terms.
    `data` is the leader's `RaftConfig.term_mark`.
    """
    COMMANDS = 1
    """`data` is a batch of commands for the state machine. The core does not read it."""
    MEMBERSHIP = 2
    """`membership` takes effect when the entry is appended (dissertation §4.1). The Raft core passes `data` to the
    state machine without reading it.
    """


@immutable
class Membership:
    """The voters and learners of a cluster. A membership with `outgoing_voters` is a joint configuration (dissertation
    §4.3).

    Invariants: no learner is a voter of the incoming or the outgoing configuration. `learners_next` are voters of the
    outgoing configuration only; they become learners when the joint configuration ends.
    """

    voters: frozenset[NodeId] = frozenset()
    outgoing_voters: frozenset[NodeId] = frozenset()
    learners: frozenset[NodeId] = frozenset()
    learners_next: frozenset[NodeId] = frozenset()

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing_voters)

    @property
    def members(self) -> tuple[NodeId, ...]:
        """All members that receive the log, in ascending order."""
        return tuple(sorted(self.voters | self.outgoing_voters | self.learners))

    def has(self, node: NodeId) -> bool:
        """Whether `node` is a member that receives the log."""
        return node in self.voters or node in self.outgoing_voters or node in self.learners

    def is_voter(self, node: NodeId) -> bool:
        return node in self.voters or node in self.outgoing_voters

    def check(self) -> None:
        both = self.learners & (self.voters | self.outgoing_voters)
        assert not both, f"learners {sorted(both)} are voters too"
        stray = self.learners_next - (self.outgoing_voters - self.voters)
        assert not stray, f"learners to be {sorted(stray)} are not leaving voters"


@immutable
class Entry:
    """One entry of the log. Traces show an entry as `index@term`."""

    index: int
    term: int
    kind: EntryKind = EntryKind.NOOP
    data: bytes = b""
    membership: Membership | None = None

    @property
    def size(self) -> int:
        """Size of the entry for flow control, in bytes: the payload and a fixed overhead."""
        return len(self.data) + ENTRY_OVERHEAD_BYTES

    def __str__(self) -> str:
        return f"{self.index}@{self.term}"


ENTRY_OVERHEAD_BYTES = 32


@immutable
class Proposal:
    """A request to append to the log. A proposal has no index and no term until a leader appends it."""

    data: bytes
    kind: EntryKind = EntryKind.COMMANDS


@immutable
class HardState:
    """State that must survive a restart (Raft paper, figure 2). `commit_index` only speeds up the restart."""

    term: int = 0
    vote: NodeId = NO_NODE
    commit_index: int = 0


@immutable
class SnapshotMeta:
    """The index and term of the last entry whose effect a snapshot contains, and the membership at that entry."""

    index: int = 0
    term: int = 0
    membership: Membership = field(default_factory=Membership)


@immutable
class SavedMark:
    """Identifies a save, and the last log entry that is on disk when the save completes.

    `last_term` is needed because an index alone does not identify an entry: after a truncation, another entry can have
    the same index. `sequence` is the number of the save since the process started, counted from 1.
    """

    sequence: int
    last_index: int
    last_term: int
    hard_state: HardState | None
