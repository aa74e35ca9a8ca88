"""The comparison with the last release, with invented results."""

import subprocess
import sys

import pytest

from benchmarks import compare
from benchmarks.figures.parts import NoResult
from benchmarks.harness.release import release_environment
from benchmarks.soak.report import TITLES
from tests.versions.releases import ROOT


@pytest.mark.parametrize(
    ("title", "ours", "theirs", "verdict"),
    [
        ("ms", [13, 14], [10, 12], "WORSE"),
        ("ms", [10, 12], [13, 14], "better"),
        ("ms", [11, 20, 20], [10, 12], ""),
        ("ms", [102, 103], [100, 101], ""),
        (TITLES["per_s"], [10, 12], [13, 14], "WORSE"),
        ("failed calls", [1], [0], "WORSE"),
        ("failed calls", [0], [0], ""),
        ("ms", [], [1], "MISSING"),
    ],
)
def test_a_figure_differs_only_beyond_its_spread(title, ours, theirs, verdict):
    assert compare.verdict(title, ours, theirs) == verdict


def test_the_report_ends_with_worse_rows_and_failed_runs(monkeypatch):
    outages_ms = {"build": [90, 80], "release": [20]}

    def run(_command, _limit_s, environment):
        if not (left := outages_ms["release" if environment else "build"]):
            raise NoResult("crashed")
        rounds = [{"fault": "kill", "outage_ms": left.pop()}]
        return {"rounds": rounds, "status": 0, "took_s": 1, "versions": {"raftkv": "1"}}

    monkeypatch.setattr(compare, "run", run)

    result = compare.report(*compare.measure("outages", {"PYTHONPATH": "release"}, 2, is_short=True))

    assert not result.is_good
    assert [" ".join(line.split()) for line in result.lines[-2:]] == [
        "outages: kill -9: ms 85 (80-90) 20 WORSE",
        "FAILED outages, run 2 of release: crashed",
    ]


@pytest.mark.long
def test_todays_benchmarks_can_be_imported_with_the_last_release():
    names = "hiccups.play failover.__main__ soak.__main__ ordinary.steady ordinary.workers ordinary.counted_node"
    program = "".join(f"import benchmarks.{name}; " for name in names.split()) + "import raftkv; print(raftkv.__file__)"

    with release_environment() as environment:
        found = subprocess.check_output([sys.executable, "-c", program], env=environment, cwd=ROOT, text=True)

    assert "/raftkv-release-" in found
