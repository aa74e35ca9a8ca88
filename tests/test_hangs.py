"""The settings of all tests make a test that hangs fail with its stack, and the run goes on."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

HANGING = """
import contextlib, threading

def test_waiting():
    threading.Event().wait()

def test_deaf():
    while True:
        with contextlib.suppress(BaseException):
            threading.Event().wait()

def test_innocent(): ...
"""


def test_a_test_that_hangs_fails_with_its_stack_even_if_it_swallows_the_timeout(tmp_path, pytestconfig):
    assert 0 < float(pytestconfig.getini("timeout")) < float(pytestconfig.getini("faulthandler_timeout"))
    (tmp_path / "test_a.py").write_text(HANGING)
    settings = ["-c", str(Path(__file__).parents[1] / "pyproject.toml"), f"--rootdir={tmp_path}", "-n1"]
    sooner = ["-o", "timeout=2", "-o", "faulthandler_timeout=5"]

    command = [sys.executable, "-m", "pytest", *settings, *sooner, "test_a.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200)

    assert "test_a.py:5: " in done.stdout
    assert "line 10 in test_deaf" in done.stderr
    assert "2 failed, 1 passed" in done.stdout
