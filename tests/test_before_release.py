"""The division of the long tests between CI and `make test-release`."""

from __future__ import annotations

from tests.before_release import outside_sample


def test_ci_keeps_a_case_of_each_sampled_test_and_all_cases_of_other_tests():
    seeds = [f"tests/storage_faults/test_a.py::test_seeds[{seed}]" for seed in range(5)]
    others = ["tests/storage_faults/test_a.py::test_single", "tests/test_b.py::test_b[1]", "tests/test_b.py::test_b[2]"]

    assert outside_sample(seeds + others) == set(seeds[1:4])


def test_ci_keeps_some_tests_of_each_file_of_scenarios():
    tests = [f"tests/history/test_a.py::test_{name}" for name in ("a[old]", "a[new]", "b", "c", "d", "e")]

    assert outside_sample([*tests, "tests/history/test_b.py::test_only"]) == {tests[0], *tests[2:5]}
