"""Flags of scheduled drills.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

from __future__ import annotations

import pytest

from tests.cli.conftest import Command


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--every", "5s"], '--every: "5s" is not a duration of a minute or more, such as 30d, 2w or 12h'),
        (["--every", "d"], '--every: "d" is not a duration of a minute or more, such as 30d, 2w or 12h'),
        (["--every", "nand"], '--every: "nand" is not a duration of a minute or more, such as 30d, 2w or 12h'),
        (["--window", "2-4"], '--window: "2-4" is not a time window such as 02:00-04:00, or Sat,Sun 02:00-04:00'),
    ],
)
def test_an_invalid_drill_schedule_is_refused_with_the_allowed_values(
    raftkv: Command, arguments: list[str], message: str
) -> None:
    outcome = raftkv("drill", *arguments)

    assert (outcome.code, outcome.out) == (2, b"")
    assert outcome.err.decode() == f"Error: invalid value for {message}\n"


def test_a_drill_window_without_an_interval_is_refused(raftkv: Command) -> None:
    outcome = raftkv("drill", "--window", "02:00-04:00")

    assert (outcome.code, outcome.err) == (2, b"Error: --window requires --every\n")
