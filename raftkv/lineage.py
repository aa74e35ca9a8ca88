"""The identity of a history (a cluster's sequence of committed entries): which process led each term of a log, and
where the term begins. Pure functions.

Raft identifies an entry by its index and term. This is only enough while disks keep what they have stored. After a
member has returned with an empty disk or an older copy, a term can have a second leader, and two logs can have
different entries with the same index and term. Each leader therefore writes a random *mark* into the first NOOP of its
term. The *lineage* of a log lists its terms with their marks, and is kept when the log is compacted:

    n1   │ term 1, mark 7f3a │ term 2, mark c401 ──────────│
    n2   │ term 1, mark 7f3a │ term 2, mark c401 ──│               an older state of n1's history
    n3   │ term 1, mark 7f3a │ term 2, mark c401 ──│ term 3, …     another history, if n1 has committed its last entries
    n4   │ term 1, mark 95be ──│                                   a cluster that was created a second time

Members exchange a `LogSummary` (in protobuf: `Claim`), which describes their log. `conflict` decides whether two
members may exchange entries, and `contains_writes` decides whether a member may replace its data by that of another
member. Summaries travel apart from heartbeats, so they slow down neither requests nor failovers.

Older data has no marks and no lineage, so a part of a lineage can be unknown. An unknown part is
neither a conflict nor a proof.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, fields
from itertools import chain
from operator import itemgetter
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2, store_pb2
from raftkv.raft.types import Entry, EntryKind
from raftkv.state.command_table import COMMANDS

MARK_BYTES: Final = 8
TERMS_MAX: Final = 1000
"""A lineage keeps its first term and this number of the latest terms. A summary with all of them has 24 kB."""
UNKNOWN: Final = 0
_WRITES: Final = frozenset(name for name, row in COMMANDS.items() if row.changes_data)


class Term(NamedTuple):
    """One term of a log, which extends from `first_index` to the next `Term`. `number` and `mark` can be UNKNOWN."""

    first_index: int
    number: int
    mark: int


@dataclass(frozen=True, slots=True)
class Lineage:
    """The terms of a log, in the order of their indexes. The terms before the first one are unknown."""

    terms: tuple[Term, ...] = ()

    def term_at(self, index: int) -> Term:
        """Return the term of the entry at `index`, which must not be beyond the end of the log."""
        position = bisect_right(self.terms, index, key=itemgetter(0))
        return self.terms[position - 1] if position else Term(0, UNKNOWN, UNKNOWN)

    @property
    def founder(self) -> int:
        """The mark of the cluster's first leader."""
        return self.term_at(1).mark

    def after(self, entries: Iterable[Entry]) -> Lineage:
        """Return the lineage after these entries were appended. Entries that it already describes change nothing."""
        terms = self.terms
        for entry in entries:
            is_marked = entry.kind is EntryKind.NOOP and len(entry.data) == MARK_BYTES
            mark = int.from_bytes(entry.data, "big") if is_marked else UNKNOWN
            if not terms or entry.term > terms[-1].number:
                terms = (*terms, Term(entry.index, entry.term, mark))
            elif mark and entry.term == terms[-1].number:
                terms = (*terms[:-1], terms[-1]._replace(mark=mark))
        return self if terms is self.terms else Lineage(terms).shortened(TERMS_MAX)

    def after_gap(self, known_to: int, index: int, term: int) -> Lineage:
        """Return the lineage of a log that continues with unknown entries after `known_to`, up to `index@term`."""
        if index <= known_to or (self.terms and self.terms[-1].number >= term):
            return self
        gap = (Term(known_to + 1, UNKNOWN, UNKNOWN),) if index > known_to + 1 else ()
        return Lineage((*self.terms, *gap, Term(index, term, UNKNOWN)))

    def shortened(self, count: int) -> Lineage:
        """Return the first term and the last `count` terms. The terms between them become unknown."""
        if len(self.terms) <= count + 2:
            return self
        first, second = self.terms[:2]
        return Lineage((first, Term(second.first_index, UNKNOWN, UNKNOWN), *self.terms[-count:]))

    def numbers(self) -> list[int]:
        return list(chain.from_iterable(self.terms))

    @staticmethod
    def of(numbers: Sequence[int]) -> Lineage:
        """Return the lineage whose `numbers` are given."""
        return Lineage(tuple(map(Term, numbers[::3], numbers[1::3], numbers[2::3])))


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSummary:
    """A member's description of its log and of its cluster.

    Attributes:
        lineage: the lineage of the whole log, including entries that are not committed.
        commit_checksum: checksum of the entry at `commit_index`; 0 if the log no longer has this entry.
        write_index: index of the last applied entry that changed keys or users; 0 if there is none.
        write_index_max: the same, but committed entries that are not applied yet count as writes.
        has_writes: whether the log has a write, committed or not. After a crash, a member might not know that its
            last entries are committed.
        is_serving: whether the member knows a leader, and accepts the data of a quorum.
        voters: number of voters.
    """

    lineage: Lineage = Lineage()
    term: int = 0
    last_index: int = 0
    commit_index: int = 0
    commit_checksum: int = 0
    write_index: int = 0
    write_index_max: int = 0
    has_writes: bool = False
    is_leader: bool = False
    is_serving: bool = False
    voters: int = 0

    def leads(self, other: LogSummary) -> bool:
        """Whether this member is a leader that must have all committed entries of `other` (Raft paper §5.4.3)."""
        return self.is_leader and self.term >= other.term

    def firm_index(self, other: LogSummary) -> int:
        """The index up to which the entries of this log can never be replaced by those of `other`."""
        return self.last_index if self.leads(other) else self.commit_index

    def message(self) -> peer_pb2.Claim:
        return peer_pb2.Claim(lineage=self.lineage.numbers(), **{name: getattr(self, name) for name in _PLAIN_FIELDS})

    @staticmethod
    def of(message: peer_pb2.Claim) -> LogSummary:
        plain = {name: getattr(message, name) for name in _PLAIN_FIELDS}
        return LogSummary(lineage=Lineage.of(message.lineage), **plain)


_PLAIN_FIELDS: Final = tuple(field.name for field in fields(LogSummary) if field.name != "lineage")


def mark_data(mark: int) -> bytes:
    """Return the data of a NOOP that carries this mark."""
    return mark.to_bytes(MARK_BYTES, "big")


def is_write(entry: Entry) -> bool:
    """Return whether an entry might change keys or users."""
    if entry.kind is not EntryKind.COMMANDS:
        return False
    try:
        commands = store_pb2.CommandBatch.FromString(entry.data).commands
    except DecodeError:
        return True
    return any(command.WhichOneof("operation") in _WRITES for command in commands)


def is_stranger(summary: peer_pb2.Claim, founder: int) -> bool:
    """Return whether a summary is from another cluster than that of `founder`. Both can have the same flags and IDs."""
    return _differ(founder_of(summary), founder)


def founder_of(summary: peer_pb2.Claim) -> int:
    """Return the mark of the cluster's first leader; UNKNOWN until its first entry is committed."""
    return Lineage.of(summary.lineage[:3]).founder if summary.commit_index else UNKNOWN


def conflict(own: LogSummary, other: LogSummary) -> str:
    """Return why two logs belong to different histories; an empty string if nothing shows that they do.

    `own` must be current. `other` can be outdated.
    """
    index = min(own.firm_index(other), other.firm_index(own))
    if index and _differ(own.lineage.founder, other.lineage.founder):
        return "two clusters were created with the same flags"
    marks = {term.number: term.mark for term in own.lineage.terms}
    for term in other.lineage.terms:
        if _differ(term.mark, marks.get(term.number, UNKNOWN)):
            return f"term {term.number} had two different leaders"
    if _differ(own.lineage.term_at(index).number, other.lineage.term_at(index).number):
        return f"their logs differ at the committed entry {index}"
    if own.leads(other) and other.commit_index > own.last_index:
        return f"the leader lacks the committed entry {other.commit_index}"
    return ""


def lacks_commit(summary: LogSummary, earlier: LogSummary) -> bool:
    """Return whether a log lacks the last entry that an earlier summary has reported as committed.

    A member never loses such an entry, so the two summaries are then from different copies of its data.
    """
    index = earlier.commit_index
    if summary.last_index < index:
        return True
    found, committed = summary.lineage.term_at(index), earlier.lineage.term_at(index)
    return _differ(found.number, committed.number) or _differ(found.mark, committed.mark)


def contains_writes(other: LogSummary, own: LogSummary, *, needs_marks: bool) -> bool:
    """Return whether `other` has committed every write that `own` has committed.

    Equal marks prove this. If the mark of the last write is unknown and `needs_marks` is not set, it is enough that
    `other` has the same founder, and a log that is long enough and does not contradict `own`.
    """
    if own.has_writes and _differ(own.lineage.founder, other.lineage.founder):
        return False
    index = own.write_index_max
    if not index:
        return True
    ours, theirs = own.lineage.term_at(index), other.lineage.term_at(index)
    if other.commit_index < index or _differ(ours.number, theirs.number):
        return False
    if ours.mark and theirs.mark:
        return ours.mark == theirs.mark
    return not needs_marks and own.lineage.founder == other.lineage.founder


def is_ahead(one: LogSummary, other: LogSummary) -> bool:
    """Return whether `one` has all writes of `other`, and further writes."""
    if one.has_writes and not other.has_writes and _differ(one.lineage.founder, other.lineage.founder):
        return True
    return one.write_index > other.write_index_max and contains_writes(one, other, needs_marks=True)


def _differ(one: int, other: int) -> bool:
    return UNKNOWN not in (one, other) and one != other
