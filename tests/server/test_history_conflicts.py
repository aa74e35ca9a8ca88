"""The table that decides whether a member stops for a peer that contradicts its history.

A *stranger* is a peer whose cluster was created separately, and so has another *founder*. A *survivor* has used
`--force-new-cluster`. See `raftkv.server.history_conflicts`. `raftkv.lineage` defines *lineage* and *mark*.
docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.lineage import Lineage, LogSummary, Term
from raftkv.server.history_conflicts import (
    Differs,
    Facts,
    Misses,
    Refuses,
    Removes,
    Report,
    Verdict,
    WasRemoved,
    decide,
)

CONTINUE, PROVE, STOP, FOR_GOOD, LOST = Verdict
COPIED_AT = 10
LONG_S = 6.0


def side(voters: int = 3, *, term: int = 2, serves: bool = True, writes: bool = True, founder: int = 1) -> LogSummary:
    """A member whose log has the common term 1, and then `term`. `writes`: whether it has written in that term."""
    terms = (Term(1, 1, founder), Term(COPIED_AT + 1, term, term))
    write_index = 20 if writes else COPIED_AT
    return LogSummary(
        lineage=Lineage(terms),
        term=term,
        last_index=20,
        commit_index=20,
        write_index=write_index,
        write_index_max=write_index,
        has_writes=True,
        is_serving=serves,
        voters=voters,
    )


def peer(voters: int = 3, **state) -> LogSummary:
    return side(voters, term=3, **state)


def meet(own: LogSummary, other: LogSummary, **facts) -> Facts:
    return Facts(own=own, other=other, **{"conflict": "they differ", **facts})


IDLE = side(writes=False)
WAITING = side(serves=False)
IDLE_WAITING = side(serves=False, writes=False)
EMPTY = replace(side(), write_index=0, write_index_max=0, has_writes=False)
EMPTY_ALONE = replace(EMPTY, voters=1)
STRANGER = peer(founder=9)
LOST_STRANGER = peer(founder=9, serves=False)
HOMELESS = Differs(other_leaderless_s=LONG_S)
SURVIVOR = Removes(is_survivor=True)

CASES = {
    # Two quorums
    "a copy of the cluster": (meet(side(), peer()), Differs(), CONTINUE),
    "a larger copy": (meet(side(), peer(5)), Differs(), CONTINUE),
    "only the copy has written": (meet(IDLE, peer()), Differs(), CONTINUE),
    "a copy of a pair": (meet(side(2), peer(2)), Differs(), CONTINUE),
    "the copy's member is starting": (meet(IDLE, peer(serves=False)), Differs(), CONTINUE),
    "a copy, during an election": (meet(IDLE_WAITING, peer(), leaderless_s=2), Differs(), CONTINUE),
    "a copy has replaced this member": (meet(side(), peer()), Removes(), CONTINUE),
    "the same, and nothing is committed since": (meet(IDLE, peer(), conflict=""), Removes(), PROVE),
    "the same, during an election": (meet(WAITING, peer(), leaderless_s=2), Removes(), CONTINUE),
    "a copy knows a later run": (meet(IDLE, peer(), conflict=""), Refuses(), PROVE),
    "a copy calls": (meet(IDLE, peer(), conflict=""), Misses(), CONTINUE),
    # Restored members
    "two restored, the third has more": (meet(IDLE, peer(serves=False)), HOMELESS, FOR_GOOD),
    "two restored, and they have written": (meet(side(), peer(serves=False)), HOMELESS, CONTINUE),
    "the third of those": (meet(WAITING, peer(), has_quorum_left=False), Differs(), STOP),
    "the third, with more writes": (meet(WAITING, peer(writes=False), has_quorum_left=False), Differs(), CONTINUE),
    "outdated, and nobody has a leader": (meet(IDLE_WAITING, peer(serves=False)), Differs(), FOR_GOOD),
    "outdated, and no quorum left": (meet(IDLE_WAITING, peer(), has_quorum_left=False), Differs(), FOR_GOOD),
    "outdated, and finds no leader": (meet(IDLE_WAITING, peer(), leaderless_s=LONG_S), Differs(), FOR_GOOD),
    "both have writes, and no leader": (meet(WAITING, peer(serves=False), has_quorum_left=False), HOMELESS, CONTINUE),
    "an older copy, says its cluster": (meet(side(), side(), conflict=""), Refuses(), LOST),
    "an older copy, says one confused peer": (meet(side(), WAITING, conflict=""), Refuses(), CONTINUE),
    # Two sites with a tie-breaker
    "both halves have taken over": (meet(side(1), peer(1)), Differs(), FOR_GOOD),
    "only this half has written": (meet(side(1), peer(1, writes=False)), Differs(), CONTINUE),
    "one half, and a copy of the pair": (meet(side(1), peer(2)), Differs(has_clone=True), CONTINUE),
    "a former only voter, and its grown cluster": (meet(side(1), peer()), Differs(), FOR_GOOD),
    "the grown cluster": (meet(side(), peer(1)), Differs(), CONTINUE),
    "the other half calls": (meet(side(1), peer(1)), Misses(is_only_voter=True), FOR_GOOD),
    # Removals and --force-new-cluster
    "removed": (meet(side(), side(), conflict=""), Removes(), FOR_GOOD),
    "removed, says a leftover member": (meet(WAITING, peer(1, serves=False)), Removes(), CONTINUE),
    "a forced member": (meet(side(), peer(1)), Removes(), CONTINUE),
    "a forced member, nothing committed since": (meet(IDLE, peer(1, writes=False), conflict=""), Removes(), PROVE),
    "only the forced member has written": (meet(IDLE, peer(1)), Removes(), FOR_GOOD),
    "a forced member without writes, no leader here": (meet(WAITING, peer(1, writes=False)), Removes(), STOP),
    "a forced copy has grown": (meet(side(), peer(2)), Removes(), CONTINUE),
    "the same, at a start": (meet(WAITING, peer(2), has_had_leader=False), Removes(), FOR_GOOD),
    "the same, long without a leader": (meet(WAITING, peer(2), leaderless_s=LONG_S), Removes(), FOR_GOOD),
    "the survivor has grown": (meet(side(), peer(2)), SURVIVOR, FOR_GOOD),
    "the survivor has grown, nothing committed since": (meet(IDLE, peer(), conflict=""), SURVIVOR, FOR_GOOD),
    "the survivor has grown, and only this side has written": (meet(side(), peer(writes=False)), SURVIVOR, FOR_GOOD),
    "the survivor is alone": (meet(side(), peer(1)), SURVIVOR, CONTINUE),
    "the survivor has grown, and has no leader": (meet(side(), peer(serves=False)), SURVIVOR, CONTINUE),
    "forced, and the others serve": (meet(side(1), peer()), WasRemoved(), FOR_GOOD),
    "forced, and the others have no leader": (meet(side(1), peer(serves=False)), WasRemoved(), CONTINUE),
    "forced and grown, and the others serve": (meet(side(2), peer()), WasRemoved(), CONTINUE),
    # Clusters with another founder
    "a stranger": (meet(WAITING, STRANGER, is_stranger=True, leaderless_s=LONG_S), Differs(), CONTINUE),
    "a stranger has removed this member": (meet(WAITING, STRANGER, is_stranger=True), Removes(), CONTINUE),
    "empty, and a stranger starts": (meet(EMPTY, LOST_STRANGER, is_stranger=True), Differs(), CONTINUE),
    "empty, and the stranger stays alone": (meet(EMPTY, LOST_STRANGER, is_stranger=True), HOMELESS, FOR_GOOD),
    "only strangers": (meet(WAITING, STRANGER, is_stranger=True, has_quorum_left=False), Differs(), STOP),
    # Callers that miss this member
    "founded again": (meet(EMPTY_ALONE, STRANGER, is_stranger=True, is_alone=True), Misses(is_new=True), LOST),
    "founded again after a restore": (
        meet(EMPTY_ALONE, peer(), is_alone=True),
        Misses(is_new=True, is_same_cluster=False),
        LOST,
    ),
    "another cluster lists this address": (
        meet(EMPTY_ALONE, peer(), is_alone=True),
        Misses(is_new=True, is_same_cluster=False, has_had_member=False),
        CONTINUE,
    ),
    "new, and never a leader": (
        meet(replace(EMPTY, is_serving=False), peer(), has_had_leader=False),
        Misses(is_new=True),
        LOST,
    ),
    "the only voter lacks entries": (
        meet(side(1), replace(side(), commit_index=30), conflict=""),
        Misses(is_only_voter=True),
        LOST,
    ),
    "one of three is called": (meet(IDLE_WAITING, peer()), Misses(), CONTINUE),
}


@pytest.mark.parametrize(("facts", "report", "verdict"), CASES.values(), ids=CASES)
def test_the_facts_decide_whether_a_member_stops(facts: Facts, report: Report, verdict: Verdict) -> None:
    assert decide(facts, report) is verdict


@pytest.mark.parametrize("report", [Differs(), HOMELESS, Removes(), Refuses(), WasRemoved(), Misses()], ids=repr)
def test_a_quorum_never_stops_for_a_quorum_that_has_not_replaced_it(report: Report) -> None:
    sizes = [(voters, writes) for voters in (2, 3, 5) for writes in (False, True)]
    meetings = [
        meet(side(ours, writes=we_write), peer(theirs, writes=they_write), conflict=why, has_quorum_left=False)
        for ours, we_write in sizes
        for theirs, they_write in sizes
        for why in ("", "they differ")
    ]

    assert {decide(one, report) for one in meetings} <= {CONTINUE, PROVE}
