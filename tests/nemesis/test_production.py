"""Two rounds on the installation of the production guide, and a control. `tests.nemesis.production` runs more.

A round of the nemesis injects faults under load, and checks the results. A *control* plants a bug that it must find.
The start cache is a saved copy of the index.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.application.running import FEATURES
from tests.nemesis.maintenance import ROUTINE
from tests.nemesis.production import THREADS, play, small_site
from tests.sim.checkers import Violation
from tests.small_limits import START_CACHE

pytestmark = pytest.mark.long


def test_maintenance_fails_no_call_and_ends_no_lock_lease_or_watch(tmp_path: Path) -> None:
    with small_site(tmp_path) as site:
        run = play(site, "calm", list(ROUTINE), ["namespace", "watches", "leases", "locks", "jobs", THREADS])

    assert len(run.checks) > 50


def test_an_application_gets_its_guarantees_from_real_members_that_fail(tmp_path: Path) -> None:
    with small_site(tmp_path) as site:
        run = play(site, "faults", ["kill-leader"], FEATURES)

    assert len(run.checks) > 50


def test_the_nemesis_catches_a_planted_bug_in_the_start_cache(tmp_path: Path) -> None:
    command = (sys.executable, "-m", "tests.nemesis.miscounting_serve", START_CACHE)

    with small_site(tmp_path, command) as site, pytest.raises(Violation, match="is damaged"):
        play(site, "planted", ["restart"], [])
