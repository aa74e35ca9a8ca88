"""Which losses of a zone a set of voters survives. A letter is a working voter's zone, and a space one without a zone.

docs/glossary.md explains *tie-breaker*.
"""

import pytest

from raftkv.raft.zones import named_zones, survives_any_zone, survives_zone


@pytest.mark.parametrize(
    ("working", "voters", "is_safe", "is_safe_with_tie_breaker"),
    [
        ("abc", 3, True, True),
        ("aabbc", 5, True, True),
        ("abcd", 5, True, True),
        ("ab", 2, False, True),
        ("aabb", 4, False, True),
        ("aabc", 4, False, True),
        ("aabc", 5, False, False),
        ("aaabbb", 6, False, False),
        ("aab", 3, False, False),
        ("ab", 3, False, False),
        ("ab ", 3, False, False),
        ("   ", 3, False, False),
        ("a", 1, False, False),
    ],
)
def test_voters_are_safe_if_each_zone_leaves_a_quorum(working, voters, is_safe, is_safe_with_tie_breaker):
    assert survives_any_zone(working, voters, has_tie_breaker=False) == is_safe
    assert survives_any_zone(working, voters, has_tie_breaker=True) == is_safe_with_tie_breaker


def test_unsafe_voters_still_survive_their_smaller_zone_and_one_without_voters():
    assert [zone for zone in "abc" if survives_zone(zone, "aab", 3, has_tie_breaker=False)] == ["b", "c"]


def test_letter_case_and_outer_spaces_make_no_other_zone():
    zones = ["Berlin", "berlin ", "hamburg"]

    assert named_zones([*zones, " "]) == ["berlin", "hamburg"]
    assert not survives_zone(" BERLIN", zones, 3, has_tie_breaker=False)
