"""Which members vote in a cluster that keeps a number of voters.

A *spare* is a learner that can replace a voter. A `Standing` has what the leader has measured about one member, and a
*site* is a zone. `raftkv.node.membership.spares` defines *gone*, *lost* and *safe*. docs/glossary.md explains
*tie-breaker*.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

import pytest

from raftkv.node.membership.spares import SETTLE_S, STEADY_S, Exchange, MemberState, next_exchange
from raftkv.raft.types import Membership

LEADER = 1
READY = MemberState(is_current=True)


def away(seconds: float) -> MemberState:
    return MemberState(gone_s=seconds)


def members(voters: set[int], spares: set[int] = frozenset()) -> Membership:  # type: ignore[assignment]
    return Membership(voters=frozenset(voters), learners=frozenset(spares))


def planned(
    membership: Membership,
    others: Mapping[int, MemberState] | None = None,
    *,
    voters: int = 3,
    replace_after_s: float = 10.0,
    recent_voters: Mapping[frozenset[int], float] | None = None,
    quiet_s: float = SETTLE_S,
    has_tie_breaker: bool = False,
) -> Exchange | None:
    """The next change, if all members are ready except `others`."""
    member_states = dict.fromkeys(membership.members, READY) | dict(others or {})
    return next_exchange(
        LEADER,
        membership,
        member_states,
        voters=voters,
        replace_after_s=replace_after_s,
        recent_voters=recent_voters or {},
        quiet_s=quiet_s,
        has_tie_breaker=has_tie_breaker,
    )


def exchange(promoted: set[int], demoted: set[int], wait_s: float = 0.0) -> Exchange:
    return Exchange(promoted=frozenset(promoted), demoted=frozenset(demoted), wait_s=wait_s)


def test_a_voter_that_has_been_gone_for_too_long_is_replaced_by_a_spare() -> None:
    assert planned(members({1, 2, 3}, {4}), {3: away(12)}) == exchange({4}, {3})


def test_a_replacement_is_announced_before_it_is_due() -> None:
    assert planned(members({1, 2, 3}, {4}), {3: away(7)}) == exchange({4}, {3}, wait_s=3)


def test_nothing_is_replaced_without_a_number_of_voters_or_with_replacement_turned_off() -> None:
    """Clusters of released versions have no number of voters."""
    membership, gone = members({1, 2, 3}, {4}), {3: away(1e6)}

    assert planned(membership, gone, voters=0) is None
    assert planned(membership, gone, replace_after_s=0) is None


def test_a_spare_that_lags_or_does_not_answer_replaces_nobody() -> None:
    assert planned(members({1, 2, 3}, {4, 5}), {3: away(99), 4: MemberState(), 5: away(1)}) is None


def test_the_spare_in_the_emptiest_zone_replaces_a_lost_voter() -> None:
    zones = {1: "a", 2: "b", 3: "c", 4: "a", 5: "b", 6: "c"}
    member_states = {node: MemberState(is_current=True, zone=zone) for node, zone in zones.items()}
    member_states[3] = MemberState(gone_s=99, zone="c")

    assert planned(members({1, 2, 3}, {4, 5, 6}), member_states) == exchange({6}, {3})


def test_missing_voters_are_filled_with_spares_at_once() -> None:
    assert planned(members({1}, {2, 3, 4})) == exchange({2, 3}, set())


def test_a_spare_that_was_just_replaced_only_votes_again_if_no_other_is_ready() -> None:
    recent = {frozenset({1, 2, 3}): 5.0}

    assert planned(members({1, 2}, {3, 4}), recent_voters=recent) == exchange({4}, set())
    assert planned(members({1, 2}, {3}), recent_voters=recent) == exchange({3}, set())


def test_surplus_voters_become_spares_but_not_the_leader() -> None:
    assert planned(members({1, 2, 3, 4, 5}), {2: away(1)}) == exchange(set(), {2, 5})


def test_surplus_voters_stay_while_an_administrator_may_be_replacing_a_member() -> None:
    assert planned(members({1, 2, 3, 4}), quiet_s=50) == exchange(set(), {4}, wait_s=10)


def test_a_replacement_is_not_undone_within_a_minute() -> None:
    """n3 was replaced by n4 20 s ago, and has returned; now n4 is gone."""
    recent = {frozenset({1, 2, 3}): 20.0}

    assert planned(members({1, 2, 4}, {3}), {4: away(15)}, recent_voters=recent) == exchange({3}, {4}, wait_s=40)
    assert planned(members({1, 2, 4}, {3, 5}), {4: away(15)}, recent_voters=recent) == exchange({5}, {4})


def test_no_change_results_in_voters_without_a_majority_that_answers() -> None:
    """A fourth voter would make three necessary, and only two would answer."""
    assert planned(members({1, 2, 3}, {4}), {2: away(1), 3: away(1)}, voters=4) is None


def test_nothing_changes_during_another_change() -> None:
    joint = Membership(voters=frozenset({1, 2}), outgoing_voters=frozenset({1, 3}), learners=frozenset({4}))

    assert planned(joint) is None


def two_sites(*gone: int) -> dict[int, MemberState]:
    """Members 1 and 2 at one site, 3 and 4 at the other."""
    return {
        node: MemberState(
            zone="west" if node < 3 else "east", is_current=node not in gone, gone_s=99.0 * (node in gone)
        )
        for node in (1, 2, 3, 4)
    }


def test_three_voters_that_have_lost_one_shrink_to_two_if_there_is_a_tie_breaker_and_no_spare() -> None:
    assert planned(members({1, 2, 3}), {3: away(7)}, has_tie_breaker=True) == exchange(set(), {3}, wait_s=3)
    assert planned(members({1, 2, 3}, {4}), {3: away(99)}, has_tie_breaker=True) == exchange({4}, {3})
    assert planned(members({1, 2, 3}), {3: away(99)}) is None


def test_the_lost_voter_of_a_shrunk_cluster_votes_again_after_its_return() -> None:
    assert planned(members({1, 2}, {3}), has_tie_breaker=True) == exchange({3}, set())


def test_two_sites_shrink_equally_and_grow_equally() -> None:
    full, shrunk = members({1, 2, 3, 4}), members({1, 3}, {2, 4})

    assert planned(full, two_sites(4), voters=4, has_tie_breaker=True) == exchange(set(), {2, 4})
    assert planned(shrunk, two_sites(4), voters=4, has_tie_breaker=True) is None
    assert planned(shrunk, two_sites(), voters=4, has_tie_breaker=True) == exchange({2, 4}, set())


def test_the_spare_of_a_site_votes_after_the_other_site_was_lost() -> None:
    assert planned(members({1}, {2, 3, 4}), two_sites(3, 4), voters=4, has_tie_breaker=True) == exchange({2}, set())


def in_zones(zones: str, *gone: int) -> dict[int, MemberState]:
    """Members 1, 2, 3, ... in the given zones; `?` stands for an unknown zone."""
    return {
        node: MemberState(zone=zone.strip("?"), is_current=node not in gone, gone_s=99.0 * (node in gone))
        for node, zone in enumerate(zones, 1)
    }


def test_voters_in_one_zone_shrink_although_a_spare_is_in_another() -> None:
    assert planned(members({1, 2, 3}, {4}), in_zones("aaab", 3, 4), has_tie_breaker=True) == exchange(set(), {3})


def test_only_the_lost_voter_becomes_a_spare_if_the_zones_are_unequal() -> None:
    assert planned(members({1, 2, 3}), in_zones("aab", 3), has_tie_breaker=True) == exchange(set(), {3})
    assert planned(members({1, 2}, {3}), in_zones("aab"), has_tie_breaker=True) == exchange({3}, {2})


def test_a_single_voter_does_not_wait_for_all_members_of_both_zones() -> None:
    assert planned(members({1}, {2, 3}), in_zones("aab"), voters=4, has_tie_breaker=True) == exchange({3}, set())


def test_two_sites_stay_equal_if_the_zone_of_a_missing_spare_is_unknown() -> None:
    """The leader has restarted since n4 failed."""
    assert planned(members({1, 3}, {2, 4}), in_zones("aab?", 4), voters=4, has_tie_breaker=True) is None


def test_two_sites_shrink_equally_if_the_zone_of_the_missing_voter_is_unknown() -> None:
    full = members({1, 2, 3, 4})

    assert planned(full, in_zones("aab?", 4), voters=4, has_tie_breaker=True) == exchange(set(), {2, 4})
    assert planned(full, in_zones("a?bb", 2), voters=4, has_tie_breaker=True) == exchange(set(), {2, 4})


def test_two_sites_shrink_equally_if_the_zone_of_a_missing_spare_is_unknown() -> None:
    member_states = in_zones("aabb?", 4, 5)

    assert planned(members({1, 2, 3, 4}, {5}), member_states, voters=4, has_tie_breaker=True) == exchange(set(), {2, 4})


def test_a_missing_voter_of_an_unknown_zone_shrinks_three_voters_only_by_itself() -> None:
    assert planned(members({1, 2, 3}), in_zones("ab?", 3), has_tie_breaker=True) == exchange(set(), {3})


def test_the_spare_of_a_site_votes_if_the_zone_of_the_lost_site_is_unknown() -> None:
    assert planned(members({1}, {2, 3, 4}), in_zones("aa??", 3, 4), voters=4, has_tie_breaker=True) == exchange(
        {2}, set()
    )


def test_a_running_member_without_a_zone_gets_no_vote_that_might_tip_two_sites() -> None:
    assert planned(members({1, 3}, {2, 4}), in_zones("aab?"), voters=4, has_tie_breaker=True) is None


def test_two_sites_become_equal_again_if_only_one_member_of_a_lost_site_returns() -> None:
    """A restart of n3 looks like the loss of its site while n4 is gone, so n2 votes in the meantime."""
    for zones in ("aabb", "aab?"):
        sites = partial(planned, others=in_zones(zones, 4), voters=4, quiet_s=0, has_tie_breaker=True)

        assert sites(members({1, 2}, {3, 4})) == exchange({3}, {2})
        assert sites(members({1, 2, 3}, {4})) == exchange(set(), {2}, wait_s=10)
        assert sites(members({1, 3}, {2, 4})) is None


def test_the_larger_site_keeps_its_voters_while_the_other_site_may_still_be_starting() -> None:
    sites = partial(planned, voters=4, quiet_s=1, replace_after_s=300, has_tie_breaker=True)

    assert sites(members({1, 2, 3}), in_zones("aab")) == exchange(set(), {2}, wait_s=SETTLE_S - 1)
    assert sites(members({1, 2, 3}, {4}), in_zones("aabb", 4)) == exchange(set(), {2}, wait_s=SETTLE_S - 1)


def test_unequal_sites_become_equal_only_with_a_tie_breaker() -> None:
    assert planned(members({1, 2, 3}), in_zones("aab"), voters=4) is None
    assert planned(members({1, 2, 3}), in_zones("aab"), voters=3, has_tie_breaker=True) == exchange(set(), {2})


def but(member_states, node, **fields):
    return member_states | {node: replace(member_states[node], **fields)}


@pytest.mark.parametrize(
    ("voting", "spares", "wanted", "has_tie_breaker", "after"),
    [
        ("aab", "bcc", 3, False, "abc"),
        ("abb", "acc", 3, False, "abc"),
        ("a?b", "c", 3, False, "abc"),
        ("?ab", "c", 3, False, "abc"),
        ("aaabc", "", 5, False, "abc"),
        ("abc", "ab", 5, False, "aabbc"),
        ("aaab", "bb", 4, True, "aabb"),
    ],
)
def test_the_votes_spread_over_the_zones_in_one_change(voting, spares, wanted, has_tie_breaker, after):
    zones = voting + spares
    before = members(set(range(1, len(voting) + 1)), set(range(len(voting) + 1, len(zones) + 1)))

    change = planned(before, in_zones(zones), voters=wanted, has_tie_breaker=has_tie_breaker)

    assert sorted(zones[node - 1] for node in (before.voters | change.promoted) - change.demoted) == list(after)


def test_no_vote_moves_if_that_gains_no_safety():
    assert planned(members({1, 2, 3}, {4, 5}), in_zones("aaabb")) is None
    assert planned(members({1, 2, 3, 4, 5}, {6}), in_zones("aabbcd"), voters=5) is None


def test_a_spare_in_a_crowded_zone_replaces_a_lost_zone():
    assert planned(members({1, 2, 3}, {4}), in_zones("abca", 3)) == exchange({4}, {3})


def test_five_voters_shrink_to_three_safe_ones_only_when_a_voter_is_lost():
    five = partial(planned, members({1, 2, 3, 4, 5}), in_zones("abcab", 5), voters=5)

    assert five(replace_after_s=300) == exchange(set(), {4, 5}, wait_s=201)
    assert five(replace_after_s=0) is None


@pytest.mark.parametrize("returned", [3, 4], ids=["a voter", "the spare"])
def test_a_move_for_the_zones_waits_for_unchanged_voters_and_steady_members(returned):
    move = partial(planned, members({1, 2, 3}, {4}), replace_after_s=300)

    assert move(in_zones("aabc"), quiet_s=15) == exchange({4}, {2}, wait_s=SETTLE_S - 15)
    assert move(but(in_zones("aabc"), returned, answered_s=3)) == exchange({4}, {2}, wait_s=STEADY_S - 3)


def test_no_working_voter_steps_back_for_the_zones_with_replacement_turned_off():
    assert planned(members({1, 2, 3}, {4}), in_zones("aabc"), replace_after_s=0) is None
    assert planned(members({1, 2, 3, 4}, {5}), in_zones("aabca"), voters=5, replace_after_s=0) == exchange({5}, set())


def test_no_working_voter_steps_back_for_a_quorum_that_lags():
    one_lags = but(in_zones("aaabc"), 4, is_current=False)

    assert planned(members({1, 2, 3, 4, 5}), one_lags, voters=5) == exchange(set(), {2, 3})
    assert planned(members({1, 2, 3, 4, 5}), but(one_lags, 5, is_current=False), voters=5) is None


@pytest.mark.parametrize(("lacking", "change"), [(1, None), (3, None), (2, exchange(set(), {2}))])
def test_three_voters_become_a_pair_only_if_both_can_read_the_tie_breaker(lacking, change):
    member_states = but(in_zones("aab"), lacking, lacks_tie_breaker=True)

    assert planned(members({1, 2, 3}), member_states, has_tie_breaker=True) == change


@pytest.mark.parametrize("zones", ["abcaa", "ab?aa"], ids=["its zone is known", "the leader has restarted"])
def test_held_back_spares_vote_only_when_an_absent_voter_is_lost(zones):
    change = planned(members({1, 2, 3}, {4, 5}), in_zones(zones, 3), voters=5, replace_after_s=300)

    assert change == exchange({4, 5}, {3}, wait_s=201)


def test_a_leader_that_has_removed_itself_plans_nothing():
    assert planned(members({2, 3}, {4})) is None


def test_a_leader_that_has_just_lost_the_other_site_begins_no_change():
    """It could not commit the change, and the tie-breaker does not decide while one is open."""
    assert planned(members({1, 2, 3, 4}, {5}), in_zones("aabba", 3, 4), voters=4, has_tie_breaker=True) is None
