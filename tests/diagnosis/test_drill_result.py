"""Reading the result of a drill from its key, which any client may have written.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

from __future__ import annotations

import json
from typing import Any

import pytest

from raftkv.diagnosis.drill_result import DrillResult, parse_result


def test_a_drill_result_is_equal_after_encoding_and_decoding() -> None:
    result = DrillResult(
        at=2.5, passed=True, passed_at=2.5, outage_s=0.5, summary="no write for 80 ms", picture={"a": 1}
    )

    assert parse_result(result.to_bytes()) == result


@pytest.mark.parametrize("summary", ["\ud800", "\x1b[2J", "a\nb"])
def test_the_summary_of_a_drill_is_one_printable_line(summary: str) -> None:
    found = parse_result(json.dumps({"at": 1, "summary": summary}).encode())

    assert found is not None
    assert found.summary.isprintable()


@pytest.mark.long
@pytest.mark.parametrize("at", [10**400, float("nan"), float("inf"), -1, True, "1", None])
def test_a_drill_result_without_a_time_is_ignored(at: Any) -> None:
    assert parse_result(json.dumps({"at": at}).encode()) is None


def test_invalid_fields_of_a_drill_result_are_ignored() -> None:
    found = parse_result(b'{"at": 1, "summary": [1], "picture": 2, "outage_s": 1e999, "passed": "yes"}')

    assert found == DrillResult(at=1.0, passed=False)
