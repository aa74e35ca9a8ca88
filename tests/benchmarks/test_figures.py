"""`make figures`, with invented results.

That command measures the manual's tables and charts. A *part* is one group of measurements, a *mix* is a workload of
several kinds of calls, and a *turn* is one short run of one system.
"""

import importlib
import json
import re

import pytest
from click.testing import CliRunner

from benchmarks import compare
from benchmarks.figures import __main__ as figures
from benchmarks.figures import pages, parts, tables
from benchmarks.harness.plots import COLOURS
from benchmarks.mixes.report import cells_of
from tests.benchmarks.test_mixes import turns

SETTING = {
    "machine": {"cpu": "Abacus(R) Processor", "cores": 2, "python": "3.11.1"},
    "versions": {"raftkv": "0.5.0.post2026+gabc1234", "etcd": "3.5.30"},
}
ABOUT = SETTING | {"command": "python -m benchmarks.throughput --against=etcd", "status": 0}


def written(directory, results, source=figures.ROOT):
    return [page.read_text() for page in pages.write(results, source, directory)]


def test_the_manual_has_one_place_for_each_table_and_shows_each_part():
    names = [name for page in pages.PAGES for name in pages.MARKED.findall((figures.ROOT / page).read_text())]

    assert sorted(names) == sorted(pages.BLOCKS)
    assert {part for block in pages.BLOCKS.values() for part in block.parts} == set(parts.PARTS)


@pytest.mark.parametrize(("words", "limit_s"), [("", 5400), ("sustained --minutes=2", 120)])
def test_measuring_has_a_time_limit(tmp_path, monkeypatch, words, limit_s):
    limits_s = []
    monkeypatch.setattr(figures, "RESULTS", tmp_path)
    monkeypatch.setattr(figures, "measure", lambda _names, _results, given_s, *_, **__: limits_s.append(given_s))
    monkeypatch.setattr(figures.signal, "signal", lambda *_: None)

    CliRunner().invoke(figures.main, words, catch_exceptions=False)

    assert limits_s == [limit_s]


def test_all_parts_are_planned_within_90_minutes():
    assert sum(parts.PARTS[name].seconds for name, _ in parts.order_of_runs(list(parts.PARTS), None)) < 5400


def test_the_page_of_the_benchmarks_has_no_table_that_is_written_by_hand():
    assert "|---" not in pages.MARKED.sub("", (figures.ROOT / "docs/benchmarks.md").read_text())


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    sorted(
        {part.command(is_quick=is_small) for part in parts.PARTS.values() for is_small in (False, True)}
        | {part.command(is_short=is_small) for part in compare.PARTS.values() for is_small in (False, True)}
    ),
)
def test_the_benchmark_of_a_part_accepts_its_arguments(command):
    program, *words = *command.split(), "--json"
    module = importlib.import_module(program)
    if hasattr(module, "__path__"):
        module = importlib.import_module(f"{program}.__main__")

    assert module.parse(words).json if "fires" in words else module.main.make_context(program, words).params["as_json"]


def calls(*rates):
    def row(system, rate):
        return {"operation": "put", "generator": "client", "size": "9", "system": system, "per_s": {"median": rate}}

    return {"throughput": [ABOUT | {"rows": [row("raftkv", rate), row("etcd", 4000.0)]} for rate in rates]}


def test_the_table_of_mixes_has_ratios_to_etcd_and_no_rate_of_a_turn_with_errors(tmp_path):
    cells = cells_of("get", 64, {"raftkv": turns(800), "release": turns(50), "etcd": turns(100)})
    cells += cells_of("put", 64, {"raftkv": turns(200), "release": turns(50), "etcd": turns(100, error="late")})

    _, page = written(tmp_path, {"mixes": [ABOUT | {"release": "abc", "cells": cells}]})

    assert "| 64 callers: get | 800 | 100 | 8.00 | - |\n" in page
    assert "| 64 callers: put | 200 | errors |" in page
    assert "of all mixes** | - | - | 4.00 | - |\n" in page


def test_one_row_compares_the_interpreters_and_names_both(tmp_path):
    cells = cells_of("get", 64, {"raftkv": turns(110, 130), "python": turns(100, 100)})

    _, page = written(tmp_path, {"interpreters": [ABOUT | {"other_python": "3.9.2", "cells": cells}]})

    assert "| Python 3.11.1, divided by 3.9.2 | 1.20 ±0.10 | - |\n" in page


def mixes(**rates):
    cells = []
    for mix, ours in rates.items():
        cells += cells_of(mix, 64, {"raftkv": ours, "release": turns(10), "etcd": turns(100)})
    return ABOUT | {"command": "mixes --column=release", "release": "abc", "cells": cells}


def labels(directory):
    """The attributes of each text in the chart of the mixes."""
    chart = (directory / "docs/mix-ratios.svg").read_text()
    return {text: attributes for attributes, text in re.findall(r"<text ([^>]*)>([^<]*)", chart)}


def test_the_readmes_chart_shows_the_median_of_each_mix_in_the_colour_of_the_faster_system(tmp_path):
    runs = [mixes(get=turns(get), put=turns(put)) for get, put in ((90, 50), (150, 130), (400, 60))]

    readme, _ = written(tmp_path, {"mixes": runs})

    assert COLOURS["raftkv"] in labels(tmp_path)["1.50"]
    assert COLOURS["etcd"] in labels(tmp_path)["0.60"]
    assert "](docs/mix-ratios.svg)\n\n<sub>Median (min-max) of 3 runs: raftkv at abc1234" in readme


@pytest.mark.parametrize("failed", [turns(150, error="late"), turns(0)], ids=["error", "no answer"])
def test_the_chart_shows_no_ratio_for_a_mix_with_a_failed_run(tmp_path, failed):
    written(tmp_path, {"mixes": [mixes(get=get) for get in (turns(150), turns(150), failed)]})

    assert labels(tmp_path).keys() & {"errors", "1.50"} == {"errors"}


def steady(round_trip_ms=0):
    """Each figure is a tenth of its rate."""
    rows = {f"{rate}: {one}": dict.fromkeys(tables.STEADY, rate / 10) for rate in (200, 1000) for one in tables.SYSTEMS}
    return ABOUT | {"round_trip_ms": round_trip_ms, "rows": rows}


def test_a_rate_that_can_saturate_the_host_counts_only_with_its_cpu_time(tmp_path):
    _, page = written(tmp_path, {"steady": [steady()]})
    compared = dict(compare.PARTS["steady"].read(steady()))

    assert "| 0 ms apart: get, p50 in ms | 20 | 20 |" in page
    assert re.findall(r"\| (.*) \| 100 \| 100 \|", page) == ["0 ms apart: 1,000 requests a second"]
    assert compared["200 a second: get, p50 in ms"] == 20
    assert [title for title in compared if title.startswith("1000")] == ["1000 a second: members, % of a core"]


def test_a_table_names_its_missing_parts(tmp_path):
    _, page = written(tmp_path, {"zones": [steady(20)]})

    assert "`steady` was not measured" in page
    assert "`zones` was not measured" not in page


def test_only_the_parts_that_share_a_table_take_turns():
    order = parts.order_of_runs(["jobs", "steady", "zones"], 2)

    assert order == [("jobs", 1), ("jobs", 2), ("steady", 1), ("zones", 1), ("steady", 2), ("zones", 2)]


def test_each_part_has_its_own_number_of_runs_by_default():
    order = parts.order_of_runs(["jobs", "sustained"], None)

    assert order == [("jobs", 1), ("jobs", 2), ("jobs", 3), ("sustained", 1)]


def test_the_table_of_a_service_marks_the_times_that_were_still_growing(tmp_path):
    rounds = {
        "raftkv": {"host-cut": [{"none_s": 2.5, "two_s": 0, "instances": 1}]},
        "etcd": {"host-cut": [{"none_s": 0, "two_s": 10.7, "instances": 2}]},
    }

    _, page = written(tmp_path, {"service": [ABOUT | {"rounds": rounds}]})

    assert "| the host is cut off | 2.50 | 0 | 0 | 10.7+ |" in page


def test_the_table_of_memory_has_a_gap_for_a_system_that_has_not_recovered(tmp_path):
    run = {"peak_mib": 120, "ended_members": 0, "lost_locks": 1, "refused": 7}

    _, page = written(tmp_path, {"memory": [ABOUT | {"runs": {"large-range": {"raftkv": run}}}]})

    assert "| a range of all data | 120 / - | 0 / - | 1 / - | 7 / - |" in page


def blocks(root):
    return {marked[1]: marked[0] for page in pages.PAGES for marked in pages.MARKED.finditer((root / page).read_text())}


@pytest.mark.parametrize(
    ("words", "changed"),
    [("mixes steady zones near-zones", {"mixes", "mix-ratios", "latency", "cpu-time"}), ("--render", {"throughput"})],
)
def test_saved_results_of_other_parts_are_written_only_on_request(tmp_path, monkeypatch, words, changed):
    (results := tmp_path / "figures-quick").mkdir()
    (results / "throughput.json").write_text(json.dumps(calls(1.0)["throughput"]))
    result = json.loads(json.dumps(steady() | mixes(get=turns(150)), default=str))
    monkeypatch.setattr(figures, "RESULTS", tmp_path)
    monkeypatch.setattr(figures, "run", lambda *_: result)
    monkeypatch.setattr(figures, "setting_of", lambda _: SETTING)
    monkeypatch.setattr(figures, "check_host", lambda _: None)
    monkeypatch.setattr(figures.signal, "signal", lambda *_: None)

    assert CliRunner().invoke(figures.main, f"--quick {words}", catch_exceptions=False).exit_code == 0
    assert {name for name, _ in blocks(results).items() - blocks(figures.ROOT).items()} == changed


def test_runs_replace_only_their_table_with_their_spread_commit_and_host(tmp_path):
    first = written(tmp_path, calls(1000.0, 1000.0, 1000.0))

    second = written(tmp_path, calls(8000.0, 1000.0, 2000.0), tmp_path)

    assert second[0] == (figures.ROOT / "README.md").read_text()
    row = "| 2,000 (1,000-8,000) | 4,000 | 0.50 (0.25-2.00) |"
    assert first[1] != second[1] == first[1].replace("| 1,000 | 4,000 | 0.25 |", row)
    assert "of 3 runs: raftkv at abc1234, etcd 3.5.30, Python 3.11.1; 2 cores, Abacus." in second[1]


def test_the_harm_and_the_failure_of_single_runs_are_shown(tmp_path):
    case = {"fault": "clone", "at": "leader", "system": "etcd"}
    well = case | {
        "share": 1.0,
        "patient_share": 1.0,
        "go_failed": 0.0,
        "leases_lost": 0,
        "expired_early": 0,
        "has_healed": True,
    }
    rows = [well, well, well | {"share": 0.5, "leases_lost": 3, "has_healed": False}, case | {"failure": "status 1"}]

    _, page = written(tmp_path, {"lasting": [ABOUT | {"lasting": [row], "status": "failure" in row} for row in rows]})

    assert "a clone runs: etcd | 1.00 (0.50-1.00); round failed | 1.00 | 0.00 | 0 (0-3) | 0 | no; yes |" in page
    assert "`lasting` failed a check in 1 of 4 runs." in page


def test_the_table_of_the_sustained_load_names_the_checks_that_raftkv_has_failed(tmp_path):
    good = ABOUT | {"medians": {"put": {}}, "plan": {"wait_s": 15}}
    loads = [{"system": "raftkv", "complaints": ["lost leases: 1"]}, {"system": "etcd", "complaints": ["elections: 2"]}]

    _, page = written(tmp_path, {"sustained": [good, good | {"status": 1, "runs": loads}]})

    assert "`sustained` failed a check in 1 of 2 runs: lost leases: 1.</sub>" in page


def test_the_headline_shows_a_fleet_that_was_not_served_within_the_limit(tmp_path):
    well = dict.fromkeys(tables.FLEET, 0) | {"scenario": "failover", "title": "9 clients"}
    cells = [well | {"system": "raftkv", "served_s": None}, well | {"system": "etcd", "served_s": 1.5}]
    cells.append(well | {"system": "release"})

    readme, page = written(tmp_path, {"fleet": [ABOUT | {"limit_s": 30.0, "cells": cells}]})

    assert "have seen the next put | over 30 | 1.50 |" in readme
    assert "| 9 clients: raftkv | over 30 | 0 |" in page
    assert re.findall(r"\| 9 clients: (.*?) \|", page) == ["raftkv", "etcd"]


@pytest.mark.long
def test_the_totals_of_the_hiccups_count_only_etcds_clients(tmp_path):
    errors = {"failed": {"go put, all: no": 2, "asyncio put, all: no": 1}, "ended": {}}
    cells = [
        {"row": "restart", "system": "raftkv", "failure": "exit status 1"},
        {"row": "restart", "system": "etcd", "failed": 3, "ended": 0, "errors": errors},
    ]

    _, page = written(tmp_path, {"hiccups": [ABOUT | {"release": "abc", "cells": cells}]})

    assert "| rolling restart | round failed | 3 / 0 |" in page
    assert "failed calls of etcd's clients** | round failed | 2 |" in page


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "limit_s", "failure", "saved"),
    [
        ("""print('{"rate": 2}')""", 60, "None", [2, 2]),
        ("""print('{"rate": 2}'); exit(1)""", 60, "exit status 1, see", [2, 2]),
        ("exit(3)", 60, "exit status 3, without a result", [1]),
        ("import time; time.sleep(60)", 0.1, "stopped after", [1]),
    ],
    ids=["good", "bad", "crash", "hang"],
)
def test_only_a_new_result_replaces_the_saved_one(tmp_path, monkeypatch, program, limit_s, failure, saved):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(parts, "STOP_S", 0.1)
    (tmp_path / "part.py").write_text(program)
    (path := tmp_path / "jobs.json").write_text('[{"rate": 1}]')
    monkeypatch.setattr(figures, "setting_of", lambda _: SETTING)
    monkeypatch.setattr(figures, "run", lambda *_: parts.run("part", limit_s))

    assert str(figures.measure(["jobs"], tmp_path, 600, 2, is_quick=True).get("jobs")).startswith(failure)
    assert [run["rate"] for run in json.loads(path.read_text())] == saved


def test_each_part_is_reported_after_a_failed_one(tmp_path, monkeypatch):
    monkeypatch.setattr(figures, "setting_of", lambda _: SETTING)

    failures = figures.measure(["jobs", "fires"], tmp_path, 0, 1, is_quick=True)

    assert failures == {"jobs": "no time was left", "fires": "no time was left"}


def test_a_known_failure_is_noted_below_its_table_with_its_limit(tmp_path):
    check = {"limit": "docs/limits.md#when-memory-runs-out"}
    good = ABOUT | {"medians": {"put": {}}, "plan": {"wait_s": 15}}

    _, page = written(tmp_path, {"sustained": [good | {"failed_checks": [check, check]}]})

    assert "Abacus. A check failed at a [known limit](limits.md#when-memory-runs-out).</sub>" in page
