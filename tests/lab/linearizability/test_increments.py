"""The checker's model of counters."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.lab.linearizability.history import UNKNOWN, Operation
from raftkv.lab.linearizability.judge import Judgement, check


@pytest.mark.parametrize(
    ("steps", "is_valid"),
    [
        pytest.param([(1, 1), (-2, None), (-1, 0), (1, 1)], True, id="in order"),
        pytest.param([(1, ...), (1, 1), (1, 3)], True, id="unknown, applied late"),
        pytest.param([(1, ...), (1, 3)], False, id="unknown, applied twice"),
        pytest.param([(1, 1), (1, 1)], False, id="lost"),
        pytest.param([(1, 2), (1, 1)], False, id="reordered"),
        pytest.param([(1, 1), (-1, None)], False, id="wrongly refused"),
        pytest.param([(-1, -1)], False, id="below least"),
    ],
)
def test_verdict_on_consecutive_increments(steps: list[tuple[int, Any]], is_valid: bool) -> None:
    history = []
    for at, (by, number) in enumerate(steps, 1):
        returned, result = (UNKNOWN, None) if number is ... else (at + 0.5, {"number": number})
        history.append(Operation(at, f"c{at}", at, returned, "increment", {"key": "n", "by": by, "least": 0}, result))

    assert check(history).judgement is (Judgement.LINEARIZABLE if is_valid else Judgement.VIOLATION)


@pytest.mark.parametrize(("revision", "is_valid"), [(4, True), (5, False)])
def test_an_increment_accounts_for_one_revision(revision: int, is_valid: bool) -> None:
    history = [
        Operation(1, "c", 1, 1.5, "put", {"key": "k", "value": "a"}, {"revision": 2}),
        Operation(2, "c", 2, 2.5, "increment", {"key": "n", "by": 1}, {"number": 1}),
        Operation(3, "c", 3, 3.5, "put", {"key": "k", "value": "b"}, {"revision": revision}),
    ]

    assert check(history, sole_writer=True).ok is is_valid
