"""Random programs use the client, with one seed for each kind of client. `rounds.py` generates them."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.docs.page import ROOT
from tests.support import PROGRAM_S, WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.each_python]


def test_generated_programs_never_hang_and_leave_nothing_behind():
    command = [sys.executable, "-m", "tests.client.promises.rounds", "--seeds=6", f"--slack={WAIT_S}"]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=3 * PROGRAM_S, check=False)

    assert (done.returncode, done.stdout) == (0, "seeds 0 to 5: 0 faults\n"), done.stdout + done.stderr
