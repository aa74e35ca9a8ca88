"""The node aligns the lines of two values for the page, with a bounded effort.

The page is the web interface that every node serves at `/`.
"""

from __future__ import annotations

import asyncio
import json
import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import InvalidArgument, RequestError
from raftkv.server.page.alignment import LINES_MAX, WAITING_MAX, Aligner, align

lines = st.lists(st.integers(0, 4), max_size=30)


def matched(found):
    return sum(size for _, _, size in found["matches"])


@given(lines, lines)
def test_matches_are_equal_lines_in_order_up_to_both_ends(earlier, later):
    i = j = 0
    for start, other, size in align(earlier, later)["matches"]:
        assert (start >= i, other >= j, earlier[start : start + size]) == (True, True, later[other : other + size])
        i, j = start + size, other + size

    assert (i, j) == (len(earlier), len(later))


def test_frequent_lines_between_two_changes_are_matched():
    found = align([2, *[0, 1] * 300, 3], [4, *[0, 1] * 300, 5])

    assert (matched(found), found["is_rough"]) == (600, False)


def test_a_long_value_with_frequent_lines_is_aligned_by_its_rare_ones():
    middle = [line for number in range(5, 5005) for line in (number, 0)]

    found = align([1, *middle, 2], [3, *middle, 4])

    assert (matched(found), found["is_rough"]) == (len(middle), True)


@pytest.mark.parametrize(
    ("earlier", "later"),
    [([0] * 30_000, [0, 1] * 15_000), (list(range(30_000)), [line ^ 1 for line in range(30_000)])],
    ids=["equal lines", "swapped neighbours"],
)
def test_a_search_that_would_take_minutes_is_given_up(earlier, later):
    assert align(earlier, later)["is_rough"]


@pytest.mark.parametrize(
    "body",
    ["", "1", "[1, 2]", '["", ""]', "[[[]], []]", "[[-1], []]", "[" * 9999, json.dumps([[0] * LINES_MAX, [0]])],
    ids=lambda body: body[:12],
)
async def test_an_invalid_comparison_is_refused_with_the_expected_form(body):
    with pytest.raises(InvalidArgument, match="expected: two lists"):
        await Aligner().answer(body.encode())


async def test_comparisons_are_refused_only_while_too_many_wait():
    aligner, may_begin = Aligner(), threading.Event()
    aligner._thread.submit(may_begin.wait)

    answers = asyncio.gather(*(aligner.answer(b"[[0], [0]]") for _ in range(WAITING_MAX + 1)), return_exceptions=True)
    await asyncio.sleep(0)
    may_begin.set()
    found = await answers

    assert [isinstance(one, RequestError) for one in found] == [False] * WAITING_MAX + [True]
    assert matched(await aligner.answer(b"[[0], [0]]")) == 1
