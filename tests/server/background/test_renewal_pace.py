"""When members renew their start caches, with the shipped constants and a simulated clock.

A start cache is a saved copy of the index, which shortens a node's start. To *renew* it is to write it again.
"""

from itertools import pairwise

import pytest

from raftkv.server.background.start_cache import POLL_INTERVAL_S, RenewalPace
from raftkv.state.mvcc.cache_renewal import RenewalReason

DAY_S = 86_400


def renewals(
    need=RenewalReason.OUTDATED,
    *,
    rank=0,
    member_count=3,
    cpu_s=1.0,
    since_s=0,
    until_s=DAY_S / 8,
    written=lambda now_s: 900 * now_s,
):
    """Return when a member begins renewals, if it has `need` at all times from `since_s` on."""
    pace, now_s, begun = RenewalPace(), 0.0, []
    while now_s < until_s:
        now_s += POLL_INTERVAL_S
        current = need if now_s >= since_s else None
        pace.note_writes(written(now_s), now_s=now_s)
        if pace.may_begin(current, rank=rank, member_count=member_count, now_s=now_s, wall_s=1.8e9 + now_s):
            begun.append(now_s)
            now_s += cpu_s
            pace.ended(now_s=now_s, cpu_s=cpu_s)
    return begun


@pytest.mark.parametrize("count", [2, 3, 5, 7])
@pytest.mark.parametrize("need", RenewalReason)
def test_members_repeat_their_renewals_minutes_apart(need, count):
    members = [renewals(need, rank=rank, member_count=count, cpu_s=1 + 7 * rank)[1:] for rank in range(count)]

    moments = sorted(moment for member in members for moment in member)

    assert all(members)
    assert min(later - earlier for earlier, later in pairwise(moments)) >= 150


def test_a_renewal_follows_three_to_twelve_minutes_after_a_burst_has_begun():
    delays = [renewals(since_s=since_s, until_s=3_000)[0] - since_s for since_s in range(1_000, 1_600, 7)]

    assert 180 <= min(delays) <= max(delays) <= 720


@pytest.mark.parametrize("need", RenewalReason)
@pytest.mark.parametrize("cpu_s", [0.5, 20, 300])
def test_renewals_of_any_size_take_a_fiftieth_of_a_core(need, cpu_s):
    begun = renewals(need, cpu_s=cpu_s, until_s=DAY_S)

    assert cpu_s * (len(begun) - 1) <= 0.02 * (begun[-1] - begun[0]) > 0


def test_missing_caches_are_written_soon_and_one_after_another():
    assert [renewals(RenewalReason.MISSING, rank=rank)[0] for rank in range(3)] == [5, 35, 65]


def test_a_current_cache_is_not_renewed():
    assert not renewals(None)


@pytest.mark.parametrize("need", RenewalReason)
def test_members_renew_only_after_an_hour_of_full_load_and_not_together(need):
    def written(now_s):
        return 7_000 * min(now_s, 3_600)

    moments = sorted(renewals(need, rank=rank, since_s=60, written=written)[0] for rank in range(3))

    assert 3_600 < moments[0] <= moments[1] - 30 <= moments[2] - 60 < 3_600 + 720


@pytest.mark.parametrize("need", RenewalReason)
@pytest.mark.parametrize("per_s", [2_100, 20_000])
def test_a_load_that_never_ends_gets_regular_renewals(need, per_s):
    begun = renewals(need, cpu_s=20, since_s=200, until_s=DAY_S, written=lambda now_s: per_s * now_s)

    pauses = [later - earlier for earlier, later in pairwise([*begun[1:], DAY_S])]

    assert 3_600 < begun[0] < 3_600 + 720
    assert 1_000 <= min(pauses[:-1]) <= max(pauses) <= 1_100
