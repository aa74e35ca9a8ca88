"""A known failure of a benchmark is reported, and only a new one makes the exit status 1."""

from __future__ import annotations

import json
from dataclasses import fields, replace

import pytest
from click.testing import CliRunner

from benchmarks import backlog, memory
from benchmarks.harness import runner
from benchmarks.harness.known_failures import KNOWN_FAILURES, Failure, limit_of
from benchmarks.steps import __main__ as steps
from tests.docs.page import ROOT, Page

LOST_LOCK = Failure("all-at-once", "lost_locks", 1)
WELL = replace(memory.Run(*(0 for _ in fields(memory.Run))), is_recovered=True)


@pytest.mark.parametrize("known", KNOWN_FAILURES, ids=lambda known: f"{known.benchmark} {known.case}")
def test_a_known_failure_names_a_section_of_the_limits(known):
    assert known.section in Page(ROOT / "docs/limits.md").anchors


def test_each_known_failure_is_listed_once_and_names_a_load_of_its_benchmark():
    loads = {"memory": memory.LOADS, "backlog": backlog.LOADS}

    assert len({(one.benchmark, one.case, one.figure) for one in KNOWN_FAILURES}) == len(KNOWN_FAILURES)
    assert all(one.case in loads[one.benchmark] for one in KNOWN_FAILURES if one.benchmark != "steps")


@pytest.mark.parametrize(
    ("name", "failures", "is_good", "status"),
    [
        pytest.param("memory", [], True, 0, id="none"),
        pytest.param("memory", [LOST_LOCK], True, 0, id="known"),
        pytest.param("memory", [replace(LOST_LOCK, value=2)], True, 1, id="worse"),
        pytest.param("memory", [LOST_LOCK, replace(LOST_LOCK, case="large-range")], True, 1, id="another load"),
        pytest.param("memory", [LOST_LOCK, replace(LOST_LOCK, figure="ended_members")], True, 1, id="another figure"),
        pytest.param("backlog", [LOST_LOCK], True, 1, id="another benchmark"),
        pytest.param("memory", [LOST_LOCK], False, 1, id="another check"),
    ],
)
def test_every_failure_is_reported_and_only_a_new_one_sets_the_status(
    name, failures, is_good, status, tmp_path, monkeypatch
):
    monkeypatch.setattr(runner, "RESULTS", tmp_path)
    monkeypatch.setattr(runner, "setting_of", lambda _: {})
    command = runner.benchmark(name)(lambda: runner.Result({}, [], is_good, failures=failures))

    done = CliRunner().invoke(command, ["--json"], catch_exceptions=False)

    assert done.exit_code == status
    assert done.stderr.count("known failure: ") + done.stderr.count("NEW FAILURE: ") == len(failures)
    assert [check["case"] for check in json.loads(done.stdout)["failed_checks"]] == [one.case for one in failures]


@pytest.mark.parametrize(
    ("run", "known"),
    [
        (WELL, []),
        (replace(WELL, lost_locks=1), [True]),
        (replace(WELL, lost_locks=1, ended_members=1), [False, True]),
        (replace(WELL, is_recovered=False), [False]),
        (None, [False]),
    ],
)
def test_a_lost_lock_hides_no_other_failure_of_its_load(run, known):
    assert [bool(limit_of("memory", one)) for one in memory.failures_of("all-at-once", run)] == known


@pytest.mark.parametrize(
    ("what", "loop_ms", "thread_ms", "known"),
    [
        ("open 100,000 client sessions", 50, 50, []),
        ("open 100,000 client sessions", 5, 244, [True]),
        ("open 100,000 client sessions", 51, 244, [False, True]),
        ("let them expire together", 5, 51, [False]),
    ],
)
def test_only_the_pause_at_the_limit_of_sessions_is_a_known_long_step(what, loop_ms, thread_ms, known):
    row = {"what": what, "event loop": {"ms": loop_ms}, "apply thread": {"ms": thread_ms}}

    assert [bool(limit_of("steps", one)) for one in steps.failures_of(row, 50)] == known
