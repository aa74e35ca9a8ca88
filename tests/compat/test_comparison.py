"""Reading the reports of test runners, and comparing their results."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.compat.comparison import Comparison, compare, details, read_baseline, table
from tests.compat.differences import EXPECTED, LEFT_OUT
from tests.compat.results import FAILED, PASSED, SKIPPED, Result, Results, of_junit, of_mocha
from tests.compat.suites import SUITES

pytestmark = pytest.mark.long

JUNIT = """<testsuites><testsuite>
<testcase classname="tests.test_kv" name="test_get"/>
<testcase classname="tests.test_kv.TestX" name="test_put"><failure message="assert 1\n  == 2">trace</failure></testcase>
<testcase classname="tests.test_kv" name="test_alarm"/>
<testcase classname="tests.test_kv" name="test_alarm"><error message="failed on teardown"/></testcase>
<testcase classname="tests.test_kv" name="test_auth"><skipped message="no"/></testcase>
</testsuite></testsuites>"""

MOCHA = {
    "passes": [{"fullTitle": "crud gets"}],
    "pending": [{"fullTitle": "watch() later"}],
    "failures": [{"fullTitle": "lease() lives", "err": {"message": "12 UNIMPLEMENTED"}}],
}


def compared(ours: Results, expected: dict[str, str] | None = None) -> Comparison:
    return compare("one", ["a", "b"], ours, expected or {})


def test_a_failed_teardown_in_a_pytest_report_fails_the_test(tmp_path: Path) -> None:
    (tmp_path / "report").write_text(JUNIT)

    assert of_junit(tmp_path / "report") == {
        "test_kv::test_get": Result(PASSED),
        "TestX::test_put": Result(FAILED, "assert 1 == 2"),
        "test_kv::test_alarm": Result(FAILED, "failed on teardown"),
        "test_kv::test_auth": Result(SKIPPED),
    }


def test_a_mocha_report_is_parsed(tmp_path: Path) -> None:
    (tmp_path / "report").write_text(json.dumps(MOCHA))

    assert of_mocha(tmp_path / "report") == {
        "crud gets": Result(PASSED),
        "watch() later": Result(SKIPPED),
        "lease() lives": Result(FAILED, "12 UNIMPLEMENTED"),
    }


def test_a_test_that_passes_on_both_systems_is_no_difference() -> None:
    comparison = compared({"a": Result(PASSED), "b": Result(PASSED), "c": Result(FAILED)})

    assert comparison.is_sound
    assert table([comparison]).endswith("| one | 2 | 2 | none |")


def test_failed_skipped_and_missing_tests_are_differences() -> None:
    assert compared({"a": Result(FAILED, "why"), "b": Result(PASSED)}).unexplained == {"a": "failed: why"}
    assert compared({"a": Result(SKIPPED), "b": Result(PASSED)}).unexplained == {"a": "skipped: "}
    assert compared({"b": Result(PASSED)}).unexplained == {"a": "did not run: "}
    assert "differs without a reason" in details([compared({})])


def test_a_listed_difference_that_no_longer_occurs_fails_the_run() -> None:
    explained = compared({"a": Result(FAILED), "b": Result(PASSED)}, {"a": "bbolt"})
    stale = compared({"a": Result(PASSED), "b": Result(PASSED)}, {"a": "bbolt"})

    assert (explained.is_sound, explained.explained) == (True, {"a": "bbolt"})
    assert "1: bbolt" in table([explained])
    assert (stale.is_sound, stale.stale) == (False, ["a"])


def test_every_listed_difference_is_a_test_that_passes_on_etcd() -> None:
    baseline = read_baseline()

    assert set(LEFT_OUT) == set(EXPECTED) == set(SUITES) == set(baseline)
    for name, expected in EXPECTED.items():
        assert set(expected) <= set(baseline[name]), name
