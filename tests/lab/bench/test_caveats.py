"""The warnings of `raftkv bench` about misleading results, such as a load generator that was itself the limit."""

from dataclasses import replace

import pytest

from raftkv.lab.bench.caveats import GeneratorUsage, generator_limit, missed_endpoints, missed_rate, short_run
from raftkv.lab.bench.tally import Tally
from tests.lab.bench.test_traffic import PLAN

EASY = GeneratorUsage(busy_share=0.5, cores=0.5, host_cores=2, host_idle_cores=1.2, lag_s=0.002, behind_s=0)


@pytest.mark.parametrize(
    ("settings", "strain", "advice"),
    [
        ({}, {}, ""),
        ({}, {"host_idle_cores": None}, ""),
        ({}, {"busy_share": 0.95}, "add --processes"),
        ({}, {"host_idle_cores": 0.1}, "give it a host of its own"),
        ({}, {"host_idle_cores": 0.1, "cores": 0.1}, ""),
        ({"rate": 100}, {"host_idle_cores": 0.1}, ""),
        ({"rate": 100}, {"host_idle_cores": 0.1, "behind_s": 2}, "give it a host of its own"),
        ({"rate": 100}, {"lag_s": 1}, "give it a host of its own"),
        ({"callers": 1}, {}, "add --callers"),
        ({"callers": 1}, {"cores": 0.05}, ""),
    ],
)
def test_the_generator_is_named_only_if_it_was_the_limit(settings, strain, advice):
    assert generator_limit(replace(PLAN, **settings), replace(EASY, **strain)).rpartition("; ")[2] == advice


def test_only_a_run_that_ends_behind_its_rate_warns_of_missing_calls():
    plan = replace(PLAN, rate=100)

    assert "2.0 s behind --rate 100" in missed_rate(plan, replace(EASY, behind_s=2))
    assert missed_rate(plan, EASY) == ""


@pytest.mark.parametrize(("late_count", "is_short"), [(0, False), (10, False), (11, True), (110, True)])
def test_a_run_is_too_short_if_late_answers_could_add_more_than_a_tenth(late_count, is_short):
    calls = Tally()
    for _ in range(110):
        calls.add(1)
    calls.late_count = late_count

    assert ("too short" in short_run(calls)) is is_short


def test_only_endpoints_that_missed_calls_are_named():
    routes = {("a", "a"): 9, ("b", "b"): 2, ("b", "a"): 7, ("c", "a"): 9}

    assert list(missed_endpoints("abc", routes)) == [
        "b failed or was silent, so 7 of its calls went to other endpoints",
        "c got no calls",
    ]
