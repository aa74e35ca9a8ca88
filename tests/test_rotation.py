"""The division of the long tests between CI and `make test-release`.

CI runs only a share of the cases that are marked `rotated`, and the commit decides which.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.rotation import NEW_SEEDS, chosen, new_seed

SEEDS = [f"test_a.py::test_seeds[{seed}]" for seed in range(18)]
FEW = ["test_a.py::test_single", "test_a.py::test_pair[0]", "test_a.py::test_pair[1]"]
MARKED = """
import pytest

@pytest.mark.parametrize("release", [*(pytest.param(old, marks=pytest.mark.rotated) for old in range(8)), "newest"])
@pytest.mark.long
def test_releases(release): ...

@pytest.mark.rotated
def test_single(): ...

@pytest.mark.before_release
def test_soak(): ...
"""


def test_a_commit_chooses_a_sixth_of_the_cases_of_each_function_and_at_least_one():
    functions = Counter(case.partition("[")[0] for case in chosen(SEEDS + FEW, "commit"))

    assert functions == {"test_a.py::test_seeds": 3, "test_a.py::test_single": 1, "test_a.py::test_pair": 1}


def test_beside_a_case_that_always_runs_a_rotated_one_runs_for_a_sixth_of_the_commits():
    runs = [chosen(["test_a.py::test_b[old]"], str(commit), ["test_a.py::test_b[new]"]) for commit in range(600)]

    assert 70 < sum(map(len, runs)) < 130


def test_new_seeds_differ_between_commits_and_the_variable_repeats_them(monkeypatch):
    seeds = []
    for commit in "one", "other", "one":
        monkeypatch.setenv("ROTATION", commit)
        seeds.append(new_seed("tier 1"))

    assert seeds[0] == seeds[2] != seeds[1]
    assert seeds[0] != new_seed("tier 2")
    assert all(seed in NEW_SEEDS for seed in seeds)


def test_the_choice_depends_neither_on_the_order_nor_on_other_functions():
    assert chosen(reversed(SEEDS), "commit") == chosen(FEW + SEEDS, "commit") - set(FEW)


def test_a_series_of_commits_chooses_every_case():
    assert set().union(*(chosen(SEEDS + FEW, str(commit)) for commit in range(60))) == set(SEEDS + FEW)


@pytest.mark.long
def test_ci_selects_the_cases_of_the_commit_in_the_variable_and_all_unmarked_cases(tmp_path):
    (tmp_path / "test_a.py").write_text(MARKED)
    command = [sys.executable, "-m", "pytest", "-p", "tests.rotation", "--co", "-qm", "long and not before_release"]
    environment = {"ROTATION": "1234", "PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_ADDOPTS": ""}

    listed = subprocess.check_output(command, cwd=tmp_path, env=os.environ | environment, text=True)

    old = chosen([f"test_a.py::test_releases[{old}]" for old in range(8)], "1234")
    always = {"test_a.py::test_releases[newest]", "test_a.py::test_single"}
    assert set(listed.partition("\n\n")[0].splitlines()) == old | always
