"""`python -m benchmarks` lists the benchmarks."""

import re
import subprocess
import sys

import pytest

from tests.docs.page import ROOT


@pytest.mark.long
def test_the_package_lists_every_benchmark_of_its_readme():
    shown = subprocess.check_output([sys.executable, "-m", "benchmarks"], cwd=ROOT, text=True)

    documented = re.findall(r"-m benchmarks\.([\w.]+)", (ROOT / "benchmarks/README.md").read_text())
    assert set(re.findall(r"(?m)^  (\S+)  +\S", shown)) == {*documented, "figures"}
