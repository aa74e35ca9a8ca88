"""The comparison with the last release, with invented results.

A *figure* is one measured number, a *pair* is one run of each build, and a *mix* is a workload of several kinds of
calls.
"""

import random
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
        ("ms", [13, 26, 40], [10, 20, 30], "WORSE"),
        ("ms", [10, 20, 30], [13, 26, 40], "better"),
        ("ms", [101, 199, 303], [100, 200, 300], "same"),
        ("ms", [11, 20, 20], [10, 12, 11], "undecided"),
        ("ms", [20], [10], "undecided"),
        (TITLES["per_s"], [10, 20, 30], [13, 26, 40], "WORSE"),
        (TITLES["per_s"], [0, 0], [13, 26], "WORSE"),
        (TITLES["per_s"], [20, 0, 21], [20, 20, 20], "undecided"),
        ("syncs", [0, 0], [0, 0], "same"),
        (TITLES["errors"], [3, 9], [1, 2], "WORSE"),
        ("failed calls", [1], [0], "WORSE"),
        ("failed calls", [0], [0], "same"),
        ("calls in flight", [3, 0, 4], [0, 0, 0], "undecided"),
        ("ms", [], [], "MISSING"),
    ],
)
def test_the_verdict_on_a_figure_follows_from_its_pairs(title, ours, theirs, verdict):
    assert compare.Figure(title, list(zip(ours, theirs, strict=True))).verdict == verdict


def test_a_very_wide_interval_fits_into_its_column():
    assert str(compare.Figure("ms", [(28, 203), (331, 106)]).ratio) == "0.66 ±1.02 (0.00-inf)"


def invent_outages(monkeypatch, outage_ms):
    def run(_command, _limit_s, environment):
        rounds = [{"fault": "kill", "outage_ms": outage_ms("release" if environment else "build")}]
        return {"rounds": rounds, "status": 0, "took_s": 1, "versions": {"raftkv": "1"}}

    monkeypatch.setattr(compare, "run", run)
    monkeypatch.setattr(compare, "note", lambda _: None)


def noisy_figures(monkeypatch, slowdown, noise, trials=300):
    rng = random.Random(1)
    invent_outages(monkeypatch, lambda side: (slowdown if side == "build" else 1) * rng.lognormvariate(3, noise))
    return [compare.measure("outages", {"PYTHONPATH": "release"}, None, is_short=False)[0][0] for _ in range(trials)]


@pytest.mark.long
@pytest.mark.parametrize("noise", [0.05, 0.1, 0.15])
def test_a_slowdown_of_30_percent_is_named_in_nine_of_ten_trials(monkeypatch, noise):
    verdicts = [figure.verdict for figure in noisy_figures(monkeypatch, 1.3, noise)]

    assert verdicts.count("WORSE") >= 0.9 * len(verdicts)


@pytest.mark.long
def test_equal_builds_are_rarely_called_worse(monkeypatch):
    verdicts = [figure.verdict for figure in noisy_figures(monkeypatch, 1.0, 0.15)]

    assert verdicts.count("WORSE") <= 0.05 * len(verdicts)


@pytest.mark.long
def test_a_slowdown_within_much_noise_stays_undecided_after_all_pairs(monkeypatch):
    figures = noisy_figures(monkeypatch, 1.3, 1.0, trials=100)
    undecided = [figure for figure in figures if figure.verdict == "undecided"]

    assert len(undecided) >= 80
    assert {len(figure.pairs) for figure in undecided} == {compare.PAIRS_MAX}
    assert compare.report(undecided[:1], []).lines[-2] == "Undecided, so these might be worse:"


def test_a_figure_for_which_one_side_has_no_sample_is_missing(monkeypatch):
    invent_outages(monkeypatch, {"build": None, "release": 20}.get)

    (figure,), failures = compare.measure("outages", {"PYTHONPATH": "release"}, 1, is_short=True)

    assert (figure.verdict, failures) == ("MISSING", ["outages, run 1 of raftkv: kill -9: ms has no value"])


def test_the_report_ends_with_worse_rows_and_failed_runs(monkeypatch):
    outages_ms = {"build": [90, 81, 80], "release": [20, 20]}

    def outage_ms(side):
        if not outages_ms[side]:
            raise NoResult("crashed")
        return outages_ms[side].pop()

    invent_outages(monkeypatch, outage_ms)

    result = compare.report(*compare.measure("outages", {"PYTHONPATH": "release"}, 3, is_short=True))

    assert not result.is_good
    assert [" ".join(line.split()) for line in result.lines[-2:]] == [
        "outages: kill -9: ms 81 (80-81) 20 4.02 ±0.02 (3.30-4.90) WORSE",
        "FAILED outages, run 3 of release: crashed",
    ]


def test_a_fleet_that_is_not_served_in_time_or_loses_leases_is_worse(monkeypatch):
    well = {
        "scenario": "rolling",
        "served_s": 0.5,
        "real_served_s": 0.5,
        "write_s": 0.1,
        "lost_leases": 0,
        "needless_elections": 0,
        "cpu_s": 9,
    }
    cells = [well | {"system": "raftkv", "served_s": None, "lost_leases": 4}, well | {"system": "release"}]
    result = {"cells": cells, "limit_s": 30, "status": 0, "took_s": 1, "versions": {"raftkv": "1"}}
    monkeypatch.setattr(compare, "run", lambda *_: result)

    figures, _ = compare.measure("fleet", {}, 2, is_short=True)

    worse = [figure.title for figure in figures if figure.verdict == "WORSE"]
    assert worse == ["fleet: rolling: served after, s", "fleet: rolling: lost leases"]


def test_a_mix_with_a_lower_rate_is_worse_and_one_with_less_cpu_time_is_better(monkeypatch):
    sides = {"raftkv": 100, "release": 200, "etcd": 1}
    turns = {side: [{"per_s": n * speed, "cpu_us": n / speed} for speed in (1, 5, 3)] for side, n in sides.items()}
    cells = [{"mix": "put", "callers": 64, "system": side, "turns": own} for side, own in turns.items()]
    result = {"cells": cells, "status": 0, "took_s": 1, "versions": {"raftkv": "1"}}
    monkeypatch.setattr(compare, "run", lambda *_: result)

    figures, _ = compare.measure("mixes", {}, None, is_short=False)

    assert [len(figure.pairs) for figure in figures] == [3, 3]
    assert {figure.title: figure.verdict for figure in figures} == {
        "mixes: put x 64: operations per second": "WORSE",
        "mixes: put x 64: members' CPU time, µs": "better",
    }


@pytest.mark.long
def test_todays_benchmarks_can_be_imported_with_the_last_release():
    names = "hiccups.play failover.__main__ soak.__main__ ordinary.steady ordinary.workers ordinary.counted_node"
    names += " job_queue work.__main__"
    program = "".join(f"import benchmarks.{name}; " for name in names.split()) + "import raftkv; print(raftkv.__file__)"

    with release_environment() as environment:
        found = subprocess.check_output([sys.executable, "-c", program], env=environment, cwd=ROOT, text=True)

    assert "/raftkv-release-" in found
