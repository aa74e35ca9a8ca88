"""The rows and marks of the benchmark of all interfaces."""

import inspect
import re

import click
import pytest

from benchmarks.interfaces.__main__ import chosen_rows
from benchmarks.interfaces.marks import Measured, marks_of
from benchmarks.interfaces.rig import ROWS
from benchmarks.interfaces.trial import INTERFACES, Cost, Neighbour, Row


def measured(feature, interface, small_us, large_us, *, starts=0, wall_us=1, like=None):
    row = Row(feature, interface, (), print, like)
    return Measured(row, Cost(small_us, 0, wall_us, starts), Cost(large_us / 2, large_us / 2, wall_us, starts))


def marks(*table):
    """Return the marks of the first row."""
    return list(map(str, marks_of(table[0], table)))


@pytest.mark.parametrize(("large_us", "expected"), [(19, []), (100, ["10.0 times the small size"])])
def test_a_row_is_marked_if_its_unit_of_work_costs_more_at_the_large_size(large_us, expected):
    assert marks(measured("get", "json", 10, large_us)) == expected


@pytest.mark.parametrize(("us", "expected"), [(29, []), (40, ["4.0 times asyncio"])])
def test_a_row_is_marked_if_another_interface_is_much_cheaper_for_the_same_feature(us, expected):
    others = measured("get", "asyncio", 10, 10), measured("count", "blocking", 1, 1)

    assert marks(measured("get", "json", us, us), *others) == expected


@pytest.mark.parametrize(("starts", "expected"), [(1, []), (0.01, ["50.0 times asyncio"])])
def test_a_command_is_allowed_its_start_once_for_all_its_work(starts, expected):
    others = measured("get", "asyncio", 10, 10), measured("connect", "command", 1000, 1000, starts=1)

    assert marks(measured("get", "command", 1000, 1000, starts=starts), *others) == expected


@pytest.mark.parametrize(
    ("like", "expected"),
    [
        (Neighbour("lock"), []),
        (Neighbour("lock", 2), ["2.5 times lock"]),
        (Neighbour("lock", 2, is_delay=True), ["7.0 times lock"]),
    ],
)
def test_a_row_is_marked_if_it_costs_more_than_allowed_beside_its_neighbour(like, expected):
    others = measured("lock", "asyncio", 10, 10), measured("lock", "blocking", 5, 5)

    assert marks(measured("semaphore", "asyncio", 25, 25, wall_us=7, like=like), *others) == expected


def test_chosen_rows_bring_the_rows_that_they_are_compared_with():
    assert [row.feature for row in chosen_rows(["delete-jobs"], ["command"])] == ["connect", "put-many", "delete-jobs"]
    assert set(chosen_rows(["*"], INTERFACES)) == set(ROWS)


def test_an_unknown_feature_is_refused_with_the_known_ones():
    with pytest.raises(click.BadParameter, match=r"no feature matches 'putt'; there are: .*put-many"):
        chosen_rows(["put", "putt"], INTERFACES)


def test_each_row_exists_once_and_has_its_neighbour_in_the_same_interface():
    names = [(row.feature, row.interface) for row in ROWS]

    assert len(set(names)) == len(names)
    assert {(row.neighbour.feature, row.interface) for row in ROWS if row.neighbour} <= set(names)


def test_a_row_uses_everything_that_it_claims_to_time():
    for row in ROWS:
        body = inspect.getsource(row.run).partition("def ")[2]
        last_words = {re.split("[./ ]", name)[-1] for name in row.covers}
        assert last_words <= set(re.findall(r"[\w-]+", body)), row
