"""A node's measurements of the members, and the changes of the voters that follow from them.

A *probation* is the time for which a learner that has returned must answer without interruption. A *site* is a zone. A
member's profile has its limits and flags, which it sends to its peers. `raftkv.node.membership.spares` defines *safe*.
docs/glossary.md explains *tie-breaker* and *spare*. A `Group` (made by `cluster`) has Raft cores without I/O, and
`settle` delivers their messages until none is left.
"""

from __future__ import annotations

import pytest

from raftkv.node.health.lags import Lags
from raftkv.node.membership.spares import SETTLE_S, STEADY_S
from raftkv.node.membership.voter_watch import VoterWatch
from raftkv.pb.peer_pb2 import Profile
from raftkv.pb.settings_pb2 import ClusterSettings
from raftkv.raft.lag import Lag
from raftkv.raft.tie_breaker import TieBreakerRecord
from raftkv.state.machine import promised_votes
from tests.node.support import peer_table_after
from tests.raft.cluster import Group, change, cluster, voters


def test_a_restarted_leader_does_not_undo_a_replacement_that_it_finds_in_its_log() -> None:
    """The log may no longer contain the entry that introduced the earlier voters."""
    group = cluster(4, membership=voters(1, 2, 3, learners=[4])).elect(1)
    group[1].propose_membership(change(1, 2, 4, learners=[3]), b"")
    group.settle().tick(20)  # All report that they are healthy.
    assert group[1].membership == voters(1, 2, 4, learners=[3])

    settings = ClusterSettings(voters=3, replace_after_ms=10_000)
    watch = VoterWatch(
        group[1],
        settings=lambda: settings,
        connected=lambda: {2, 3},
        zones=dict,
        lags=Lags(group[1], peer_table_after(), 0).measured,
        now_s=100.0,
        step_s=60.0,
    )
    watch.poll(112.0)

    planned = watch.planned()
    assert planned is not None
    assert (planned.promoted, planned.demoted, planned.wait_s) == ({3}, {4}, SETTLE_S - 12)


STEP_S = 0.25


class Watched:
    """The leader n1 of a cluster that should have `wanted` voters, with a clock that the test advances."""

    def __init__(self, group: Group, *, wanted: int | None, zones=(), profiles=None, lags=None) -> None:
        self.group, self.now_s = group.elect(1), 0.0
        settings = ClusterSettings(voters=wanted)
        measured = Lags(group[1], peer_table_after(), 0).measured
        self.watch = VoterWatch(
            group[1],
            settings=lambda: settings,
            connected=lambda: group.up,
            zones=lambda: dict(enumerate(zones, 1)),
            profiles=lambda: profiles or {},
            lags=lambda: {**measured(), **(lags or {})},
            now_s=0.0,
            step_s=STEP_S,
        )

    def promoted_after(self, seconds: float) -> frozenset[int]:
        """Let time pass, and return the learners whose promotion is due."""
        for _ in range(round(seconds / STEP_S)):
            self.group.tick(20)
            self.now_s += STEP_S
            self.watch.poll(self.now_s)
        planned = self.watch.planned()
        return frozenset() if planned is None or planned.wait_s else planned.promoted

    def survives_any_zone(self):
        return not self.watch.electorate().fatal_zones()

    def promoted_after_an_interruption(self, learner: int, seconds: float) -> frozenset[int]:
        self.group.crash(learner)
        assert not self.promoted_after(STEP_S)
        self.group.restart(learner)
        return self.promoted_after(seconds)


@pytest.mark.parametrize(("present", "wanted"), [(1, 2), (1, 3), (2, 4), (3, 4)])
def test_learners_that_enlarge_the_quorum_must_answer_for_two_seconds(present: int, wanted: int) -> None:
    learners = set(range(present + 1, wanted + 1))
    leader = Watched(cluster(wanted, membership=voters(*range(1, present + 1), learners=learners)), wanted=wanted)

    assert not leader.promoted_after(1.75)
    assert leader.promoted_after(0.75) == learners


def test_the_probation_of_a_learner_starts_again_after_an_interruption() -> None:
    leader = Watched(cluster(2, membership=voters(1, learners=[2])), wanted=2)
    leader.promoted_after(1.75)

    assert not leader.promoted_after_an_interruption(2, 1.75)
    assert leader.promoted_after(0.75) == {2}


def test_the_third_voter_has_no_probation() -> None:
    leader = Watched(cluster(3, membership=voters(1, 2, learners=[3])), wanted=3)

    assert leader.promoted_after(STEP_S) == {3}


def test_a_member_that_joins_has_no_probation_until_it_stops_answering() -> None:
    leader = Watched(cluster(1, spare=[2]), wanted=2)

    leader.group[1].propose_membership(change(1, learners=[2]), b"")

    assert leader.promoted_after(STEP_S) == {2}
    assert not leader.promoted_after_an_interruption(2, 1.75)


def test_a_member_of_a_pair_that_returns_without_its_data_has_a_probation() -> None:
    leader = Watched(cluster(2, membership=voters(1, learners=[2]), spare=[3]).crash(2), wanted=2)

    leader.group[1].propose_membership(change(1, learners=[3]), b"")

    assert not leader.promoted_after(1.75)
    assert leader.promoted_after(0.75) == {3}


@pytest.mark.parametrize(
    ("present", "wanted", "promoted"),
    [(1, None, {3}), (2, None, {3}), (1, 0, {3}), (2, 0, set()), (1, 1, set())],
    ids=["one voter", "two voters", "one voter, number unset again", "a former spare", "enough voters"],
)
def test_a_learner_is_promoted_for_its_promised_vote_only_if_no_number_decides(monkeypatch, present, wanted, promoted):
    """The members of these groups have small IDs, so the test decides which one carries the promise."""
    monkeypatch.setattr(promised_votes, "with_promised_vote", lambda _: 3)
    group = cluster(4, membership=voters(*range(1, present + 1), learners=range(present + 1, 5)))

    assert Watched(group, wanted=wanted).promoted_after(3.0) == promoted


def test_a_spare_takes_the_vote_of_a_crowded_zone_only_when_it_is_steady():
    zones = ["Berlin", "berlin ", "hamburg", "munich"]
    leader = Watched(cluster(4, membership=voters(1, 2, 3, learners=[4])), wanted=3, zones=zones)

    assert not leader.promoted_after(STEADY_S - 1)
    assert not leader.promoted_after_an_interruption(4, STEADY_S - 1)
    assert leader.promoted_after(2) == {4}


@pytest.mark.parametrize(("zones", "held", "certain"), [("abcaa", [4, 5], 3), ("abcab", [], 3), ("aaaaa", [], 5)])
def test_votes_are_held_back_only_if_one_zone_would_get_the_quorum(zones, held, certain):
    leader = Watched(cluster(5, membership=voters(1, 2, 3, learners=[4, 5])), wanted=5, zones=zones)

    assert leader.promoted_after(3) == {4, 5} - set(held)
    assert (leader.watch.held_back(), leader.watch.voters_certain) == (held, certain)


def test_a_promised_vote_ignores_the_zones(monkeypatch):
    monkeypatch.setattr(promised_votes, "with_promised_vote", lambda _: 4)
    group = cluster(4, membership=voters(1, 2, 3, learners=[4]))

    assert Watched(group, wanted=None, zones="abca").promoted_after(3) == {4}


def test_two_sites_get_a_third_voter_only_if_the_tie_breaker_stays_away():
    leader = Watched(cluster(3, membership=voters(1, 2, learners=[3])), wanted=3, zones="aba")
    leader.group[1].tie_breaker_read(TieBreakerRecord(term=1, half=frozenset()))
    assert not leader.promoted_after(1)

    leader.group[1].tie_breaker_read(None)

    assert not leader.promoted_after(STEADY_S - 1)
    assert leader.promoted_after(2) == {3}


@pytest.mark.parametrize("lacks", [False, True])
def test_a_voter_steps_back_for_two_sites_only_if_the_other_site_reads_the_tie_breaker(lacks):
    leader = Watched(cluster(3), wanted=3, zones="aba", profiles={2: Profile(lacks_tie_breaker=lacks)})
    leader.group[1].tie_breaker_read(TieBreakerRecord(term=1, half=frozenset()))

    leader.promoted_after(1)

    assert (leader.watch.planned() is None) == lacks
    assert not leader.survives_any_zone()


@pytest.mark.parametrize("lacks", [False, True])
def test_two_sites_are_safe_only_if_both_can_read_the_tie_breaker(lacks):
    leader = Watched(cluster(2), wanted=2, zones="ab", profiles={2: Profile(lacks_tie_breaker=lacks)})
    leader.group[1].tie_breaker_read(TieBreakerRecord(term=1, half=frozenset()))

    leader.promoted_after(1)

    assert leader.survives_any_zone() != lacks


@pytest.mark.parametrize(
    ("lacking", "is_safe"), [([], True), ([2], True), ([1], False), ([2, 3], False), ([3, 4], False)]
)
def test_every_voter_that_might_have_the_longest_log_of_its_site_needs_the_tie_breaker(lacking, is_safe):
    profiles = dict.fromkeys(lacking, Profile(lacks_tie_breaker=True))
    leader = Watched(cluster(4), wanted=4, zones="aabb", profiles=profiles)
    leader.promoted_after(1)
    assert not leader.survives_any_zone()

    leader.group[1].tie_breaker_read(TieBreakerRecord(term=1, half=frozenset()))

    assert leader.survives_any_zone() == is_safe


@pytest.mark.parametrize(("lag_s", "is_safe"), [(0.1, True), (30, False)])
def test_a_voter_that_is_far_behind_does_not_help_to_survive_a_zone(lag_s, is_safe):
    leader = Watched(cluster(5), wanted=5, zones="aabbc", lags={5: Lag(seconds=lag_s)})

    leader.promoted_after(1)

    assert leader.survives_any_zone() == is_safe
