"""The times of test files, and the order of a parallel run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.times.plugin import longest_first, wall_times

BUSY_CHILD = """
import subprocess, sys

def test_busy():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.3: pass"])
"""


def test_the_longest_folder_comes_first_and_keeps_its_order():
    cases = ["tests/a/x.py::one", "tests/b/c/y.py::one", "tests/b/z.py::one[a/b]", "tests/new.py::one"]
    seconds = {"tests/a/x.py": 50, "tests/b/c/y.py": 20, "tests/b/z.py": 40, "tests/a/deselected.py": 90}

    assert longest_first(cases, seconds) == [[1, 2], [0], [3]]


@pytest.mark.long
def test_a_parallel_run_runs_each_test_once_and_saves_the_cpu_time_of_children(tmp_path):
    (tmp_path / "test_busy.py").write_text(BUSY_CHILD)
    for count in range(1, 6):
        (tmp_path / f"test_{count}.py").write_text("".join(f"def test_{one}(): ...\n" for one in range(count)))
    flags = "-p xdist.plugin -p tests.times.plugin -n2 --dist=worksteal --file-times=times.tsv"
    environment = {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment["PATH"] = os.environ["PATH"]

    output = subprocess.check_output([sys.executable, "-m", "pytest", *flags.split()], cwd=tmp_path, env=environment)

    assert b"16 passed" in output
    assert len(wall_times(tmp_path / "times.tsv")) == 6
    (row,) = (line for line in (tmp_path / "times.tsv").read_text().splitlines() if "test_busy" in line)
    assert float(row.split()[1]) >= 0.3


@pytest.mark.long
def test_the_plugins_load_in_the_environments_of_other_clients():
    program = "import sys; sys.modules.update(xdist=None, google=None, click=None); from tests import conftest\n"
    program += "for plugin in conftest.pytest_plugins: __import__(plugin)"

    subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[2], check=True)
