"""The quick tests need nothing that a host can lack, and CI runs them without root."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.needs import needs

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[1]
TESTS = """
import pytest
from tests.needs import missing

@pytest.fixture
def rare():
    if False is True:
        pytest.skip("never here")

@pytest.fixture
def indirect(rare): ...

@pytest.mark.skipif(False, reason="never here")
def test_marked(): ...

def test_with_a_fixture(indirect): ...

def test_by_itself():
    if False is True:
        missing("never here")

def test_plain(tmp_path): ...
"""


def test_a_test_that_can_be_skipped_is_not_quick(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.needs", "-m", "not long", "--collect-only", "-q", tmp_path]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)

    assert [line.partition("::")[2] for line in done.stdout.splitlines() if "::test_" in line] == ["test_plain"]


@needs("unshare")
def test_a_command_without_root_reaches_its_python_but_cannot_ignore_permissions(tmp_path: Path) -> None:
    (tmp_path / "secret").touch(mode=0)
    script = "import os, raftkv; print(os.geteuid() == 0, os.access('secret', os.R_OK), os.access('.', os.W_OK))"

    said = subprocess.check_output([ROOT / ".ci/without-root", sys.executable, "-c", script], cwd=tmp_path, text=True)

    assert said.split() == ["False", "False", "True"]
