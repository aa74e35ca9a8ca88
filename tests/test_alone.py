"""The mark `alone` keeps other tests away, and tests without it run side by side."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.alone import processors

TESTS = """
import pathlib, time
import pytest

@pytest.mark.parametrize("name", [*"abcde", pytest.param("alone", marks=pytest.mark.alone), *"fghijk"])
def test_logging(name):
    with pathlib.Path("log").open("a", buffering=1) as log:
        print(f"+{name}", file=log)
        time.sleep(0.2)
        print(f"-{name}", file=log)
"""


def test_ordinary_tests_do_not_wait_for_each_other(tmp_path):
    entered = []

    with processors(tmp_path, is_alone=False), processors(tmp_path, is_alone=False):
        entered.append("both")
    with processors(tmp_path, is_alone=True):
        entered.append("alone")

    assert entered == ["both", "alone"]


@pytest.mark.long
def test_a_marked_test_begins_after_the_running_ones_and_ends_before_the_next(tmp_path):
    (tmp_path / "test_a.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.alone", "-n3", "--basetemp=temp", "test_a.py"]

    subprocess.run(command, cwd=tmp_path, env={"PYTHONPATH": str(Path(__file__).parents[1])}, check=True)

    before, rest = (tmp_path / "log").read_text().split("+alone\n")
    assert before.count("+") == before.count("-")
    assert rest.startswith("-alone\n")
