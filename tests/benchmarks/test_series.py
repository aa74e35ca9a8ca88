"""One series of runs for the manual and for the comparison, with invented results."""

import json

import pytest

from benchmarks import compare
from benchmarks.figures import __main__ as figures
from benchmarks.figures import parts, series, tables
from benchmarks.hiccups.rows import ROWS
from tests.benchmarks.test_figures import SETTING

RELEASE = {"PYTHONPATH": "release"}


class Host:
    """Runs the part `steady`, in which the build takes 2 ms, the release 1 ms, and etcd 9 ms."""

    def __init__(self, directory):
        self.directory = directory
        self.runs, self.errors, self.status = [], {}, 0

    def run(self, command, _limit_s, environment):
        has_etcd = "--against=etcd" in command
        self.runs.append(("release" if environment else "build") + "+etcd" * has_etcd)
        if len(self.runs) in self.errors:
            raise self.errors[len(self.runs)]
        times_ms = {"raftkv": 1 if environment else 2} | ({"etcd": 9} if has_etcd else {})
        rows = {f"200: {system}": dict.fromkeys(tables.STEADY, ms) for system, ms in times_ms.items()}
        return SETTING | {"rows": rows, "status": self.status, "took_s": 1}

    def figures(self, repeats):
        resumed = series.Series(self.directory, RELEASE)
        return figures.measure(["steady"], self.directory, 600, repeats, is_quick=False, series=resumed)

    def compare(self, pairs):
        return compare.measure("steady", series.Series(self.directory, RELEASE), pairs, is_short=False)


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = Host(tmp_path)
    monkeypatch.setattr(series, "run", host.run)
    monkeypatch.setattr(figures, "setting_of", lambda _: SETTING)
    return host


def test_the_comparison_measures_only_the_pairs_that_the_manual_has_not(host):
    host.figures(5)
    host.runs.clear()

    found, failures = host.compare(6)

    assert (host.runs, failures) == (["release", "build"], [])
    assert [figure.pairs for figure in found] == [[(2, 1)] * 6] * len(tables.STEADY)


def test_an_interrupted_series_repeats_only_its_unfinished_pair(host):
    host.errors[4] = KeyboardInterrupt()
    with pytest.raises(KeyboardInterrupt):
        host.figures(3)

    assert host.figures(3) == {}
    assert host.runs[4:] == ["release", "build+etcd", "build+etcd", "release"]
    assert len(json.loads((host.directory / "steady.json").read_text())) == 3


def test_a_crashed_run_is_reported_and_measured_again_by_the_next_command(host):
    host.errors[2] = parts.NoResult("crashed")

    assert host.compare(1)[1] == ["steady, run 1 of release: crashed"]
    assert host.compare(1)[1] == []


def test_resuming_does_not_hide_a_failed_check(host):
    host.status = 1
    host.figures(1)
    host.status = 0

    assert host.figures(1).keys() == {"steady"}
    assert host.compare(1)[1] == ["steady, run 1 of raftkv: a check of the benchmark has failed"]


def test_a_crash_of_the_release_does_not_hide_a_failed_check(host):
    host.status, host.errors[2] = 1, parts.NoResult("crashed")
    host.figures(1)
    host.status = 0

    assert "steady, run 1 of raftkv: a check of the benchmark has failed" in host.compare(1)[1]


@pytest.mark.parametrize(
    ("file", "is_same"),
    [("raftkv/node.py", False), ("a.lock", False), ("cluster/systemd/raftkv.env", False), ("README.md", True)],
)
def test_only_a_change_of_the_measured_code_begins_a_new_series(tmp_path, file, is_same):
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text("old")
    before = series.series_name(tmp_path, SETTING)

    (tmp_path / file).write_text("new")

    assert (series.series_name(tmp_path, SETTING) == before) == is_same


def test_a_series_has_every_row_of_the_full_comparison_once():
    for name, part in compare.PARTS.items():
        words = part.command(is_short=False).split() + [f"--row={row}" for row in ROWS if name == "hiccups"]
        rows = [word for word in words if word.startswith(("--row", "--fault", "--scenario", "--many"))]

        assert all(" ".join(part.series_commands(1)).split().count(row) == 1 for row in rows), name


def test_the_release_runs_in_every_shared_part():
    for part in compare.PARTS.values():
        for name in part.shared:
            assert ("--column=release" in parts.PARTS[name].common) == part.has_columns
            assert (name in parts.PAIRED_PARTS) != part.has_columns
