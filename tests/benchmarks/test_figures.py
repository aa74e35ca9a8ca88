"""`make figures`, with invented results."""

import importlib
import json

import pytest

from benchmarks.figures import __main__ as figures
from benchmarks.figures import pages, parts

SETTING = {
    "machine": {"cpu": "Abacus(R) Processor", "cores": 2, "python": "3.11.1"},
    "versions": {"raftkv": "0.5.0.post2026+gabc1234", "etcd": "3.5.30"},
}
ABOUT = SETTING | {"command": "python -m benchmarks.calls --against=etcd", "status": 0}


def written(directory, results, source=figures.ROOT):
    return [page.read_text() for page in pages.write(results, source, directory)]


def test_the_manual_has_one_place_for_each_table_and_shows_each_part():
    names = [name for page in pages.PAGES for name in pages.MARKED.findall((figures.ROOT / page).read_text())]

    assert sorted(names) == sorted(pages.BLOCKS)
    assert {part for block in pages.BLOCKS.values() for part in block.parts} == set(parts.PARTS)


@pytest.mark.parametrize("is_quick", [False, True])
@pytest.mark.parametrize("name", parts.PARTS)
def test_the_benchmark_of_a_part_accepts_its_arguments(name, is_quick):
    program, *words = *parts.PARTS[name].command(is_quick=is_quick).split(), "--json"
    module = importlib.import_module(program)
    if hasattr(module, "__path__"):
        module = importlib.import_module(f"{program}.__main__")

    assert module.parse(words).json if name == "fires" else module.main.make_context(program, words).params["as_json"]


def test_a_result_replaces_only_its_table_and_names_the_commit_and_the_host(tmp_path):
    first = written(tmp_path, {"calls": ABOUT | {"rows": {"count": {"raftkv": 1000.0, "etcd": 4000.0}}}})

    second = written(tmp_path, {"calls": ABOUT | {"rows": {"count": {"raftkv": 2000.0, "etcd": 4000.0}}}}, tmp_path)

    assert second[0] == (figures.ROOT / "README.md").read_text()
    assert first[1] != second[1] == first[1].replace("| 1,000 | 4,000 | 0.25 |", "| 2,000 | 4,000 | 0.50 |")
    assert "raftkv 0.5.0 at abc1234, etcd 3.5.30, Python 3.11.1; 2 cores, Abacus." in second[1]


def test_harm_failed_rounds_and_missing_parts_are_shown(tmp_path):
    well = {"fault": "clone", "rate_before": 9, "share": 1.0, "leases_lost": 0, "expired_early": 0, "has_healed": True}
    rows = [
        well | {"at": "follower", "system": "raftkv", "share": 0.5, "leases_lost": 3, "has_healed": False},
        well | {"at": "follower", "system": "etcd"},
        well | {"at": "leader", "system": "raftkv"},
        {"fault": "clone", "at": "leader", "system": "etcd", "failure": "exit status 1"},
        *({"fault": "far-voter", "system": system, "failure": "exit status 1"} for system in ("raftkv", "etcd")),
    ]

    readme, page = written(tmp_path, {"lasting": ABOUT | {"lasting": rows, "status": 1}})

    assert "| a clone runs | 0.50; leases lost: 3; operator | 1.00 | 1.00 | round failed |" in page
    assert "| 0 of 1 | 1 of 1 |" in readme
    assert "`steady` was not measured" in readme
    assert "`lasting` failed a check" in readme


@pytest.mark.parametrize(
    ("program", "limit_s", "failure", "saved"),
    [
        ("""print('{"rate": 2}')""", 60, "None", 2),
        ("""print('{"rate": 2}'); exit(1)""", 60, "exit status 1, see", 2),
        ("exit(3)", 60, "exit status 3, without a result", 1),
        ("import time; time.sleep(60)", 0.1, "stopped after", 1),
    ],
    ids=["good", "bad", "crash", "hang"],
)
def test_only_a_new_result_replaces_the_saved_one(tmp_path, monkeypatch, program, limit_s, failure, saved):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(parts, "STOP_S", 0.1)
    (tmp_path / "part.py").write_text(program)
    (path := tmp_path / "part.json").write_text('{"rate": 1}')

    assert str(parts.run("part", path, SETTING, limit_s)).startswith(failure)
    assert json.loads(path.read_text())["rate"] == saved


def test_each_part_is_reported_after_a_failed_one(tmp_path, monkeypatch):
    monkeypatch.setattr(figures, "setting_of", lambda _: SETTING)

    failures = figures.measure(["jobs", "fires"], tmp_path, 0, is_quick=True)

    assert failures == {"jobs": "no time was left", "fires": "no time was left"}
