"""The division of the long tests between CI and `make test-release`."""

from __future__ import annotations

from tests.before_release import outside_sample


def test_ci_keeps_a_case_of_each_sampled_test_and_all_cases_of_other_tests():
    seeds = [f"tests/history/test_a.py::test_seeds[{seed}]" for seed in range(5)]
    others = ["tests/history/test_a.py::test_single", "tests/test_b.py::test_b[1]", "tests/test_b.py::test_b[2]"]

    assert outside_sample(seeds + others) == set(seeds[1:4])
