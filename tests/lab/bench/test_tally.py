"""A tally counts the calls of `raftkv bench` and their latencies. A timeline has one for each period of a run."""

import pickle
import statistics
from random import Random

import pytest

from raftkv.lab.bench.tally import ERROR_TEXTS_MAX, PERIODS_MAX, Tally, Timeline


def tally_of(latencies):
    tally = Tally()
    for latency_s in latencies:
        tally.add(latency_s)
    return tally


def test_merged_percentiles_are_within_one_percent_of_the_exact_ones():
    random = Random(1)
    latencies = [random.lognormvariate(-6, 2) for _ in range(5000)]

    tally = Tally(tally_of(latencies[part::3]) for part in range(3))

    exact = [sorted(latencies)[rank - 1] for rank in (2500, 4950, 4995)]
    assert [tally.percentile_s(percent) for percent in (50, 99, 99.9)] == pytest.approx(exact, rel=0.01)
    assert (tally.longest_s, tally.deviation_s) == (max(latencies), pytest.approx(statistics.pstdev(latencies)))


@pytest.mark.parametrize(("fast_count", "p99_s"), [(0, 3), (98, 3), (99, 0.001)])
def test_a_slow_call_is_the_p99_if_it_is_more_than_one_percent(fast_count, p99_s):
    assert tally_of([0.001] * fast_count + [3]).percentile_s(99) == pytest.approx(p99_s, rel=0.01)


def test_a_tally_does_not_grow_with_the_calls():
    few, many = (tally_of([0.001, 0.1] * count) for count in (1, 5000))

    assert len(pickle.dumps(many)) == len(pickle.dumps(few))


def test_errors_with_ever_new_texts_are_all_counted_in_a_few_rows():
    tally = Tally()
    for number in range(100):
        tally.add_error("unknown", f"error {number}")

    assert (len(tally.errors), tally.count_of("unknown"), tally.count_of("failed")) == (ERROR_TEXTS_MAX + 1, 100, 0)


def test_a_long_timeline_has_longer_periods_and_loses_no_call():
    timeline = Timeline(0.25)
    for lap in range(1, 1001):
        timeline.extend(lap / 4, tally_of([0.001]))

    assert len(timeline.periods) <= PERIODS_MAX
    assert [(one.end_s - one.start_s, one.tally.count) for one in timeline.periods] == [(2, 8)] * 125


def test_the_last_answers_of_a_run_make_no_period_of_their_own():
    timeline = Timeline(0.25)
    for end_s in (0.25, 0.5, 0.501):
        timeline.extend(end_s, tally_of([0.001]))

    assert [(one.end_s, one.tally.count) for one in timeline.periods] == [(0.25, 1), (0.501, 2)]


def test_a_sliver_after_a_long_period_is_no_period_of_its_own():
    timeline = Timeline(0.25)

    for end_s in (1, 2, 2.01):
        timeline.extend(end_s, Tally())

    assert [period.end_s for period in timeline.periods] == [1, 2.01]


@pytest.mark.parametrize(("length_s", "ends_s"), [(0, [1, 2, 3, 4, 5]), (2, [2, 5]), (9, [5])])
def test_joined_periods_leave_no_short_one_at_the_end(length_s, ends_s):
    timeline = Timeline(1)
    for end_s in range(1, 6):
        timeline.extend(end_s, Tally())

    assert [period.end_s for period in timeline.periods_of_at_least(length_s)] == ends_s
