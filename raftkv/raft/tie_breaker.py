"""The tie-breaker lets one half of an even number of voters continue without the other half.

Raft needs a majority, so a cluster of two voters stops when one fails, and a cluster of four when two fail. The
tie-breaker is a small *record* outside the cluster, in a storage with compare-and-set. It acts like an additional voter
that stores no log, but only its last vote: a term, and the half of the voters that won it. Of four voters, any three
are a quorum, and so are the two that the record names for the current term. Any two such quorums overlap.

    voters A B | C D cut apart      A: candidate in term 7, with the votes of A and B
                                    A ── replace (6, nobody) by (7, {A B}) ──► record
                                    A: leader. First entry of term 7: the voters are A and B; C and D are learners

The rules:

1. With an even number of voters, every change of the voters uses a joint configuration (`membership.next_membership`).
   If C were added to the voters A and B without one, the old quorum {A, record} and the new quorum {B, C} would not
   overlap.
2. A candidate may ask the tie-breaker only if exactly half of the voters have voted for it, and the latest membership
   in its log is committed and not joint (`State.half_among`).
3. It may replace the record only if its log has an entry of the record's term or a later one, or if the record already
   names its supporters (`accepts`). Any other candidate might lack entries that the named voters have committed alone.
4. It becomes the leader only after the record contains its term and its supporters.
5. The first entry of its term turns the other voters into learners. A leader that loses contact with half of the voters
   must also start a new term before it continues, because they might have entries of the current one.
6. Until that entry is committed, an entry needs the acknowledgement of the whole half. The tie-breaker is therefore
   used only with two or four voters: in a half of one or two, a majority always means all.
7. The voters that became learners are promoted like new members after they have returned.
8. A leader that has committed an entry in its term *seals* the record (`seal`): it stores its term and no voters. A
   node with an empty disk or an old copy of its data cannot replace a sealed record.

`raftkv.node.tie_breaker` sends the requests to the record.
"""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.raft.types import NodeId

VOTERS_TIED = (2, 4)
"""Numbers of voters with which a cluster can use a tie-breaker (rule 6)."""
TURNS_BEFORE_TIE_BREAK = 2
"""Number of turns (the time that one follower has to win an election; see `state.TURNS_PER_TIMEOUT`) for which a
candidate waits for the votes of the other half before it asks the tie-breaker. A leader that has lost half of the
voters does not wait, so it usually wins the tie-break, and its clients stay connected.
"""


@dataclass(frozen=True, slots=True)
class TieBreakerRecord:
    """The last term in which the tie-breaker decided an election or was sealed, and the `half` that won it.

    `half` is empty in a sealed record, after a leader of `term` has committed an entry.
    """

    term: int
    half: frozenset[NodeId] = frozenset()


@dataclass(frozen=True, slots=True)
class TieBreak:
    """A compare-and-set request: replace the record's content by `new`, if it is still `expected`."""

    expected: TieBreakerRecord
    new: TieBreakerRecord


def accepts(record: TieBreakerRecord, wanted: TieBreakerRecord, *, last_term: int) -> bool:
    """Whether a candidate whose log ends in `last_term` may change `record` to `wanted` (rule 3)."""
    return record.term < wanted.term and (last_term >= record.term or record.half == wanted.half)


def seal(record: TieBreakerRecord, term: int) -> TieBreak | None:
    """Return the request that seals the record after a commit in `term` (rule 8); None if it needs no change."""
    sealed = TieBreakerRecord(term)
    return None if record.term > term or record == sealed else TieBreak(record, sealed)
