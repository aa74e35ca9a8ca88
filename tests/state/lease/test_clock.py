"""The leader's clock: which times it proposes to the log, and when.

Leases expire by a replicated clock, which moves with each proposed time, an *advance*. A *coarse* advance is a rare
one for tokens and sessions, while there is no lease. docs/glossary.md explains *session*.
"""

from __future__ import annotations

import pytest

from raftkv.state.lease.clock import ADVANCE_EVERY_MS, COARSE_EVERY_MS, Advance, ClockView, LeaderClock
from raftkv.state.replicated_limits import LEAD_MAX_MS

TICK_MS = 10
TERM = 7


def view(clock_ms: int, next_deadline_ms: int | None = 1_000_000, *, term: int = TERM) -> ClockView:
    return ClockView(20, term, clock_ms, next_deadline_ms)


def said(clock: LeaderClock, ticks: int, seen: ClockView) -> list[int]:
    """The times proposed during this many ticks if nothing is committed."""
    answers = [clock.passed(TICK_MS, seen, term=TERM) for _ in range(ticks)]
    return [advance.now_ms for advance in answers if advance is not None and not advance.coarse]


def leading(seen: ClockView) -> LeaderClock:
    clock = LeaderClock()
    clock.passed(TICK_MS, seen, term=TERM)
    return clock


def test_the_clock_proposes_nothing_without_leases() -> None:
    assert said(leading(view(5000, None)), 1000, view(5000, None)) == []


def test_time_before_the_first_lease_does_not_count() -> None:
    clock = leading(view(5000, None))
    said(clock, 1000, view(5000, None))

    assert said(clock, ADVANCE_EVERY_MS // TICK_MS, view(5000))[0] == 5000 + ADVANCE_EVERY_MS


def test_the_leader_proposes_the_time_four_times_a_second() -> None:
    clock, seen, told = leading(view(0)), view(0), []
    for _ in range(1000 // TICK_MS):
        if (advance := clock.passed(TICK_MS, seen, term=TERM)) is not None:
            told.append(advance.now_ms)
            seen = view(advance.now_ms)

    assert told == [250, 500, 750, 1000]


def test_the_leader_proposes_the_time_at_a_leases_deadline() -> None:
    clock = leading(view(0, 120))

    assert said(clock, 11, view(0, 120)) == []
    assert said(clock, 1, view(0, 120)) == [120]


def test_the_leader_repeats_the_time_until_an_overdue_lease_is_gone() -> None:
    """One clock entry expires a limited number of leases."""
    clock = leading(view(1000, 900))

    assert said(clock, 2, view(1000, 900)) == [1010, 1020]


def test_lease_time_stops_while_nothing_is_committed() -> None:
    clock = leading(view(0))

    assert max(said(clock, 10_000, view(0))) == LEAD_MAX_MS
    assert said(clock, 1, view(LEAD_MAX_MS)) == [], "what was lost is not made up for"


def test_a_new_leader_proposes_no_time_before_it_applied_older_entries() -> None:
    clock = LeaderClock()

    assert said(clock, 1000, view(3000, 3100, term=TERM - 1)) == []
    assert clock.passed(TICK_MS, view(3000, 3100), term=TERM) is None, "nor is that time counted afterwards"
    assert said(clock, 10, view(3000, 3100)) == [3100]


def test_time_counted_in_an_earlier_leadership_is_discarded() -> None:
    clock = leading(view(0))
    said(clock, 20, view(0))

    assert clock.passed(TICK_MS, ClockView(50, TERM + 2, 90, 400), term=TERM + 2) is None
    assert clock.passed(310, ClockView(50, TERM + 2, 90, 400), term=TERM + 2) == Advance(400)


def test_fractions_of_milliseconds_add_up_to_lease_time() -> None:
    clock = leading(view(0))
    answers = [clock.passed(11.7, view(0), term=TERM) for _ in range(22)]

    assert [advance for advance in answers if advance is not None] == [Advance(int(22 * 11.7))]


def test_the_time_is_proposed_once_a_minute_if_there_are_only_sessions() -> None:
    clock, seen, told = leading(view(0, None)), ClockView(20, TERM, 0, None, True), []
    for _ in range(2 * COARSE_EVERY_MS // TICK_MS):
        if (advance := clock.passed(TICK_MS, seen, term=TERM)) is not None:
            told.append(advance)
            seen = ClockView(20, TERM, advance.now_ms, None, True)

    assert told == [Advance(60_000, coarse=True), Advance(120_000, coarse=True)]


def test_time_counted_for_sessions_does_not_shorten_a_new_lease() -> None:
    without_leases = ClockView(20, TERM, 0, None, True)
    clock = leading(without_leases)
    for _ in range(COARSE_EVERY_MS // TICK_MS - 1):
        clock.passed(TICK_MS, without_leases, term=TERM)

    assert said(clock, ADVANCE_EVERY_MS // TICK_MS, view(0, 5000)) == [ADVANCE_EVERY_MS]


def times_beside_a_lock(held_ms: int, free_ms: int, *, loses_coarse: bool = False) -> list[int]:
    """The replicated clock at each tick of a minute, with tokens that need an advance every second."""
    clock, times = leading(view(0, None)), [0]
    for now_ms in range(0, 60_000, TICK_MS):
        deadline_ms = 1_000_000 if now_ms % (held_ms + free_ms) < held_ms else None
        advance = clock.passed(TICK_MS, ClockView(20, TERM, times[-1], deadline_ms, True, 1000), term=TERM)
        assert advance is None or advance.now_ms - times[-1] <= 1000 + ADVANCE_EVERY_MS + TICK_MS
        times.append(times[-1] if advance is None or (advance.coarse and loses_coarse) else advance.now_ms)
    return times


@pytest.mark.parametrize(("held_ms", "free_ms"), [(150, 20), (10, 10), (300, 700), (20, 3000)])
def test_the_time_of_tokens_runs_beside_short_locks(held_ms: int, free_ms: int) -> None:
    assert 55_000 <= times_beside_a_lock(held_ms, free_ms)[-1] <= 60_000


def test_the_time_of_tokens_runs_if_the_next_lock_overtakes_each_coarse_advance() -> None:
    assert 53_000 <= times_beside_a_lock(90, 10, loses_coarse=True)[-1] <= 54_000
