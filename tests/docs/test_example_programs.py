"""The programs in docs/examples do what they say, also when a process is killed."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import raftkv
from tests.docs.page import ROOT
from tests.server.process import servers_in
from tests.support import wait_for

EXAMPLES = ROOT / "docs" / "examples"
LINES_MAX = 80

Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready().endpoint


@pytest.fixture
def kv(endpoint: str) -> Iterator[raftkv.Client]:
    with raftkv.connect(endpoint) as client:
        yield client


@pytest.fixture
def start(endpoint: str) -> Iterator[Start]:
    """Starts an example as a process, which ends with the test."""
    environment = os.environ | {"RAFTKV_ENDPOINTS": endpoint, "PYTHONPATH": str(ROOT)}
    with ExitStack() as stack:

        def run(name: str, *arguments: str, errors: Path | None = None) -> subprocess.Popen[bytes]:
            output = None if errors is None else stack.enter_context(errors.open("w"))
            program = subprocess.Popen([sys.executable, EXAMPLES / name, *arguments], env=environment, stderr=output)
            stack.enter_context(program)
            stack.callback(program.kill)
            return program

        yield run


@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*.py")), ids=lambda path: path.name)
def test_an_example_is_short(path: Path) -> None:
    assert len(path.read_text().splitlines()) < LINES_MAX


@pytest.mark.long
def test_the_scheduler_continues_when_its_leader_is_killed(kv: raftkv.Client, start: Start) -> None:
    def reports() -> list[str]:
        return [item.name for item in kv.range(prefix="reports/")]

    leader = start("scheduler.py", "1s")
    wait_for(reports, "a report")
    start("scheduler.py", "1s")
    leader.kill()
    before = reports()
    wait_for(lambda: len(reports()) >= len(before) + 3, "three reports of the next leader")

    seconds = [int(name[-2:]) for name in reports()]
    assert all((later - earlier) % 60 == 1 for earlier, later in itertools.pairwise(seconds))


@pytest.mark.long
def test_workers_do_all_jobs_although_one_is_killed(kv: raftkv.Client, start: Start) -> None:
    def greetings() -> list[str]:
        return sorted(item.text for item in kv.range(prefix="greeted/"))

    names = [f"{first}{second}" for first in "abcde" for second in "vwxyz"]
    assert start("job_queue.py", "add", *names).wait() == 0
    first = start("job_queue.py", "work")
    wait_for(greetings, "a greeting")
    start("job_queue.py", "work")
    first.kill()
    wait_for(lambda: len(greetings()) == len(names), "all greetings")

    assert greetings() == [f"Hello {name}!" for name in names]
    assert start("job_queue.py", "status").wait() == 0


@pytest.mark.long
def test_a_worker_without_a_log_prints_the_errors_of_its_jobs(start: Start, tmp_path: Path) -> None:
    errors = tmp_path / "errors"
    start("job_queue.py", "add", "b4b").wait()

    start("job_queue.py", "work", errors=errors)

    wait_for(lambda: "ValueError: 'b4b' is no name" in errors.read_text(), "the error of the job")
