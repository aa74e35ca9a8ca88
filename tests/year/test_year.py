"""The short form of `make year`.

It runs a year's worth of an application's work, and compares rate, memory and disk at its beginning and its end.
"""

from __future__ import annotations

import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from tests.year.__main__ import changes
from tests.year.hosts import Month, run_year


@pytest.mark.before_release
def test_an_application_loses_no_work_in_deployments_and_kills() -> None:
    with tempfile.TemporaryDirectory() as directory:  # The path of `tmp_path` can be too long for a socket.
        months = run_year(Path(directory), jobs=1000, months=2, quota="32MB", report=print)

    assert len(months) == 2


def test_a_falling_rate_and_a_growing_disk_are_reported() -> None:
    month = Month(jobs_per_s=1000, member_mib=60, application_mib=30, disk_mib=100)

    assert changes([month] * 12) == []
    assert changes([month] * 9 + [replace(month, jobs_per_s=700, disk_mib=130)] * 3) == [
        "jobs_per_s has changed from 1000 to 700",
        "disk_mib has changed from 100 to 130",
    ]
