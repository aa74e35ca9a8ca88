"""The rules by which two logs belong to one history.

Each leader writes a random *mark* into its first entry. A log's *lineage* lists its terms with their marks, and the
first mark is the cluster's *founder*. See `raftkv.lineage`.
"""

from __future__ import annotations

import pytest

from raftkv.lineage import (
    TERMS_MAX,
    UNKNOWN,
    Lineage,
    LogSummary,
    Term,
    conflict,
    contains_writes,
    is_ahead,
    is_write,
    lacks_commit,
    mark_data,
)
from raftkv.raft.types import Entry, EntryKind


def claim(*terms, commit, last=None, write=None, **fields):
    """`terms` are triples of first index, number and mark."""
    write = commit if write is None else write
    return LogSummary(
        lineage=Lineage(tuple(Term(*term) for term in terms)),
        term=terms[-1][1],
        commit_index=commit,
        last_index=last or commit,
        write_index=write,
        write_index_max=write,
        **fields,
    )


FIRST = (1, 1, 0x7F3A)
SECOND = (10, 2, 0xC401)
CURRENT = claim(FIRST, SECOND, commit=20)


@pytest.mark.parametrize(
    ("other", "why"),
    [
        (claim(FIRST, commit=5), ""),
        (claim(FIRST, SECOND, commit=15), ""),
        (claim(FIRST, commit=9, last=14), ""),
        (claim(FIRST, SECOND, (21, 3, 5), commit=30), ""),
        (claim((1, 1, UNKNOWN), (10, 2, UNKNOWN), commit=20), ""),
        (claim((25, 4, 9), commit=30), ""),
        (claim((1, 1, 0x95BE), commit=3), "two clusters were created with the same flags"),
        (claim(FIRST, (10, 2, 5), commit=9, last=10), "term 2 had two different leaders"),
        (claim(FIRST, SECOND, (15, 3, 5), commit=16), "their logs differ at the committed entry 16"),
        (claim(FIRST, commit=12), "their logs differ at the committed entry 12"),
    ],
)
def test_both_members_find_the_same_conflict(other, why):
    assert conflict(CURRENT, other) == conflict(other, CURRENT) == why


@pytest.mark.parametrize(
    ("later", "is_copy"),
    [
        (claim(FIRST, SECOND, (21, 3, 5), commit=30), False),
        (claim(FIRST, SECOND, commit=15, last=20), False),
        (claim((1, 0, 0), commit=30), False),
        (claim(FIRST, SECOND, commit=19), True),
        (claim(FIRST, SECOND, (20, 3, 5), commit=30), True),
        (claim(FIRST, (10, 2, 5), commit=30), True),
    ],
    ids=["forced", "commit not saved", "unknown terms", "shorter", "forced earlier", "another leader"],
)
def test_only_a_copy_lacks_the_entry_that_its_member_has_reported_as_committed(later, is_copy):
    assert lacks_commit(later, CURRENT) is is_copy


def test_an_old_copy_is_recognized_although_the_short_claim_lacks_its_terms():
    latest = claim(FIRST, (10, 0, 0), (900, 40, 0xAB), commit=1000)

    assert lacks_commit(claim(FIRST, SECOND, (21, 3, 5), commit=30), latest)


def test_a_leader_conflicts_with_entries_that_it_lacks():
    leader = claim(FIRST, SECOND, commit=15, is_leader=True)

    assert conflict(leader, CURRENT) == "the leader lacks the committed entry 20"


@pytest.mark.parametrize(
    ("other", "with_marks", "without_marks"),
    [
        (claim(FIRST, SECOND, (21, 3, 5), commit=30), True, True),
        (claim(FIRST, SECOND, commit=19, last=25), False, False),
        (claim(FIRST, (10, 2, 5), commit=30), False, False),
        (claim(FIRST, (25, 3, 5), commit=30), False, False),
        (claim(FIRST, (10, UNKNOWN, UNKNOWN), (900, 70, 5), commit=999), False, True),
        (claim((1, 1, 0x95BE), (10, UNKNOWN, UNKNOWN), (900, 70, 5), commit=999), False, False),
    ],
)
def test_only_a_cluster_that_has_committed_the_last_write_continues_a_member(other, with_marks, without_marks):
    assert contains_writes(other, CURRENT, needs_marks=True) == with_marks
    assert contains_writes(other, CURRENT, needs_marks=False) == without_marks


def test_every_cluster_contains_the_writes_of_a_member_without_writes():
    assert contains_writes(CURRENT, claim((1, 1, 0x95BE), commit=4, write=0), needs_marks=True)


def test_a_write_whose_commit_is_unknown_counts_against_a_cluster_with_another_founder():
    crashed = claim(FIRST, commit=4, last=5, write=0, has_writes=True)
    empty = claim((1, 1, 0x95BE), commit=4, write=0)

    assert is_ahead(crashed, empty)
    assert not contains_writes(empty, crashed, needs_marks=False)
    assert not is_ahead(claim((1, 1, 0x95BE), commit=9, has_writes=True), crashed)


def test_an_entry_that_cannot_be_parsed_counts_as_a_write():
    assert is_write(Entry(1, 1, EntryKind.COMMANDS, b"\xff"))


def test_a_lineage_keeps_its_founder_and_the_latest_terms():
    entries = [Entry(term, term, EntryKind.NOOP, mark_data(7 * term)) for term in range(1, 3 * TERMS_MAX)]

    lineage = Lineage().after(entries)

    assert len(lineage.terms) == TERMS_MAX + 2
    assert (lineage.founder, lineage.term_at(500).mark, lineage.term_at(2500).mark) == (7, UNKNOWN, 7 * 2500)
    assert lineage.after(entries[-5:]) == lineage == Lineage.of(lineage.numbers())


def test_entries_that_an_earlier_release_has_applied_become_an_unknown_part():
    lineage = CURRENT.lineage.after_gap(20, 50, 6)

    assert [lineage.term_at(index).number for index in (20, 21, 49, 50)] == [2, UNKNOWN, UNKNOWN, 6]
    assert lineage.after([Entry(51, 6, EntryKind.NOOP, mark_data(9))]).term_at(50).mark == 9
