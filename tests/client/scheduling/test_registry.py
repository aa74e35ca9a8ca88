"""The names of schedules, and the records about them.

A schedule runs a function once per period. The fixture `kv` runs a test on raftkv and on etcd.
"""

from __future__ import annotations

import queue
import sys
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

import raftkv
from raftkv.client.scheduling.periods import Interval, RunState
from raftkv.client.scheduling.registry import PREFIX, Registration, StoredSchedule, function_of, stored_schedules
from raftkv.client.threads.forwarding import finished
from tests.client.in_namespace import NAMESPACE
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("patient_leaving")

LONG_AGO = RunState(1_700_000_000, 1, True, 1)


@pytest.fixture
def name() -> str:
    return f"job_{uuid.uuid4().hex}"


def function(module: str, name: str, runs: queue.Queue[str]) -> Callable[[raftkv.Run], None]:
    """Return a job `module.name`, which reports its module and the name of its schedule."""

    def job(run: raftkv.Run) -> None:
        runs.put(f"{module} in {run.id.removeprefix(NAMESPACE).partition('@')[0]}")

    job.__module__, job.__name__, job.__qualname__ = module, name, name
    return job


def listed(kv: raftkv.Client, name: str) -> StoredSchedule | None:
    return next((one for one in finished(stored_schedules(kv._sender)) if one.name == name), None)


@pytest.mark.long
def test_functions_with_the_same_name_have_separate_schedules_in_any_order_of_starts(
    kv: raftkv.Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client.scheduling.registry.source_of", lambda job: len(job.__module__))
    names = {"billing": f"schedules/{name}", "shop": f"schedules/shop.{name}"}
    runs: queue.Queue[str] = queue.Queue()

    for modules in (["billing", "shop"], ["shop", "billing"]):
        with raftkv.connect(kv.endpoints) as started:
            for module in modules:
                kv.put(names[module], bytes(LONG_AGO))
                schedule = started.every("1d", function(module, name, runs))
                assert runs.get(timeout=WAIT_S) == f"{module} in {names[module]}"
                assert schedule.name == names[module]


@pytest.mark.long
def test_a_moved_function_keeps_its_schedule(kv: raftkv.Client, name: str) -> None:
    runs: queue.Queue[str] = queue.Queue()

    for module in ("billing", "shop"):
        kv.put(f"schedules/{name}", bytes(LONG_AGO))
        with kv.every("1d", function(module, name, runs)):
            assert runs.get(timeout=WAIT_S) == f"{module} in schedules/{name}"


@pytest.mark.long
@pytest.mark.parametrize(
    ("other", "sources", "is_same"),
    [
        ("src.app.tasks.Shop.clean", (1, 2), True),
        ("tasks.Shop.clean", (0, 0), True),
        ("moved.Shop.clean", (1, 1), True),
        ("myapp.tasks.Shop.clean", (1, 2), False),
        ("moved.Shop.clean", (0, 0), False),
        ("app.tasks.Billing.clean", (1, 1), False),
    ],
)
def test_a_function_is_recognized_under_another_module_name(
    other: str, sources: tuple[int, int], is_same: bool
) -> None:
    first = Registration(function=other, source=sources[0], period="1d")
    own = Registration(function="app.tasks.Shop.clean", source=sources[1], period="1d")

    assert first.is_same_function(own, "Shop.clean") == is_same


@pytest.mark.long
def test_a_client_refuses_the_same_function_twice(kv: raftkv.Client, name: str) -> None:
    job = function("shop", name, queue.Queue())

    with kv.every("1d", job), pytest.raises(raftkv.ConfigError, match="pass another name="):
        kv.every("1h", job)


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "text"),
    [
        ({"__file__": "/srv/shop.py"}, "shop.job"),
        ({"__spec__": SimpleNamespace(name="a.b")}, "a.b.job"),
        ({}, "__main__.job"),
    ],
)
def test_a_function_of_a_script_has_the_name_of_its_module(
    script: dict[str, Any], text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "__mp_main__", SimpleNamespace(**script))

    assert function_of(function("__mp_main__", "job", queue.Queue())) == text


def report(run: raftkv.Run) -> None:
    pass


def edited(run: raftkv.Run) -> None:
    """The next version of `report`."""


edited.__qualname__ = "report"


@pytest.mark.long
@pytest.mark.parametrize(
    ("period", "job", "text"),
    [
        ("1h", report, f"runs {__name__}.report every 1d, not {__name__}.report every 1h"),
        ("1d", print, "not builtins.print every 1d"),
        ("24h", edited, f"runs another version of {__name__}.report"),
    ],
)
def test_a_process_warns_if_the_leader_runs_something_else(
    kv: raftkv.Client, name: str, period: str, job: Any, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    with kv.every("1d", report, name=name), raftkv.connect(kv.endpoints) as other:
        wait_for(lambda: kv.get(name), "leader", timeout_s=WAIT_S)
        with other.every(period, job, name=name):
            wait_for(lambda: text in caplog.text, "warning", timeout_s=WAIT_S)


@pytest.mark.long
def test_a_process_that_has_ended_causes_no_warning(
    kv: raftkv.Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    for period in ("1d", "2d"):
        with kv.every(period, report, name=name):
            wait_for(lambda: (one := listed(kv, name)) and one.period == period, "record", timeout_s=WAIT_S)  # noqa: B023

    assert "takes over" not in caplog.text


@pytest.mark.long
def test_a_schedule_is_listed_with_its_last_and_next_run(kv: raftkv.Client, name: str) -> None:
    kv.put(name, bytes(LONG_AGO))

    with kv.every("0 3 1 1 *", report, name=name, timezone="Europe/Berlin"):
        wait_for(lambda: RunState.parse(kv.require(name).value).at > LONG_AGO.at, "run", timeout_s=WAIT_S)
        found = listed(kv, name)

    assert found is not None
    assert found.last_run is not None
    assert (found.function, found.timezone, found.processes) == (f"{__name__}.report", "Europe/Berlin", 1)
    assert found.next_run == datetime(found.last_run.year + 1, 1, 1, 2, tzinfo=UTC)


@pytest.mark.long
def test_a_schedule_of_an_earlier_release_is_listed_and_other_keys_are_not(kv: raftkv.Client, name: str) -> None:
    kv.put(f"schedules/{name}", bytes(LONG_AGO))
    kv.put_many({f"schedules/{name}-other": "blue", f"{PREFIX}schedules/{name}-other": "1"})

    found = listed(kv, f"schedules/{name}")

    assert found is not None
    assert (found.last_run, found.next_run, found.processes) == (datetime.fromtimestamp(LONG_AGO.at, UTC), None, 0)
    assert listed(kv, f"schedules/{name}-other") is None


@pytest.mark.long
def test_a_run_that_was_given_up_is_no_success(kv: raftkv.Client, name: str) -> None:
    kv.put(name, bytes(LONG_AGO))
    with kv.every("1d", lambda _: 1 / 0, name=name, on_crash="skip"):
        wait_for(lambda: (one := listed(kv, name)) and one.is_done and one.last_run != one.last_success)
    failing = listed(kv, name)
    assert failing is not None
    assert failing.last_success == datetime.fromtimestamp(LONG_AGO.at, UTC)

    with kv.every("1s", lambda _: None, name=name):
        wait_for(lambda: (one := listed(kv, name)) and one.last_run == one.last_success and one.overdue_s == 0)


@pytest.mark.parametrize(
    ("state", "has_process", "last_success", "due"),
    [
        (RunState(630, 0, True, 0), True, 0, 660),
        (RunState(600, 1, True, 1), False, 600, 660),
        (RunState(600, 1, True, 1, changed_at=930), True, 600, 960),
        (RunState(600, 1, True, 1).followed_by(900, 1, ""), True, 600, 960),
        (RunState(600, 1, True, 1).followed_by(900, 1, ""), False, 600, 900),
        (RunState(600, 5, True, 1, succeeded_at=60, failing_since=120).followed_by(660, 1, ""), True, 60, 120),
    ],
    ids=["new", "done", "changed", "running", "died", "failing"],
)
def test_a_stored_state_tells_the_last_success_and_when_the_next_is_due(
    state: RunState, has_process: bool, last_success: int, due: int
) -> None:
    stored = RunState.parse(bytes(state))

    assert (stored.last_success, stored.due(Interval(60), has_process=has_process)) == (last_success, due)


@pytest.mark.long
def test_keys_below_the_name_of_a_schedule_are_not_its_processes(kv, name):
    kv.put(name, bytes(LONG_AGO))

    with kv.lease(600) as lease:
        kv.put(f"{name}/result", "")
        kv.put(f"{name}/abc", "", lease=lease)
        with kv.every("0 3 1 1 *", report, name=name):
            wait_for(lambda: RunState.parse(kv.require(name).value).at > LONG_AGO.at, "run", timeout_s=WAIT_S)
            assert listed(kv, name).processes == 1

        assert listed(kv, name).processes == 0
