"""The settings of all tests make a leak fail the test that causes it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

LEAKING = """
import logging, socket, pytest

@pytest.fixture
def cycle():
    kept = []
    kept.append(kept)
    return kept

def test_leaking(cycle):
    cycle.append(socket.socket())

def test_logging(cycle):
    cycle.append(socket.socket())
    logging.error("%s", cycle)

def test_innocent(): ...
"""


@pytest.mark.long
def test_a_socket_that_only_the_garbage_collector_closes_fails_its_own_test(tmp_path):
    (tmp_path / "test_a.py").write_text(LEAKING)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-p", "no:asyncio", "-Werror", "-rfE"]
    environment = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_ADDOPTS": ""}

    done = subprocess.run(command, cwd=tmp_path, env=os.environ | environment, capture_output=True, text=True)

    assert "ERROR test_a.py::test_leaking" in done.stdout
    assert "ERROR test_a.py::test_logging" in done.stdout
    assert "3 passed, 2 errors" in done.stdout
