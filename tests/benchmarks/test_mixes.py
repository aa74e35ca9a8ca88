"""The benchmark with etcd's Go client.

A *mix* is a workload of several kinds of calls. The systems take *turns*, which are short runs that are compared in
pairs. `production` runs three members with TLS and users, called a *site*.
"""

import json
import random
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks.mixes.__main__ import PAIRS, main
from benchmarks.mixes.report import cells_of, lines, ratio_text
from benchmarks.mixes.rig import MIXES, Turn, built_program, running_load
from raftkv.pb import paths
from tests.needs import needs
from tests.rigs.production import production

LONG_TIMEOUT_FLAGS = ("--heartbeat-interval=300", "--election-timeout=3000")

ROOT = Path(__file__).parents[2]


def turns(*rates, error=""):
    return [Turn(per_s=rate, p99_ms=1.0, cpu_us=0.0, errors=int(bool(error)), first_error=error) for rate in rates]


def test_a_ratio_of_a_mix_is_the_geometric_mean_of_paired_turns():
    ours, theirs = cells_of("get", 1, {"raftkv": turns(40, 30, 400), "etcd": turns(10, 60, 100)})

    assert (ours["per_s"], theirs["per_s"]) == (40, 60)
    assert (ours["ratios"], theirs["ratios"]) == ({"per_s": pytest.approx(2), "p99_ms": 1, "cpu_us": None}, {})


def test_the_default_pairs_leave_an_error_of_two_percent_on_a_host_whose_speed_drifts():
    rng = random.Random(1)
    speeds = [rng.uniform(1000, 3000) for _ in range(PAIRS)]
    ours = turns(*(1.1 * speed * rng.lognormvariate(0, 0.12) for speed in speeds))

    cell, _ = cells_of("get", 1, {"raftkv": ours, "release": turns(*speeds)})

    assert cell["ratios"]["per_s"] == pytest.approx(1.1, abs=2 * cell["standard_errors"]["per_s"])
    assert ratio_text([cell], "per_s").endswith(" ±0.02")
    assert ratio_text([cell] * 4, "per_s").endswith(" ±0.01")


def test_the_mean_of_the_mixes_is_geometric_and_includes_the_random_ones():
    rates = {"get": 8, "put": 2, "random-range": 4, "random-txn": 0.25}

    cells = [cells_of(mix, 1, {"raftkv": turns(rate), "etcd": turns(1)})[0] for mix, rate in rates.items()]

    assert ratio_text(cells, "per_s") == "2.00"


@pytest.mark.parametrize("flag", ["--column=python", f"--python={sys.executable}"], ids=["column", "interpreter"])
def test_the_column_of_another_python_needs_both_flags(flag):
    assert "need each other" in CliRunner().invoke(main, [flag]).output


def test_the_report_of_the_mixes_shows_an_error_of_a_single_turn():
    cells = cells_of("put", 1, {"raftkv": turns(5, 5) + turns(0, error="no leader"), "etcd": turns(5, 5, 5)})

    assert "ERRORS in put: 1; the first: no leader" in lines(cells)


def test_the_mixes_refuse_more_callers_than_they_have_keys_for():
    assert "201 is not in the range 1 to 200" in CliRunner().invoke(main, ["--callers=1,201"]).output


@pytest.mark.before_release
@needs("go")
def test_the_go_client_gets_right_answers_in_every_mix_and_notices_missing_keys():
    readers = ("get", "update", "list-5", "random-range", "random-txn")
    with built_program() as program, production(flags=LONG_TIMEOUT_FLAGS) as site, running_load(program, site) as load:
        right = {mix: load.run_turn(mix, 64, 0.5 if "random" in mix else 0.05, seed=1) for mix in MIXES}
        with site.caller() as caller:
            caller.call(paths.DELETE_RANGE, key=b"shop/", range_end=b"shop0")
        wrong = {mix: load.run_turn(mix, 64, 0.01, seed=2) for mix in readers}

    assert {mix: turn.first_error for mix, turn in right.items() if turn.errors or not turn.per_s} == {}
    assert [mix for mix, turn in wrong.items() if turn.errors < 32] == []


@pytest.mark.before_release
@needs("go", "etcd", "git")
def test_etcd_and_the_last_release_give_the_answers_that_the_mixes_expect():
    flags = ["--json", "--column=release", "--column=etcd", "--callers=16", "--seconds=0.15", "--pairs=1", "--seed=1"]

    output = subprocess.check_output([sys.executable, "-m", "benchmarks.mixes", *flags], cwd=ROOT)

    assert [cell["first_error"] for cell in json.loads(output)["cells"]] == [""] * 2 * len(MIXES)
